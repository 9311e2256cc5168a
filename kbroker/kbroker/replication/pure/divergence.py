"""Finds where the logs of a leader and a follower diverge, by their leader epochs. No I/O.

A follower sends the epoch of its last record with each fetch. If the leader's log does not contain
that epoch up to the fetch offset, the leader answers with the end of the largest epoch that both
may have in common. The follower truncates its log and fetches again, until the logs agree.

An empty log has no epoch, so the leader accepts it at any offset. But if it was emptied before an
unclean election, the leader can have other records below that offset. The follower must therefore
move such a log to the leader's start before it fetches (`answer_applier`).

Source: KIP-101, KIP-279, KIP-595; Kafka `AbstractFetcherThread.getOffsetTruncationState`.
"""

from bisect import bisect_right
from collections.abc import Sequence

from duolog_protocol.broker.broker_messages import EpochEndOffset

UNDEFINED = -1
Epochs = Sequence[tuple[int, int]]
"""The leader epochs of a log, with their start offsets."""


def diverging_epoch(
    fetch_offset: int, last_fetched_epoch: int, known: tuple[int, int], log_end_offset: int
) -> EpochEndOffset | None:
    """Return the leader's answer to a follower whose log differs, None if the logs agree.

    `known` is the leader's largest epoch up to `last_fetched_epoch` with its end offset, as
    `EpochCache.end_offset_for` returns it; `log_end_offset` is the end of the leader's log.
    `last_fetched_epoch` is -1 if the follower's log has no records, and never above the leader's.
    """
    epoch, end_offset = known
    if last_fetched_epoch == UNDEFINED:
        # After an unclean election, an empty log can begin after the end of the leader's log.
        return None if fetch_offset <= log_end_offset else EpochEndOffset(epoch, log_end_offset)
    assert epoch != UNDEFINED, (last_fetched_epoch, known)
    if epoch < last_fetched_epoch or end_offset < fetch_offset:
        return EpochEndOffset(epoch, end_offset)
    return None


def truncation_offset(leader: EpochEndOffset, known: tuple[int, int], log_end_offset: int) -> int:
    """Return the offset to which the follower truncates its log after the leader's answer.

    `known` is the follower's largest epoch up to `leader.leader_epoch` with its end offset. If the
    follower does not have that epoch, it keeps its records of earlier epochs and asks again.
    """
    epoch, end_offset = known
    if UNDEFINED in {leader.leader_epoch, epoch}:
        return min(leader.end_offset, log_end_offset)
    if epoch != leader.leader_epoch:
        return min(end_offset, log_end_offset)
    return min(leader.end_offset, end_offset, log_end_offset)


def common_end(old: Epochs, old_end: int, new: Epochs, new_end: int) -> int:
    """Return the offset at which two logs diverge, from their leader epochs and end offsets.

    A follower with the log `old` would truncate to this offset if its leader had the log `new`.
    """
    end_offset = min(old_end, new_end)
    for epoch, start_offset in reversed(old):
        following = bisect_right(new, epoch, key=lambda entry: entry[0])
        if following < len(new):
            end_offset = min(end_offset, new[following][1])

        # Retention or compaction may have removed the epochs before the first known one.
        is_shared = following == 0 or new[following - 1][0] == epoch
        if is_shared and start_offset < end_offset:
            break
        end_offset = min(end_offset, start_offset)
    return end_offset
