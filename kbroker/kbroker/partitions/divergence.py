"""Finds where the logs of a leader and a follower diverge, by their leader epochs. No I/O.

A follower sends the epoch of its last record with each fetch. If the leader's log does not contain
that epoch up to the fetch offset, the leader answers with the end of the largest epoch that both
may have in common. The follower truncates its log and fetches again, until the logs agree.

Source: KIP-101, KIP-279, KIP-595; Kafka `AbstractFetcherThread.getOffsetTruncationState`.
"""

from __future__ import annotations

from duolog_protocol.broker.broker_messages import EpochEndOffset

UNDEFINED = -1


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
        # A log without records agrees with every other one. It can begin after the end of the
        # leader's log after an unclean election.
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
