"""Commits, fetches and the replay of offsets."""

from duolog_protocol.broker.group_messages import (
    CommittedOffset,
    OffsetCommitPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetFetchGroup,
    TopicPartitionName,
)
from duolog_protocol.error_codes import KafkaErrorCode

from ..groups_support import OK, Groups, Reply


def codes(reply: Reply[OffsetCommitResponse]) -> list[int]:
    return [each.error_code for each in reply.message.partitions]


def test_an_offset_is_visible_once_it_is_acknowledged() -> None:
    groups = Groups()
    groups.is_writing = False
    reply = groups.commit(a0=5, a1=7)
    assert (groups.offsets(), reply.has_come) == ({}, False)
    groups.write()
    assert (groups.offsets(), codes(reply)) == ({"a0": 5, "a1": 7}, [0, 0])


def test_commits_take_effect_in_the_order_of_the_log() -> None:
    groups = Groups()
    groups.is_writing = False
    writer = groups.coordinator.writer
    replies = [groups.commit(a0=5)]
    first = writer.take_batch(1)
    replies.append(groups.commit(a0=6))
    second = writer.take_batch(2)
    assert first is not None
    assert second is not None
    writer.on_appended(second, OK)
    assert (groups.offsets(), [each.has_come for each in replies]) == ({}, [False, False])
    writer.on_appended(first, OK)
    assert (groups.offsets(), [codes(each) for each in replies]) == ({"a0": 6}, [[0], [0]])


def test_a_commit_that_timed_out_takes_effect_when_its_batch_commits() -> None:
    groups = Groups()
    groups.is_writing = False
    writer = groups.coordinator.writer
    late_reply = groups.commit(a0=5, a1=5)
    late = writer.take_batch(1)
    writer.on_appended(late, KafkaErrorCode.REQUEST_TIMED_OUT)
    assert (groups.offsets(), codes(late_reply)) == ({}, [KafkaErrorCode.REQUEST_TIMED_OUT] * 2)

    # The group has no offset yet, but the periodic clean-up must keep it for the late batch.
    groups.coordinator.clean_up(*groups.coordinator.groups)

    # A refusal doesn't wait for the late batch, but a later commit must take effect after it.
    refused_reply = groups.commit(a0=6)
    writer.on_appended(writer.take_batch(2), KafkaErrorCode.NOT_ENOUGH_REPLICAS)
    assert codes(refused_reply) == [KafkaErrorCode.COORDINATOR_NOT_AVAILABLE]
    groups.commit(a0=7)
    writer.on_appended(writer.take_batch(3), OK)
    writer.on_appended(late, OK)
    assert groups.offsets() == {"a0": 7, "a1": 5}


def test_a_deletion_that_timed_out_takes_effect_when_its_batch_commits() -> None:
    groups = Groups()
    groups.commit(a0=5)
    groups.is_writing = False
    coordinator, replies = groups.coordinator, []
    coordinator.delete_group(*coordinator.groups, replies.append)
    late = coordinator.writer.take_batch(1)
    coordinator.writer.on_appended(late, KafkaErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)
    assert groups.offsets() == {"a0": 5}

    coordinator.writer.on_appended(late, OK)
    assert (coordinator.groups, replies) == ({}, [KafkaErrorCode.COORDINATOR_NOT_AVAILABLE])


def test_timed_out_batches_are_limited_in_bytes() -> None:
    groups = Groups()
    groups.is_writing = False
    writer = groups.coordinator.writer
    groups.commit(**{f"a{number}": 1 for number in range(8_000)})
    late = writer.take_batch(1)
    writer.on_appended(late, KafkaErrorCode.REQUEST_TIMED_OUT)
    assert writer.is_full

    writer.on_appended(late, KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
    assert (writer.is_full, groups.offsets()) == (False, {})


def test_commits_of_one_moment_share_a_batch() -> None:
    groups = Groups()
    groups.is_writing = False
    for offset in range(10):
        groups.commit(a0=offset)
    assert groups.coordinator.writer.take_batch(1) is not None
    assert not groups.coordinator.writer.has_decisions


def test_a_large_commit_has_a_batch_of_its_own() -> None:
    """The log would refuse the small commit together with the large one."""
    groups = Groups()
    groups.is_writing = False
    groups.commit(a0=1)
    groups.commit(**{f"a{number}": 1 for number in range(2_000)})
    groups.commit(a0=2)
    writer = groups.coordinator.writer
    batches = [writer.take_batch(1) for _ in range(4)]
    assert [each and len(each.decisions) for each in batches] == [1, 1, 1, None]


def test_a_failed_append_leaves_the_state_as_it_was() -> None:
    groups = Groups()
    groups.commit(a0=5)
    groups.is_writing = False
    for log_error, expected in (
        (KafkaErrorCode.NOT_ENOUGH_REPLICAS, KafkaErrorCode.COORDINATOR_NOT_AVAILABLE),
        (KafkaErrorCode.NOT_LEADER_OR_FOLLOWER, KafkaErrorCode.NOT_COORDINATOR),
        (KafkaErrorCode.BROKER_NOT_AVAILABLE, KafkaErrorCode.NOT_COORDINATOR),
        (KafkaErrorCode.MESSAGE_TOO_LARGE, KafkaErrorCode.INVALID_COMMIT_OFFSET_SIZE),
        (KafkaErrorCode.REQUEST_TIMED_OUT, KafkaErrorCode.REQUEST_TIMED_OUT),
    ):
        reply = groups.commit(a0=6, b0=1)
        groups.write(log_error)
        assert codes(reply) == [expected, expected]
        assert groups.offsets(require_stable=True) == {"a0": 5}


def test_long_metadata_is_refused_for_its_partition_alone() -> None:
    groups = Groups()
    partitions = tuple(
        OffsetCommitPartition("a", number, 5, 2, metadata)
        for number, metadata in enumerate(["x" * 4096, "x" * 4097, "\N{GRINNING FACE}" * 2049])
    )
    request = OffsetCommitRequest("g", -1, "", None, -1, partitions)
    reply = Reply[OffsetCommitResponse]()
    groups.coordinator.commit_offsets(request, reply)
    groups.write()
    too_large = KafkaErrorCode.OFFSET_METADATA_TOO_LARGE
    assert codes(reply) == [0, too_large, too_large]
    assert groups.offsets() == {"a0": 5}


def test_a_generation_of_an_unknown_group_cannot_commit() -> None:
    groups = Groups()
    assert codes(groups.commit("m", 3, a0=5)) == [KafkaErrorCode.ILLEGAL_GENERATION]
    assert not groups.coordinator.groups


def test_only_an_open_transaction_makes_an_offset_unstable() -> None:
    groups = Groups()
    groups.commit(a0=5)
    groups.is_writing = False
    groups.commit(a0=6)
    names = (TopicPartitionName("a", 0), TopicPartitionName("b", 1))
    fetch = groups.coordinator.fetch_offsets
    request = OffsetFetchGroup("g", None, -1, names)
    none = CommittedOffset("b", 1, -1, -1, "", 0)
    stored = (CommittedOffset("a", 0, 5, -1, "", 0), none)
    assert fetch(request, require_stable=True).partitions == stored

    commit = OffsetCommitRequest("g", -1, "", None, -1, (OffsetCommitPartition("a", 0, 7, -1, ""),))
    groups.coordinator.commit_offsets(commit, Reply[OffsetCommitResponse](), producer=(1, 0))
    groups.write()
    assert groups.offsets() == {"a0": 6}
    assert fetch(request, require_stable=True).partitions == (
        CommittedOffset("a", 0, -1, -1, "", KafkaErrorCode.UNSTABLE_OFFSET_COMMIT),
        none,
    )
    unknown = fetch(request._replace(group_id="other"), require_stable=True)
    assert unknown.partitions == (none._replace(topic="a", partition=0), none)


def test_a_replay_arrives_at_the_same_offsets() -> None:
    groups = Groups()
    for offset in range(100):
        groups.group_id = f"g{offset % 3}"
        groups.commit(a0=offset, b0=offset)
    again = groups.restarted()
    for again.group_id, offset in (("g0", 99), ("g1", 97), ("g2", 98)):
        assert again.offsets() == {"a0": offset, "b0": offset}


def test_only_members_commit_while_a_group_has_members() -> None:
    groups = Groups()
    [member] = groups.stable()
    assert codes(groups.commit(a0=1)) == [KafkaErrorCode.UNKNOWN_MEMBER_ID]
    assert codes(groups.commit("other", 1, a0=1)) == [KafkaErrorCode.UNKNOWN_MEMBER_ID]
    assert codes(groups.commit(member, 0, a0=1)) == [KafkaErrorCode.ILLEGAL_GENERATION]
    assert codes(groups.commit(member, 1, a0=1)) == [0]
    groups.join(client_id="new")  # begins a rebalance, before which members still commit
    assert codes(groups.commit(member, 1, a0=2)) == [0]
    groups.join(member)
    assert codes(groups.commit(member, 2, a0=3)) == [KafkaErrorCode.REBALANCE_IN_PROGRESS]
    assert groups.offsets() == {"a0": 2}
