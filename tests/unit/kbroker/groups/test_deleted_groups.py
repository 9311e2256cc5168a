"""Members that join while their group is being deleted."""

from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import OK, Groups, Reply


def test_a_deleted_group_continues_if_members_came_and_left_meanwhile() -> None:
    groups = Groups()
    (member,) = groups.stable()
    groups.leave(member)
    groups.wait(1_000)
    assert groups.state() == "Empty"

    groups.is_writing = False  # the log is slow
    deleted = Reply[KafkaErrorCode]()
    groups.coordinator.delete_group("g", deleted)
    writer = groups.coordinator.writer
    deletion = writer.take_batch(0)
    second = groups.join()
    groups.wait(1_000)
    groups.leave(second.message.member_id)
    last_generation = writer.take_batch(0)
    assert deletion is not None
    assert last_generation is not None

    writer.on_appended(deletion, OK)
    assert deleted.message is OK
    third = groups.join()
    writer.on_appended(last_generation, OK)
    groups.wait(1_000)
    assert third.message.error_code == 0
    assert third.message.generation_id > second.message.generation_id
