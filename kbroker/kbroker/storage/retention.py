"""Decide which segments of a log `retention.ms`, `retention.bytes` and the log start offset remove.

The segments to delete are always the oldest ones, and end at or below the high watermark. No I/O.

Source: Kafka `UnifiedLog.deleteOldSegments`.
"""

from collections.abc import Sequence

from duolog_protocol.tuples import NamedTuple

from .removal import Reason

UNLIMITED = -1
_USUAL_LEAD_MS = 3_600_000
"""Kafka 4 accepts timestamps that are this far in the future by default."""


class SegmentInfo(NamedTuple):
    """The properties of a segment that retention and compaction use for their decisions."""

    base_offset: int
    end_offset: int
    size_bytes: int
    newest_ms: int
    """Largest record timestamp; without timestamps, the time of the last append."""


class RetentionDecision(NamedTuple):
    """The first `delete_count` segments go; the log then starts at `log_start_offset`."""

    delete_count: int
    log_start_offset: int
    reason: Reason | None


def decide_retention(
    segments: Sequence[SegmentInfo],
    *,
    log_start_offset: int,
    high_watermark: int,
    retention_ms: int,
    retention_bytes: int,
    wall_ms: int,
) -> RetentionDecision:
    """Choose the oldest segments to delete; -1 means no limit.

    The last segment may be among them; the caller then rolls an empty one first, so that the log
    keeps its end offset. An empty last segment is never chosen.
    """
    excess_bytes = sum(segment.size_bytes for segment in segments) - retention_bytes
    count = 0
    reason = None
    for segment in segments:
        # Followers may still need the records above the high watermark.
        if segment.end_offset > high_watermark:
            break
        if segment.size_bytes == 0 and count == len(segments) - 1:
            break

        # A log has no holes, so the first segment that must stay ends the search.
        why = None
        if retention_ms != UNLIMITED and wall_ms - segment.newest_ms > retention_ms:
            why = Reason.RETENTION_TIME
        elif retention_bytes != UNLIMITED and excess_bytes >= segment.size_bytes:
            why = Reason.RETENTION_SIZE
        elif segment.end_offset > log_start_offset:
            break
        reason = why or reason
        excess_bytes -= segment.size_bytes
        count += 1

    start = max(log_start_offset, segments[count - 1].end_offset) if count else log_start_offset
    return RetentionDecision(count, start, reason)


def future_segment(
    segments: Sequence[SegmentInfo], *, log_start_offset: int, retention_ms: int, wall_ms: int
) -> SegmentInfo | None:
    """Return the first segment with a timestamp so far ahead that it delays retention, or None.

    That is a timestamp more than `retention_ms`, and more than an hour, in the future.
    """
    if retention_ms == UNLIMITED:
        return None
    limit_ms = wall_ms + max(retention_ms, _USUAL_LEAD_MS)
    visible = (each for each in segments if each.end_offset > log_start_offset and each.size_bytes)
    return next((each for each in visible if each.newest_ms > limit_ms), None)
