"""Decides when compaction may remove tombstones and transaction markers. No I/O.

Each replica compacts its own log. A replica that has a value but never gets its tombstone would
bring the key back, and one that misses a marker would end the transaction in the wrong way. Each
log therefore has a *purge offset*, with two promises:

- The log has all tombstones and markers from that offset to its end.
- The log has no record that a tombstone or an abort marker below that offset cancels.

The leader raises its purge offset to the offset up to which all assigned replicas have compacted,
and the followers take it over. It is not enough that all replicas *have* a tombstone: a new replica
could copy the value from one leader, and miss the tombstone at the next.

An unclean election breaks these promises, and more: compaction removes a record because of a later
one, which the election may drop. No replica knows why it lacks a record, or why the elected log
does. So a compacted log from before such an election is copied again.

Source: Redpanda's coordinated compaction.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from duolog_protocol.tuples import NamedTuple

PREDATES_ELECTION: Final = "the log is compacted, and another one has won an unclean election"


class CompactedLog(NamedTuple):
    """The offsets of one replica's compacted log that decide when tombstones may be removed."""

    start_offset: int
    end_offset: int
    compacted_offset: int
    """Exclusive end of the compacted part. All transactions that begin in that part have ended."""
    purge_offset: int
    """Offset below which tombstones and transaction markers may have been removed. It exceeds
    `end_offset` while the replica is still copying that part of the leader's log."""


def leader_purge_offset(
    own: CompactedLog, followers: Iterable[int], reported: Mapping[int, int]
) -> int:
    """Return the offset below which the leader may remove tombstones and transaction markers.

    All replicas must have compacted that far. `reported` has the followers' compacted offsets. A
    follower without a report holds the offset back: it is down or new.
    """
    lowest = min([own.compacted_offset, *[reported.get(broker_id, 0) for broker_id in followers]])
    return max(own.purge_offset, lowest)


def follower_purge_offset(
    own: CompactedLog, *, leader_compacted: int, leader_purge: int
) -> int | None:
    """Return the offset below which a follower may remove tombstones and transaction markers.

    Returns None if the leader may already have removed some that the follower never got. The
    follower must then copy the whole log again. The result can be lower than the follower's current
    `purge_offset`, but then it is still at or past the end of the follower's log.
    """
    if own.start_offset == own.end_offset:
        return leader_purge
    if max(own.end_offset, own.purge_offset) < leader_purge:
        return None

    # An unfinished copy can continue at a leader that still has the cancelled records.
    limit = max(own.end_offset, leader_compacted, leader_purge)
    return max(min(own.purge_offset, limit), min(own.compacted_offset, leader_purge))


def predates_election(
    own: CompactedLog, *, last_epoch: int, matched_epoch: int, unclean_epoch: int
) -> bool:
    """Return whether this log has records from before an unclean election that it did not win.

    `unclean_epoch` is the leader epoch of the last unclean election; restoring zkserver from a
    backup can lower it. `last_epoch` is the leader epoch of the log's last record. `matched_epoch`
    is the epoch of the last unclean election that this log has won, or whose winner it has copied.
    """
    is_empty = own.start_offset == own.end_offset
    return not is_empty and last_epoch < unclean_epoch and matched_epoch != unclean_epoch


def has_missed_marker(first_open_offset: int | None, leader_stable_offset: int) -> bool:
    """Return whether a caught-up follower has an open transaction that has ended on the leader.

    Compaction removes an old commit marker once newer values have replaced all records of its
    transaction. A new replica may have copied these records before that, and never get the marker.
    """
    return first_open_offset is not None and first_open_offset < leader_stable_offset
