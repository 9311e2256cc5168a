"""Checks the offsets that a program commits, and remembers them after a successful commit.

Both `Consumer.commit` and the offset commits of a producer's transaction use this module. The build
compiles this module with mypyc.
"""

from __future__ import annotations

from typing import Any

from duolog_protocol.broker.group_messages import OffsetCommitPartition
from duolog_protocol.types import TopicPartition

from ..arguments import entries
from ..core.fetch_positions import NO_EPOCH, PartitionPosition
from ..values import OffsetAndMetadata

Offsets = dict[TopicPartition, OffsetCommitPartition]


def checked_offsets(given: Any) -> Offsets:
    """Convert the `offsets` of `Consumer.commit`. Raises TypeError and ValueError."""
    found: Offsets = {}
    for key, value in entries("offsets", given):
        tp: Any = key if type(key) is TopicPartition else TopicPartition(*key)
        offset: Any = value
        metadata: Any = ""
        epoch: Any = NO_EPOCH
        if isinstance(value, tuple):
            offset, metadata, epoch = OffsetAndMetadata(*value)
        if type(offset) is bool or not isinstance(offset, int) or offset < 0:
            raise ValueError(f"offset must be an integer of at least 0, got {offset!r}")
        found[tp] = OffsetCommitPartition(tp[0], tp[1], offset, epoch, metadata)
    return found


def note_committed(
    states: tuple[PartitionPosition, ...],
    offsets: Offsets,
    assigned: dict[TopicPartition, PartitionPosition],
    committed: dict[TopicPartition, int],
) -> list[PartitionPosition]:
    """Store committed offsets in `states`, and those of assigned partitions in `committed`.

    Returns the partitions whose records in progress are finished by this commit.
    """
    finished = []
    for each in states:
        tp = each.topic_partition
        offset: int = offsets[tp].offset
        if each.in_progress_start is not None:
            each.in_progress_start = max(each.in_progress_start, offset)
        if offset >= (each.position or 0):
            finished.append(each)
        each.uncommitted_start = None if each.position == offset else offset
        if assigned.get(tp) is each:
            committed[tp] = offset
    return finished
