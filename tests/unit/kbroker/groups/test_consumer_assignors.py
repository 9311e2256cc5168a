"""The assignors of the broker: balance, stickiness, and the size of their steps."""

import random

import pytest

from kbroker.groups.pure.consumers.assignors import (
    ASSIGNORS,
    Subscriber,
    assign_ranges,
    assign_uniformly,
)
from kbroker.settings.pure import group_settings


def run(assign, members, counts):
    """Return the result, and the cost of the largest step."""
    job, largest = assign(members, counts), 0
    while True:
        try:
            largest = max(largest, next(job))
        except StopIteration as end:
            return [set(each) for each in end.value], largest


def member(name, topics, previous=(), instance_id=None):
    return Subscriber(name, instance_id, frozenset(topics), frozenset(previous))


def test_ranges_have_equal_numbers_in_equal_topics_and_static_members_come_first():
    members = [member("x", "ab"), member("y", "abc", instance_id="s")]
    found, _ = run(assign_ranges, members, {"a": 3, "b": 3, "c": 1})
    assert found == [{("a", 2), ("b", 2)}, {("a", 0), ("a", 1), ("b", 0), ("b", 1), ("c", 0)}]


def test_a_new_member_takes_only_its_share_and_from_all_topics():
    counts = {"a": 6, "b": 6}
    before, _ = run(assign_uniformly, [member("x", "ab"), member("y", "ab")], counts)
    members = [member("x", "ab", before[0]), member("y", "ab", before[1]), member("z", "ab")]
    after, _ = run(assign_uniformly, members, counts)
    assert [len(each) for each in after] == [4, 4, 4]
    assert after[0] < before[0]
    assert after[1] < before[1]
    assert sorted(topic for topic, _ in after[2]) == ["a", "a", "b", "b"]


@pytest.mark.parametrize("seed", range(3))
def test_different_subscriptions_are_balanced_and_then_stay(seed):
    rng, found = random.Random(seed), []
    for _ in range(60):
        counts = {name: rng.randint(1, 20) for name in "abcde"}
        previous = [*found, *[()] * 8][: rng.randint(1, 8)]
        members = [
            member(str(at), rng.sample("abcde", rng.randint(0, 4)), each)
            for at, each in enumerate(previous)
        ]
        found, _ = run(assign_uniformly, members, counts)
        topics = {name for each in members for name in each.topic_ids}
        wanted = sorted((name, number) for name in topics for number in range(counts[name]))
        assert sorted(each for own in found for each in own) == wanted
        for owner, own in zip(members, found, strict=True):
            for name, _ in own:
                assert name in owner.topic_ids
                loads = [len(x) for m, x in zip(members, found, strict=True) if name in m.topic_ids]
                assert len(own) - min(loads) <= 1
        again = [m._replace(previous=frozenset(x)) for m, x in zip(members, found, strict=True)]
        assert run(assign_uniformly, again, counts)[0] == found


@pytest.mark.parametrize("assign", [assign_uniformly, assign_ranges])
def test_a_large_group_is_assigned_in_small_steps(assign):
    counts = {str(number): 1000 for number in range(20)}
    found, largest = run(assign, [member(str(at), counts) for at in range(1000)], counts)
    assert {len(each) for each in found} == {20}
    assert largest <= 1000


def test_the_settings_name_exactly_the_assignors_that_exist() -> None:
    assert set(group_settings.ASSIGNORS) == set(ASSIGNORS) == {"uniform", "range"}
