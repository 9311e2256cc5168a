"""The assignors: worked examples, rules for random groups, and comparison with Kafka's clients."""

import random
import warnings
from types import SimpleNamespace

import pytest
from aiokafka.coordinator.assignors.range import RangePartitionAssignor
from aiokafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from aiokafka.coordinator.protocol import ConsumerProtocol

from duolog.consumer.pure.assignors import ASSIGNORS, Assignments, Owned, Subscriber
from duolog_protocol.broker.classic_subscriptions import NO_GENERATION, Subscription
from duolog_protocol.types import TopicPartition

STICKY = ASSIGNORS["sticky"]
COOPERATIVE = ASSIGNORS["cooperative-sticky"]


def member(name: str, *topics: str, instance_id: str | None = None) -> Subscriber:
    return Subscriber(name, instance_id, Subscription(topics))


def short(assignments: Assignments) -> dict[str, str]:
    return {
        name: " ".join(f"{topic}{number}" for topic, number in found)
        for name, found in assignments.items()
    }


def after(
    assignments: Assignments, topics: dict[str, tuple[str, ...]], generation_id: int = 1
) -> list[Subscriber]:
    """Return the members as they join again with what they had; a new one had nothing."""
    found = []
    for name, subscription in topics.items():
        had = tuple(assignments.get(name, ()))
        last = Owned(had, generation_id if had else NO_GENERATION)
        # One subscription serves both assignors: `sticky` reads only the data, the other `owned`.
        data = STICKY.user_data(last)
        found.append(
            Subscriber(name, None, Subscription(subscription, data, had, last.generation_id))
        )
    return found


def test_range_gives_consecutive_partitions_of_each_topic() -> None:
    members = [member("b", "t", "u"), member("a", "t", "u"), member("c", "u")]
    found = ASSIGNORS["range"].assign({"t": 3, "u": 5}, members)
    assert short(found) == {"a": "t0 t1 u0 u1", "b": "t2 u2 u3", "c": "u4"}


def test_round_robin_deals_out_the_partitions_of_all_topics() -> None:
    members = [member("a", "t"), member("b", "t", "u"), member("c", "t", "u", "v")]
    found = ASSIGNORS["roundrobin"].assign({"t": 1, "u": 2, "v": 3}, members)
    assert short(found) == {"a": "t0", "b": "u0", "c": "u1 v0 v1 v2"}


def test_static_members_are_ordered_by_their_instance_ids() -> None:
    members = [
        member("x", "t", instance_id="2"),
        member("y", "t", instance_id="1"),
        member("a", "t"),
    ]
    found = ASSIGNORS["range"].assign({"t": 3}, members)
    assert short(found) == {"x": "t1", "y": "t0", "a": "t2"}


@pytest.mark.parametrize("name", ASSIGNORS)
def test_topics_that_do_not_exist_have_no_partitions(name: str) -> None:
    members = [member("a", "nowhere"), member("b")]
    assert ASSIGNORS[name].assign({}, members) == {"a": [], "b": []}
    assert ASSIGNORS[name].assign({"nowhere": 0}, members) == {"a": [], "b": []}


def test_sticky_keeps_partitions_when_a_member_leaves() -> None:
    topics = ("s", "t", "u", "v")
    partitions = dict.fromkeys(topics, 2)
    members = {name: topics for name in "abc"}
    before = STICKY.assign(partitions, after({}, members))
    assert sorted(map(len, before.values())) == [2, 3, 3]
    left = STICKY.assign(partitions, after(before, {"a": topics, "c": topics}))
    assert sorted(map(len, left.values())) == [4, 4]
    assert set(before["a"]) <= set(left["a"]) and set(before["c"]) <= set(left["c"])


def test_sticky_balances_different_subscriptions() -> None:
    """The example of Kafka's StickyAssignor where round robin gives one member four partitions."""
    members = [member("a", "t"), member("b", "t", "u"), member("c", "t", "u", "v")]
    found = STICKY.assign({"t": 1, "u": 2, "v": 3}, members)
    assert short(found) == {"a": "t0", "b": "u0 u1", "c": "v0 v1 v2"}


def test_partitions_move_through_other_members_if_necessary() -> None:
    """`a` cannot give a partition to `c` directly, only through `b`."""
    had = {
        "a": [TopicPartition("t", each) for each in range(4)],
        "b": [TopicPartition("u", each) for each in range(2)],
    }
    members = after(had, {"a": ("t",), "b": ("t", "u"), "c": ("u",)})
    found = STICKY.assign({"t": 4, "u": 2}, members)
    assert {name: len(each) for name, each in found.items()} == {"a": 2, "b": 2, "c": 2}


def test_the_newest_generation_decides_between_two_owners() -> None:
    t0, t1 = TopicPartition("t", 0), TopicPartition("t", 1)
    stale = after({"a": [t0, t1]}, {"a": ("t",)}, 3)
    fresh = after({"b": [t0]}, {"b": ("t",)}, 5)
    assert STICKY.assign({"t": 2}, [*stale, *fresh]) == {"a": [t1], "b": [t0]}


def test_a_moving_partition_is_left_out_until_its_owner_has_given_it_up() -> None:
    partitions = {"t": 4}
    alone = COOPERATIVE.assign(partitions, after({}, {"a": ("t",)}))
    assert short(alone) == {"a": "t0 t1 t2 t3"}
    members = {"a": ("t",), "b": ("t",)}
    first = COOPERATIVE.assign(partitions, after(alone, members))
    assert len(first["a"]) == 2 and first["b"] == []
    second = COOPERATIVE.assign(partitions, after(first, members, 2))
    assert second["a"] == first["a"] and len(second["b"]) == 2


def random_group(rng: random.Random) -> tuple[dict[str, int], dict[str, tuple[str, ...]]]:
    partitions = {f"t{number}": rng.randrange(7) for number in range(rng.randint(1, 5))}
    names = [f"m{number}" for number in range(rng.randint(1, 6))]
    uniform = rng.random() < 0.3
    topics = {
        name: tuple(each for each in (*partitions, "nowhere") if uniform or rng.random() < 0.6)
        for name in names
    }
    return partitions, topics


def can_improve(found: Assignments, topics: dict[str, tuple[str, ...]]) -> bool:
    """Whether some chain of moves leads from a member to one with at least two fewer."""
    for start in found:
        reached, new = {start}, {start}
        while new:
            movable = {tp.topic for each in new for tp in found[each]}
            new = {each for each in found if movable & set(topics[each])} - reached
            reached |= new
        if len(found[start]) - min(len(found[each]) for each in reached) >= 2:
            return True
    return False


def test_random_groups_follow_the_rules_of_their_assignor() -> None:
    rng = random.Random(11)
    for _ in range(400):
        partitions, topics = random_group(rng)
        wanted = sorted(
            TopicPartition(topic, number)
            for topic, count in partitions.items()
            for number in range(count)
            if any(topic in each for each in topics.values())
        )
        before: Assignments = {}
        for generation_id in range(1, 4):
            members = after(before, topics, generation_id)
            for name in ("range", "roundrobin", "sticky"):
                found = ASSIGNORS[name].assign(partitions, members)
                assert sorted(tp for each in found.values() for tp in each) == wanted
                assert all(tp.topic in topics[name] for name, each in found.items() for tp in each)
            assert not can_improve(found, topics)
            if before:  # nothing has changed, so nothing moves
                assert found == before
            before = found
        if len(topics) > 1:
            del topics[rng.choice(list(topics))]
            found = STICKY.assign(partitions, after(before, topics, 4))
            assert not can_improve(found, topics)


def test_a_cooperative_group_settles_without_a_partition_in_two_hands() -> None:
    rng = random.Random(12)
    for _ in range(300):
        partitions, topics = random_group(rng)
        owned: Assignments = {}
        for generation_id in range(1, 9):
            if generation_id == 3:
                topics[f"new{rng.randrange(9)}"] = tuple(partitions)
            found = COOPERATIVE.assign(partitions, after(owned, topics, generation_id))
            for name, assigned in found.items():
                others = {tp for each, had in owned.items() if each != name for tp in had}
                assert not others & set(assigned)
            is_settled, owned = found == owned, found
        assert is_settled and not can_improve(owned, topics)


@pytest.mark.parametrize(
    ("name", "theirs"),
    [("range", RangePartitionAssignor), ("roundrobin", RoundRobinPartitionAssignor)],
)
def test_aiokafka_assigns_the_same_partitions(name: str, theirs: type) -> None:
    rng = random.Random(13)
    for _ in range(200):
        partitions, topics = random_group(rng)
        cluster = SimpleNamespace(
            partitions_for_topic=lambda topic, known=partitions: set(range(known.get(topic, 0)))
        )
        members = {each: ConsumerProtocol.METADATA(0, list(topics[each]), b"") for each in topics}
        expected = {
            each: sorted(found.partitions())
            for each, found in theirs.assign(cluster, members).items()
        }
        ours = ASSIGNORS[name].assign(
            partitions, [member(each, *found) for each, found in topics.items()]
        )
        assert {each: sorted(found) for each, found in ours.items()} == expected


def test_kafkas_clients_read_the_user_data_of_the_sticky_assignor() -> None:
    t0, t2 = TopicPartition("t", 0), TopicPartition("t", 2)
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        from kafka.coordinator.assignors.sticky.user_data import StickyAssignorUserData
    data = STICKY.user_data(Owned((t0, t2), 7))
    decoded = StickyAssignorUserData.decode(data, version=1, header=False)
    assert decoded.generation == 7
    assert [(each[0], list(each[1])) for each in decoded.previous_assignment] == [("t", [0, 2])]
    assert STICKY.user_data(Owned((), NO_GENERATION)) is None
    assert COOPERATIVE.user_data(Owned((t0,), 7)) == b"\0\0\0\7"
    without_generation = data[:-4]  # the first version of the format
    found = STICKY.assign(
        {"t": 3}, [Subscriber("a", None, Subscription(("t",), without_generation))]
    )
    assert len(found["a"]) == 3
