"""Members join, get their assignment, and leave."""

import pytest

from duolog_protocol.broker.group_messages import JoinGroupMember, JoinGroupResponse
from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import REBALANCE_MS, SESSION_MS, Groups, subscription

RANGE = {"range": subscription("a")}


def test_a_first_member_leads_and_gets_what_it_assigns() -> None:
    groups = Groups()
    joined = groups.join().message
    assert joined == JoinGroupResponse(
        0,
        1,
        "consumer",
        "range",
        "c-1",
        False,
        "c-1",
        (JoinGroupMember("c-1", None, subscription("a")),),
    )
    assert groups.state() == "CompletingRebalance"
    synced = groups.sync("c-1", 1, c_1=b"all").message
    assert synced == (0, "consumer", "range", b"all")
    assert groups.state() == "Stable"
    assert groups.heartbeat("c-1", 1) == 0


def test_a_new_client_gets_its_member_id_first() -> None:
    groups = Groups()
    refused = groups.join(is_member_id_required=True).message
    assert (refused.error_code, refused.member_id) == (KafkaErrorCode.MEMBER_ID_REQUIRED, "c-1")
    assert groups.join("c-1", is_member_id_required=True).message.generation_id == 1
    unknown = groups.join("c-7", is_member_id_required=True).message
    assert unknown.error_code == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_a_rebalance_waits_for_all_members_and_only_the_leader_sees_them() -> None:
    groups = Groups()
    [first] = groups.stable()
    new = groups.join()
    assert not new.has_come
    assert groups.heartbeat(first, 1) == KafkaErrorCode.REBALANCE_IN_PROGRESS
    again = groups.join(first).message
    second = new.message
    assert again.generation_id == second.generation_id == 2
    assert again.leader == second.leader == first
    assert [each.member_id for each in again.members] == [first, second.member_id]
    assert second.members == ()


def test_followers_get_their_assignment_when_the_leader_has_sent_it() -> None:
    groups = Groups()
    groups.join()
    new = groups.join()
    groups.join("c-1")
    follower = groups.sync(new.message.member_id, 2)
    assert not follower.has_come
    groups.is_writing = False
    leader = groups.sync("c-1", 2, c_1=b"one", c_2=b"two")
    assert not leader.has_come
    groups.write()
    assert [leader.message.assignment, follower.message.assignment] == [b"one", b"two"]
    assert groups.sync("c-2", 2).message.assignment == b"two"


def test_a_second_assignment_of_the_same_generation_changes_nothing() -> None:
    """The leader repeats its request after a lost connection, and may assign differently."""
    groups = Groups()
    groups.join()
    groups.is_writing = False
    first = groups.sync("c-1", 1, c_1=b"one")
    second = groups.sync("c-1", 1, c_1=b"other")
    assert first.message.error_code == KafkaErrorCode.REBALANCE_IN_PROGRESS
    groups.write()
    assert second.message.assignment == b"one"
    assert groups.restarted().sync("c-1", 1).message.assignment == b"one"


def test_members_without_an_assignment_get_an_empty_one() -> None:
    groups = Groups()
    groups.join()
    assert groups.sync("c-1", 1).message == (0, "consumer", "range", b"")


@pytest.mark.parametrize(
    ("log_error", "expected"),
    [
        (KafkaErrorCode.NOT_ENOUGH_REPLICAS, KafkaErrorCode.COORDINATOR_NOT_AVAILABLE),
        (KafkaErrorCode.BROKER_NOT_AVAILABLE, KafkaErrorCode.NOT_COORDINATOR),
    ],
)
def test_an_assignment_that_is_not_stored_starts_the_rebalance_again(
    log_error: KafkaErrorCode, expected: KafkaErrorCode
) -> None:
    groups = Groups()
    groups.join()
    groups.is_writing = False
    synced = groups.sync("c-1", 1, c_1=b"one")
    groups.write(log_error)
    assert synced.message.error_code == expected
    assert groups.state() == "PreparingRebalance"


def test_a_member_that_joins_while_the_assignment_is_stored_wins() -> None:
    groups = Groups()
    groups.join()
    groups.is_writing = False
    synced = groups.sync("c-1", 1, c_1=b"one")
    new = groups.join()
    assert synced.message.error_code == KafkaErrorCode.REBALANCE_IN_PROGRESS
    groups.write()
    assert groups.state() == "PreparingRebalance"
    assert groups.join("c-1").message.generation_id == new.message.generation_id == 2


@pytest.mark.parametrize("is_leader", [True, False])
def test_joining_again_without_change_rebalances_for_the_leader_only(is_leader: bool) -> None:
    groups = Groups()
    members = groups.stable(2)
    reply = groups.join(members[0 if is_leader else 1])
    assert reply.has_come is not is_leader
    assert groups.state() == ("PreparingRebalance" if is_leader else "Stable")


def test_a_changed_subscription_rebalances() -> None:
    groups = Groups()
    _, follower = groups.stable(2)
    assert not groups.join(follower, protocols={"range": subscription("b")}).has_come
    assert groups.state() == "PreparingRebalance"


def test_the_answer_to_a_lost_join_is_repeated() -> None:
    groups = Groups()
    first = groups.join().message
    assert groups.join(first.member_id).message == first


def test_the_protocol_that_all_support_and_most_prefer_wins() -> None:
    groups = Groups()
    groups.join(protocols={"x": b"1", "range": b"1", "sticky": b"1"})
    second = groups.join(protocols={"sticky": b"2", "range": b"2"})
    third = groups.join(protocols={"sticky": b"3", "range": b"3"})
    groups.join("c-1", protocols={"x": b"1", "range": b"1", "sticky": b"1"})
    assert second.message.protocol_name == third.message.protocol_name == "sticky"
    refused = groups.join(protocols={"x": b""}).message
    assert refused.error_code == KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL
    refused = groups.join(protocol_type="connect").message
    assert refused.error_code == KafkaErrorCode.INCONSISTENT_GROUP_PROTOCOL


def test_a_member_that_does_not_join_again_is_dropped_after_the_rebalance_timeout() -> None:
    groups = Groups()
    [first] = groups.stable()
    new = groups.join()
    for _ in range(REBALANCE_MS // 5_000):
        assert not new.has_come
        assert groups.heartbeat(first, 1) == KafkaErrorCode.REBALANCE_IN_PROGRESS
        groups.wait(5_000)
    assert new.message.leader == new.message.member_id
    assert groups.heartbeat(first, 1) == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_a_member_without_heartbeats_is_dropped_after_its_session_timeout() -> None:
    groups = Groups()
    leader, follower = groups.stable(2)
    groups.wait(SESSION_MS - 1)
    assert groups.heartbeat(leader, 2) == 0
    groups.wait(1)
    assert groups.heartbeat(leader, 2) == KafkaErrorCode.REBALANCE_IN_PROGRESS
    assert groups.heartbeat(follower, 2) == KafkaErrorCode.UNKNOWN_MEMBER_ID
    assert groups.join(leader).message.generation_id == 3


def test_a_member_that_does_not_sync_is_dropped_after_the_rebalance_timeout() -> None:
    groups = Groups()
    groups.join(rebalance_ms=5_000)
    new = groups.join(rebalance_ms=5_000)
    groups.join("c-1", rebalance_ms=5_000)
    synced = groups.sync("c-1", 2)
    assert (synced.message.error_code, new.message.generation_id) == (0, 2)
    groups.wait(5_000)
    assert groups.heartbeat("c-1", 2) == KafkaErrorCode.REBALANCE_IN_PROGRESS
    assert groups.heartbeat("c-2", 2) == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_a_first_join_that_nobody_repeats_ends_after_five_minutes() -> None:
    groups = Groups()
    [first] = groups.stable()
    groups.join(first, rebalance_ms=1_000_000)
    groups.sync_all([first])
    abandoned = groups.join(rebalance_ms=1_000_000)
    for _ in range(5 * 60):
        assert not abandoned.has_come
        groups.heartbeat(first, 2)
        groups.wait(1_000)
    assert abandoned.message.error_code == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_a_rebalance_waits_for_a_member_id_until_it_expires() -> None:
    groups = Groups()
    [first] = groups.stable()
    groups.join(is_member_id_required=True)
    reply = groups.join(first)
    groups.wait(SESSION_MS - 1)
    assert not reply.has_come
    groups.wait(1)
    assert reply.message.generation_id == 2


def test_leaving_starts_a_rebalance_and_the_last_one_empties_the_group() -> None:
    groups = Groups()
    leader, follower = groups.stable(2)
    assert groups.leave(leader, "other") == [0, KafkaErrorCode.UNKNOWN_MEMBER_ID]
    assert groups.join(follower).message.leader == follower
    assert groups.leave(follower) == [0]
    assert groups.state() == groups.restarted().state() == "Empty"
    assert groups.join().message.generation_id == 5


def test_members_that_start_together_need_one_rebalance() -> None:
    groups = Groups()
    ids = [groups.join(is_member_id_required=True).message.member_id for _ in range(3)]
    replies = [groups.join(each, is_member_id_required=True) for each in ids]
    assert [each.message.generation_id for each in replies] == [1, 1, 1]


def test_the_first_generation_waits_for_clients_that_asked_for_the_coordinator() -> None:
    groups = Groups()
    for client_id in ("a", "b"):
        groups.coordinator.arrivals.on_asked("g", f"of {client_id}", client_id)
    first = groups.join()
    groups.wait(50)
    assert not first.has_come
    second = groups.join()
    assert first.message.generation_id == second.message.generation_id == 1
    groups.leave(first.message.member_id, second.message.member_id)
    assert groups.join().message.generation_id == 3  # those that asked before do not count again


@pytest.mark.parametrize("has_member_id", [True, False])
def test_the_first_generation_does_not_wait_long_for_a_client_that_is_gone(
    has_member_id: bool,
) -> None:
    groups = Groups()
    if has_member_id:
        groups.join(is_member_id_required=True)
    else:
        groups.coordinator.arrivals.on_asked("g", "1", "a")
        groups.coordinator.arrivals.on_asked("g", "2", "b")
    first = groups.join()
    for _ in range(249):
        groups.wait(1)
        assert not first.has_come
        groups.coordinator.arrivals.on_asked("g", "3", "monitoring")  # does not extend the wait
    groups.wait(1)
    assert first.message.generation_id == 1


def test_an_empty_group_waits_for_more_members_if_told_to() -> None:
    groups = Groups(group_initial_rebalance_delay_ms=3_000)
    first = groups.join()
    groups.wait(2_000)
    second = groups.join()
    groups.wait(1_000)
    assert not first.has_come
    groups.wait(3_000)
    assert first.message.generation_id == second.message.generation_id == 1


def test_the_initial_delay_ends_with_the_rebalance_timeout() -> None:
    groups = Groups(group_initial_rebalance_delay_ms=3_000)
    first = groups.join(rebalance_ms=7_000)
    for _ in range(7):
        assert not first.has_come
        groups.join(rebalance_ms=7_000)
        groups.wait(1_000)
    assert len(first.message.members) == 8


def test_the_size_of_a_group_is_limited() -> None:
    groups = Groups(group_max_size=2)
    leader, follower = groups.stable(2)
    refused = groups.join().message
    assert refused.error_code == KafkaErrorCode.GROUP_MAX_SIZE_REACHED
    assert groups.state() == "Stable"
    groups.leave(follower)
    new = groups.join()
    groups.join(leader)
    assert new.message.generation_id == 3


@pytest.mark.parametrize(
    ("session_ms", "code"),
    [(5_999, KafkaErrorCode.INVALID_SESSION_TIMEOUT), (6_000, 0), (1_800_000, 0), (1_800_001, 26)],
)
def test_session_timeouts_are_limited(session_ms: int, code: int) -> None:
    assert Groups().join(session_ms=session_ms).message.error_code == code


def test_a_restarted_coordinator_continues_the_generation() -> None:
    groups = Groups()
    leader, follower = groups.stable(2)
    again = groups.restarted()
    assert again.heartbeat(leader, 2) == again.heartbeat(follower, 2) == 0
    assert again.sync(follower, 2).message.assignment == follower.encode()
    assert again.join(follower).message.leader == leader
    again.wait(SESSION_MS)
    assert again.state() == "Empty"


def test_waiting_members_are_sent_elsewhere_when_the_partition_moves() -> None:
    groups = Groups()
    groups.stable()
    joining = groups.join()
    groups.group_id = "other"
    groups.join()
    new = groups.join()
    groups.join("c-3")
    syncing = groups.sync(new.message.member_id, 2)
    groups.coordinator.abandon()
    assert joining.message.error_code == KafkaErrorCode.NOT_COORDINATOR
    assert syncing.message.error_code == KafkaErrorCode.NOT_COORDINATOR
    groups.wait(10 * REBALANCE_MS)
    assert groups.timers.deadline_ms() is None


def test_a_request_that_its_client_repeats_is_answered_too() -> None:
    """On a Kafka connection, a request without a reply would hold back all later replies."""
    groups = Groups()
    groups.stable()
    first = groups.join()
    second = groups.join("c-2")
    assert first.message.error_code == KafkaErrorCode.REBALANCE_IN_PROGRESS
    assert not second.has_come
