"""Decides whether a follower may remove records to match its leader, and if it keeps them. No I/O.

A follower deletes only records that were never acknowledged, or that the leader has deleted on
purpose. It gives up committed records only after an unclean election, and then sets them aside.
The module `divergence` finds where two logs differ, and `answer_applier` carries the decisions out.

Source: KIP-101, KIP-279. Kafka truncates without these checks.
"""

from collections.abc import Callable
from enum import Enum, auto

from duolog_protocol.broker.broker_messages import EpochEndOffset
from duolog_protocol.tuples import NamedTuple

from .divergence import truncation_offset


class FollowerLog(NamedTuple):
    """The facts about a follower's log."""

    start_offset: int
    end_offset: int
    high_watermark: int
    cleaned_offset: int
    """The end of the part that compaction has cleaned."""
    is_compacted: bool
    last_epoch: int
    """The leader epoch of the last record, -1 if there is none."""
    epoch_at: Callable[[int], int]
    """Returns the leader epoch of the record at an offset, -1 if it is unknown."""


class PastElections(NamedTuple):
    """What the partition's elections may have lost. See the same fields of `PartitionImage`."""

    unclean_epoch: int
    unproven_epoch: int
    lost_below: int


class Doubt(Enum):
    """Why removed records may have been acknowledged, so that they must be set aside."""

    UNCLEAN_ELECTION = auto()
    UNPROVEN_ELECTION = auto()


class Truncation(NamedTuple):
    """Remove the records from `offset` on. They are deleted only if `doubt` is None."""

    offset: int
    doubt: Doubt | None


class FreshStart(NamedTuple):
    """Remove all records, and continue at `offset`. They are deleted only if `doubt` is None."""

    offset: int
    doubt: Doubt | None


class RefusedTruncation(NamedTuple):
    """Keep the committed records that the leader lacks, and stop fetching in this leader epoch."""

    offset: int
    committed_end: int


class LostByLeader(NamedTuple):
    """Stop fetching and set the whole log aside: it may have the last copy of these records."""

    end_offset: int


def on_leader_start(
    log: FollowerLog, elections: PastElections, leader_start: int, *, has_matched: bool
) -> LostByLeader | FreshStart | None:
    """Decide whether a follower must protect its records below the leader's log start.

    None means that the leader has deleted them on purpose, so the follower may delete them too.
    `has_matched` says that a fetch in this leader epoch has shown that the logs agree.
    """
    # The records below `lost_below` were not deleted, but lost by an elected leader.
    lost_end = min(leader_start, elections.lost_below, log.end_offset)
    if log.start_offset < lost_end:
        return LostByLeader(lost_end)

    # An unclean election reuses offsets, and logs that don't overlap cannot be compared.
    has_records = log.start_offset < log.end_offset
    is_unverified = has_records and not has_matched and leader_start >= log.end_offset
    if is_unverified and elections.unclean_epoch > log.last_epoch:
        return FreshStart(leader_start, Doubt.UNCLEAN_ELECTION)
    return None


def on_out_of_range(log: FollowerLog, leader_start: int) -> FreshStart | None:
    """Decide about OFFSET_OUT_OF_RANGE, if `on_leader_start` has found nothing to protect.

    The follower starts over if the leader has deleted the records that would come next.
    """
    return FreshStart(leader_start, None) if leader_start > log.end_offset else None


def on_divergence(
    log: FollowerLog, elections: PastElections, leader: EpochEndOffset, known: tuple[int, int]
) -> Truncation | RefusedTruncation:
    """Decide what a follower does with the records that differ from the leader's.

    `leader` has the leader's last epoch that is not newer than the follower's, with its end.
    `known` is the follower's largest epoch up to that one, with its end.
    """
    offset = truncation_offset(leader, known, log.end_offset)

    # The leader may lack our last epoch only because it copied a log from which compaction had
    # removed that whole epoch. That is no loss, so in a compacted log only the records from
    # `leader.end_offset` on count as lost.
    may_be_compacted_away = log.is_compacted and leader.leader_epoch < log.last_epoch
    first_lost = max(leader.end_offset if may_be_compacted_away else offset, log.start_offset)

    # After a crash, the checkpointed high watermark can be below the end of the compacted part.
    committed_end = max(log.high_watermark, min(log.cleaned_offset, log.end_offset))

    # Only an unclean election after their epoch excuses the loss of committed records.
    if first_lost < committed_end and elections.unclean_epoch <= log.epoch_at(committed_end - 1):
        return RefusedTruncation(offset, committed_end)

    # The high watermark lags behind the acknowledgements. So the removed records are known to be
    # unacknowledged only if no election since the first of them could have lost any.
    first_epoch = log.epoch_at(max(offset, log.start_offset))
    if elections.unclean_epoch > first_epoch:
        return Truncation(offset, Doubt.UNCLEAN_ELECTION)
    if elections.unproven_epoch > first_epoch:
        return Truncation(offset, Doubt.UNPROVEN_ELECTION)
    return Truncation(offset, None)
