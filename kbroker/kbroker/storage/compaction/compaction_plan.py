"""Decide whether a log needs compaction, and which part of it. No I/O.

The diagram shows the parts of a log, with the oldest records on the left. The clean part was
compacted earlier. The part "not yet" must wait, because its records are too recent, not yet
replicated or durable, or in an open transaction. The two marked offsets are the result of the plan.

    |<- clean ->|<- dirty: to be compacted ->|<- not yet ->|<- active segment ->|
                ^ first_dirty_offset         ^ end_offset

Source: Kafka `LogCleanerManager.cleanableOffsets`, `LogToClean`, `Cleaner.groupSegmentsBySize`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from duolog_protocol.tuples import NamedTuple

from ..index import MAX_RELATIVE_OFFSET, TIME_ENTRY_BYTES
from ..retention import SegmentInfo

MIN_BATCH_BYTES: Final = 61
EARLY_MIN_BYTES: Final = 32 * 1024
"""Minimum size that is worth an early compaction. A coordinator loads this much in about 2 ms."""
EARLY_MIN_RATIO: Final = 0.5
"""Minimum dirty ratio for an early compaction, so that a large log is rarely rewritten."""


@dataclass(frozen=True, slots=True)
class CompactionConfig:
    """Settings of a compacted topic; Kafka's names and defaults."""

    min_lag_ms: int = 0
    """`min.compaction.lag.ms`"""
    max_lag_ms: int = (1 << 63) - 1
    """`max.compaction.lag.ms`"""
    min_dirty_ratio: float = 0.5
    """`min.cleanable.dirty.ratio`"""
    delete_retention_ms: int = 24 * 3600 * 1000
    """`delete.retention.ms`"""


class CompactionPlan(NamedTuple):
    """The part of a log that the next compaction covers."""

    first_dirty_offset: int
    end_offset: int
    """Exclusive; the base offset of a segment."""
    clean_bytes: int
    dirty_bytes: int
    is_overdue: bool
    """A dirty record is older than `max.compaction.lag.ms`."""
    keeps_commit_markers: bool = True
    """Whether a commit marker outlives the records of its transaction by `delete.retention.ms`."""

    @property
    def dirty_ratio(self) -> float:
        """Share of the dirty part, by size."""
        total = self.clean_bytes + self.dirty_bytes
        return self.dirty_bytes / total if total else 0.0

    def is_due(self, config: CompactionConfig) -> bool:
        """Return whether enough of the log is dirty, or some of it has waited too long."""
        return self.dirty_bytes > 0 and (
            self.is_overdue or self.dirty_ratio > config.min_dirty_ratio
        )

    def is_worth_sealing(self, config: CompactionConfig, active: SegmentInfo) -> bool:
        """Return whether to roll the active segment now, so that its records can be compacted."""
        if self.end_offset < active.base_offset:
            return False  # an older segment must still wait, so small segments would pile up
        with_active = self._replace(dirty_bytes=self.dirty_bytes + active.size_bytes)
        min_ratio = max(config.min_dirty_ratio, EARLY_MIN_RATIO)
        return active.size_bytes >= EARLY_MIN_BYTES and with_active.dirty_ratio > min_ratio


class KeptMarkers(NamedTuple):
    """The commit markers that a compaction has left in a log."""

    size_bytes: int = 0
    examined_end: int = 0
    """The kept markers below this offset are still needed. Later ones may be removable by now."""

    def are_worth_removing(self, plan: CompactionPlan, purge_offset: int) -> bool:
        """Return whether it is worth compacting a log again only to remove its commit markers.

        That is so if they make up most of the compacted part, and more of them may have become
        removable since the last compaction.
        """
        if plan.keeps_commit_markers or self.size_bytes < EARLY_MIN_BYTES:
            return False
        has_advanced = min(plan.first_dirty_offset, purge_offset) > self.examined_end
        return has_advanced and self.size_bytes > EARLY_MIN_RATIO * plan.clean_bytes


def plan_compaction(
    segments: Sequence[SegmentInfo],
    config: CompactionConfig,
    *,
    cleaned_offset: int,
    log_start_offset: int,
    stable_end_offset: int,
    first_timestamp: Callable[[int], int],
    wall_ms: int,
) -> CompactionPlan:
    """Return the part of a log that could be compacted at `wall_ms`.

    `cleaned_offset` is the end of the last compaction. Records from `stable_end_offset` on are not
    replicated, not durable, or part of an open transaction. `first_timestamp(index)` returns the
    timestamp of the first batch of a segment, -1 if it has none.
    """
    log_end_offset = segments[-1].end_offset
    first_dirty = cleaned_offset
    if not log_start_offset <= cleaned_offset <= log_end_offset:
        first_dirty = log_start_offset

    # The active segment is never compacted. Clean segments have already waited for their lag.
    end = 0
    while end + 1 < len(segments) and segments[end].end_offset <= stable_end_offset:
        is_recent = config.min_lag_ms > 0 and segments[end].newest_ms > wall_ms - config.min_lag_ms
        if is_recent and segments[end].end_offset > first_dirty:
            break
        end += 1

    first = 0
    while first < end and segments[first].end_offset <= first_dirty:
        first += 1

    end_offset = segments[end].base_offset
    due_ms = wall_ms - config.max_lag_ms
    is_overdue = due_ms > 0 and any(0 < first_timestamp(at) < due_ms for at in range(first, end))
    return CompactionPlan(
        min(first_dirty, end_offset),
        end_offset,
        sum([segment.size_bytes for segment in segments[:first]]),
        sum([segment.size_bytes for segment in segments[first:end]]),
        is_overdue,
    )


def group_segments(
    segments: Sequence[SegmentInfo],
    *,
    segment_bytes: int,
    index_bytes: int,
    index_interval_bytes: int,
) -> list[range]:
    """Return runs of adjacent segments, each of which fits into one segment together."""
    groups: list[range] = []
    interval = max(index_interval_bytes, MIN_BATCH_BYTES)
    most_bytes = min(segment_bytes, index_bytes // TIME_ENTRY_BYTES * interval)
    first = size_bytes = 0
    for index, segment in enumerate(segments):
        size_bytes += segment.size_bytes
        fits = (
            size_bytes <= most_bytes
            and segment.end_offset - 1 - segments[first].base_offset <= MAX_RELATIVE_OFFSET
        )
        if index > first and not fits:
            groups.append(range(first, index))
            first, size_bytes = index, segment.size_bytes
    if segments:
        groups.append(range(first, len(segments)))
    return groups
