"""Groups are described and deleted; offsets expire."""

import pytest

from duolog_protocol.broker.group_messages import (
    DescribedMember,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    TopicPartitionName,
)
from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import Groups, Reply, subscription

DAY_MS = 86_400_000


def delete(groups: Groups) -> int:
    reply = Reply[KafkaErrorCode]()
    groups.coordinator.delete_group(groups.group_id, reply)
    groups.settle()
    return reply.message


def delete_offsets(groups: Groups, *topics: str) -> tuple[int, dict[str, int]]:
    names = tuple(TopicPartitionName(topic, 0) for topic in topics)
    reply = Reply[OffsetDeleteResponse]()
    groups.coordinator.delete_offsets(OffsetDeleteRequest(groups.group_id, names), reply)
    groups.settle()
    found = reply.message
    return found.error_code, {each.topic: each.error_code for each in found.partitions}


def test_a_stable_group_is_described_with_subscriptions_and_assignments() -> None:
    groups = Groups()
    assert groups.coordinator.describe_group("g").state == "Dead"
    groups.join()
    joining = groups.coordinator.describe_group("g")
    assert (joining.state, joining.protocol_type, joining.protocol_name) == (
        "CompletingRebalance",
        "consumer",
        "",
    )
    assert joining.members == (DescribedMember("c-1", None, "c", "/127.0.0.1", b"", b""),)
    groups.sync("c-1", 1, c_1=b"one")
    stable = groups.coordinator.describe_group("g")
    assert (stable.state, stable.protocol_name) == ("Stable", "range")
    assert stable.members == (
        DescribedMember("c-1", None, "c", "/127.0.0.1", subscription("a"), b"one"),
    )


def test_groups_are_listed_with_their_state() -> None:
    groups = Groups()
    groups.stable()
    groups.group_id = "simple"
    groups.commit(a0=1)
    assert sorted(groups.coordinator.list_groups()) == [
        ("g", "consumer", "Stable", "classic"),
        ("simple", "", "Empty", "classic"),
    ]


def test_a_group_is_deleted_once_it_is_empty() -> None:
    groups = Groups()
    assert delete(groups) == KafkaErrorCode.GROUP_ID_NOT_FOUND
    [member] = groups.stable()
    groups.commit(member, 1, a0=1, b0=2)
    assert delete(groups) == KafkaErrorCode.NON_EMPTY_GROUP
    groups.leave(member)
    assert groups.offsets() == {"a0": 1, "b0": 2}
    assert delete(groups) == 0
    assert not groups.coordinator.groups
    assert not groups.restarted().coordinator.groups
    assert groups.join().message.generation_id == 1


def test_a_deletion_takes_a_commit_that_is_on_its_way() -> None:
    groups = Groups()
    groups.is_writing = False
    groups.commit(a0=1)
    reply = Reply[KafkaErrorCode]()
    groups.coordinator.delete_group("g", reply)
    groups.write()
    assert (reply.message, groups.offsets(), groups.restarted().offsets()) == (0, {}, {})


def test_a_deletion_that_fails_changes_nothing() -> None:
    groups = Groups()
    groups.commit(a0=1)
    groups.is_writing = False
    reply = Reply[KafkaErrorCode]()
    groups.coordinator.delete_group("g", reply)
    groups.write(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert (reply.message, groups.offsets()) == (KafkaErrorCode.NOT_COORDINATOR, {"a0": 1})


def test_a_member_that_joins_during_the_deletion_stays() -> None:
    groups = Groups()
    groups.leave(*groups.stable())
    groups.is_writing = False
    reply = Reply[KafkaErrorCode]()
    groups.coordinator.delete_group("g", reply)
    joined = groups.join().message
    groups.write()
    assert reply.message == 0
    assert groups.heartbeat(joined.member_id, joined.generation_id) == 0


def test_offsets_of_subscribed_topics_are_not_deleted() -> None:
    groups = Groups()
    assert delete_offsets(groups, "a") == (KafkaErrorCode.GROUP_ID_NOT_FOUND, {})
    [member] = groups.stable()
    groups.commit(member, 1, a0=1, b0=2)
    in_use = KafkaErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
    assert delete_offsets(groups, "a", "b", "c") == (0, {"a": in_use, "b": 0, "c": 0})
    assert groups.offsets() == {"a0": 1}
    groups.leave(member)
    assert delete_offsets(groups, "a") == (0, {"a": 0})
    assert groups.offsets() == groups.restarted().offsets() == {}


def test_offsets_that_do_not_exist_are_deleted_without_a_record() -> None:
    groups = Groups()
    groups.commit(a0=1)
    size = len(groups.log)
    assert delete_offsets(groups, "b") == (0, {"b": 0})
    assert (len(groups.log), groups.offsets()) == (size, {"a0": 1})


def test_offsets_of_a_group_with_another_protocol_are_kept_while_it_has_members() -> None:
    groups = Groups()
    groups.join(protocol_type="connect")
    assert delete_offsets(groups, "a") == (KafkaErrorCode.NON_EMPTY_GROUP, {})


def test_an_unreadable_subscription_may_contain_any_topic() -> None:
    groups = Groups()
    groups.join(protocols={"range": b"\0\0\0\0\0\x05"})
    assert delete_offsets(groups, "a") == (0, {"a": KafkaErrorCode.GROUP_SUBSCRIBED_TO_TOPIC})


def clean_up_after(groups: Groups, days: float) -> dict[str, int]:
    groups.clock.advance(int(days * DAY_MS))
    groups.coordinator.clean_up("g")
    groups.settle()
    assert groups.offsets() == groups.restarted().offsets()
    return groups.offsets()


def test_offsets_without_a_group_expire_seven_days_after_their_commit() -> None:
    groups = Groups()
    groups.commit(a0=1)
    assert clean_up_after(groups, 4) == {"a0": 1}
    groups.commit(b0=2)
    assert clean_up_after(groups, 3) == {"b0": 2}
    assert clean_up_after(groups, 4) == {}
    assert not groups.coordinator.groups


def test_offsets_of_a_group_expire_seven_days_after_it_became_empty() -> None:
    groups = Groups()
    [member] = groups.stable()
    groups.commit(member, 1, a0=1)
    assert clean_up_after(groups, 20) == {"a0": 1}
    groups.heartbeat(member, 1)
    groups.leave(member)
    assert clean_up_after(groups, 6.9) == {"a0": 1}
    assert clean_up_after(groups, 0.1) == {}
    assert not groups.coordinator.groups


def test_a_commit_to_an_empty_group_gets_the_whole_retention_time() -> None:
    groups = Groups()
    [member] = groups.stable()
    groups.commit(member, 1, a0=1)
    groups.leave(member)
    assert clean_up_after(groups, 6) == {"a0": 1}
    groups.commit(b0=2)
    assert clean_up_after(groups, 6) == {"b0": 2}
    assert clean_up_after(groups, 1) == {}


def test_a_stable_group_loses_offsets_of_topics_it_no_longer_subscribes_to() -> None:
    groups = Groups()
    [member] = groups.stable()
    groups.commit(member, 1, a0=1, b0=2)
    assert clean_up_after(groups, 7) == {"a0": 1}


def test_a_client_may_set_the_retention_of_its_offsets() -> None:
    groups = Groups()
    groups.commit(a0=1, retention_ms=DAY_MS)
    groups.commit(b0=1, retention_ms=9 * DAY_MS)
    assert clean_up_after(groups, 1) == {"b0": 1}
    assert clean_up_after(groups, 7) == {"b0": 1}


def test_an_offset_with_a_waiting_commit_does_not_expire() -> None:
    groups = Groups()
    groups.commit(a0=1)
    groups.clock.advance(7 * DAY_MS)
    groups.is_writing = False
    groups.commit(a0=2)
    groups.coordinator.clean_up("g")
    groups.write()
    assert groups.offsets() == {"a0": 2}


@pytest.mark.parametrize("has_members", [True, False])
def test_offsets_of_deleted_topics_go(has_members: bool) -> None:
    groups = Groups()
    if has_members:
        groups.commit(*groups.stable(), 1, a0=1, b0=2)
    else:
        groups.commit(a0=1, b0=2)
    groups.coordinator.clean_up("g", frozenset({"a"}))
    groups.settle()
    assert groups.offsets() == {"b0": 2}


def test_an_empty_group_without_offsets_is_cleaned_up() -> None:
    groups = Groups()
    groups.leave(*groups.stable())
    groups.coordinator.clean_up("g")
    groups.settle()
    assert not groups.coordinator.groups
    assert not groups.restarted().coordinator.groups
