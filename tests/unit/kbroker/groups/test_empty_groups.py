"""When a group without members ends, and what ends with it. Apache Kafka gives the same answers."""

from duolog_protocol.batches.markers import Marker
from duolog_protocol.broker import group_messages as messages
from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import OK, Groups, Reply


def delete(groups: Groups) -> None:
    reply = Reply()
    groups.coordinator.delete_group("g", reply)
    groups.settle()
    assert reply.message is OK


def test_a_group_outlives_its_last_offset_until_the_regular_clean_up() -> None:
    groups = Groups()
    groups.leave(*groups.stable())
    groups.commit(a0=1, b0=2)
    request = messages.OffsetDeleteRequest("g", (messages.TopicPartitionName("a", 0),))
    groups.coordinator.clean_up("g", frozenset({"b"}))
    groups.settle()
    groups.coordinator.delete_offsets(request, Reply())
    groups.settle()
    groups.coordinator.clean_up("g", frozenset({"other"}))
    groups.settle()
    assert (groups.offsets(), groups.state()) == ({}, "Empty")
    groups.coordinator.clean_up("g")
    groups.settle()
    assert groups.state() == "Dead"


def test_unused_member_ids_end_with_the_group() -> None:
    groups = Groups()
    member_id = groups.join(is_member_id_required=True).message.member_id
    delete(groups)
    assert groups.join(member_id).message.error_code == KafkaErrorCode.UNKNOWN_MEMBER_ID


def test_offsets_of_an_open_transaction_end_with_the_group() -> None:
    groups = Groups()
    groups.commit(b0=1)
    partitions = (messages.OffsetCommitPartition("a", 0, 5, -1, None),)
    request, reply = messages.OffsetCommitRequest("g", -1, "any", None, -1, partitions), Reply()
    groups.coordinator.commit_offsets(request, reply, (7, 0))
    groups.settle()
    assert reply.message.partitions == (("a", 0, 0),)
    delete(groups)
    assert groups.state() == "Dead"
    for each in (groups, groups.restarted()):
        each.coordinator.apply(Marker(7, 0, True, 0))
        assert each.offsets() == {}


def test_members_that_leave_together_cause_one_generation() -> None:
    groups = Groups()
    first, second = groups.stable(2)
    waiting = groups.join(first)
    described = groups.coordinator.describe_group("g")
    assert [each.assignment for each in described.members] == [first.encode(), second.encode()]
    assert groups.leave(second, first) == [0, 0]
    assert waiting.message.error_code == KafkaErrorCode.UNKNOWN_MEMBER_ID
    assert groups.join().message.generation_id == 4
