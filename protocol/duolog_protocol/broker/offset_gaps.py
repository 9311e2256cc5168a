"""The offsets that a partition has skipped after a loss, which are neither records nor lag.

A sole replica that may have lost its end continues at its *ceiling*, a multiple of `CEILING_STEP`
above every offset that it can have used. The offsets in between are a *gap*.
"""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from ..batches.batch_headers import BatchHeader

CEILING_STEP: Final = 1_000_000_000

Gaps = Mapping[tuple[str, int], Sequence[range]]
"""By topic and partition."""
NO_GAPS: Final[Gaps] = MappingProxyType({})


def count_between(start: int, end: int, gaps: Iterable[range] = ()) -> int:
    """Return the number of offsets from `start` to `end` (exclusive) that are in no gap."""
    skipped = sum([len(range(max(start, gap.start), min(end, gap.stop))) for gap in gaps])
    return max(end - start - skipped, 0)


def is_gap(header: BatchHeader) -> bool:
    """Return whether a batch stands for offsets that were skipped up to a ceiling."""
    return not header.records_count and not header.next_offset % CEILING_STEP
