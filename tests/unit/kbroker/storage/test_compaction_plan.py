"""When a log is compacted, and which part of it."""

import pytest

from kbroker.storage.compaction.compaction_plan import (
    CompactionConfig,
    CompactionPlan,
    group_segments,
    plan_compaction,
)
from kbroker.storage.retention import SegmentInfo

SEGMENTS = [SegmentInfo(base, base + 10, 100, 1000 + base) for base in range(0, 50, 10)]


def plan(
    config: CompactionConfig | None = None,
    *,
    cleaned_offset: int = 0,
    log_start_offset: int = 0,
    stable_end_offset: int = 50,
    wall_ms: int = 10_000,
) -> CompactionPlan:
    return plan_compaction(
        SEGMENTS,
        config or CompactionConfig(),
        cleaned_offset=cleaned_offset,
        log_start_offset=log_start_offset,
        stable_end_offset=stable_end_offset,
        first_timestamp=lambda index: 991 + SEGMENTS[index].base_offset,
        wall_ms=wall_ms,
    )


@pytest.mark.parametrize(
    ("cleaned_offset", "stable_end_offset", "expected"),
    [
        (0, 50, CompactionPlan(0, 40, 0, 400, False)),  # never the active segment
        (20, 50, CompactionPlan(20, 40, 200, 200, False)),
        (25, 50, CompactionPlan(25, 40, 200, 200, False)),  # the keys did not fit into memory
        (20, 39, CompactionPlan(20, 30, 200, 100, False)),
        (20, 5, CompactionPlan(0, 0, 0, 0, False)),
        (99, 50, CompactionPlan(0, 40, 0, 400, False)),  # the log was truncated
    ],
)
def test_the_dirty_part_lies_between_the_cleaned_offset_and_the_stable_end(
    cleaned_offset: int, stable_end_offset: int, expected: object
) -> None:
    found = plan(cleaned_offset=cleaned_offset, stable_end_offset=stable_end_offset)
    assert found == expected


def test_records_below_the_log_start_are_not_dirty() -> None:
    assert plan(cleaned_offset=5, log_start_offset=20).first_dirty_offset == 20


def test_a_log_is_due_only_above_the_minimum_dirty_ratio() -> None:
    found = plan(cleaned_offset=20)
    assert found.dirty_ratio == 0.5
    assert not found.is_due(CompactionConfig(min_dirty_ratio=0.5))
    assert found.is_due(CompactionConfig(min_dirty_ratio=0.49))
    assert not plan(cleaned_offset=40).is_due(CompactionConfig(min_dirty_ratio=0))


def test_the_minimum_lag_delays_compaction_and_the_maximum_lag_forces_it() -> None:
    """The newest record of the segments is from 1000, 1010, 1020 ..."""
    assert plan(CompactionConfig(min_lag_ms=100), wall_ms=1109).end_offset == 10
    assert plan(CompactionConfig(min_lag_ms=100), wall_ms=1110).end_offset == 20
    assert plan(CompactionConfig(min_lag_ms=1 << 62)).end_offset == 0
    overdue = CompactionConfig(max_lag_ms=100, min_dirty_ratio=1)
    assert not plan(overdue, cleaned_offset=20, wall_ms=1111).is_due(overdue)
    assert plan(overdue, cleaned_offset=20, wall_ms=1112).is_due(overdue)


def test_small_segments_are_grouped_up_to_each_limit() -> None:
    def groups(segments: list[SegmentInfo], **limits: int) -> list[range]:
        settings = {"segment_bytes": 1000, "index_bytes": 1 << 20, "index_interval_bytes": 4096}
        return group_segments(segments, **(settings | limits))

    assert groups(SEGMENTS) == [range(5)]
    assert groups(SEGMENTS, segment_bytes=200) == [range(2), range(2, 4), range(4, 5)]
    assert groups(SEGMENTS, segment_bytes=50) == [range(at, at + 1) for at in range(5)]
    assert groups(SEGMENTS, index_bytes=36, index_interval_bytes=70) == groups(
        SEGMENTS, segment_bytes=200
    )
    far = [SegmentInfo(0, 10, 1, 0), SegmentInfo(10, 2**31 + 1, 1, 0)]
    assert groups(far) == [range(1), range(1, 2)]
    assert groups([]) == []
