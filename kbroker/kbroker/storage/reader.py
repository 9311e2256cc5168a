"""Find the batches of a fetch in segment files. Reads headers only.

The reader caches the file positions at which the next fetches will probably start. It also limits
the number of inactive segments whose indexes are in memory.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter

from duolog_protocol.batches.batch_headers import BatchHeader
from duolog_protocol.errors import CorruptRecordError

from .log_types import MAX_REGIONS, LogSlice, Region
from .scan import scan_headers
from .segment import Segment

_POSITION_HINTS = 64
_LOADED_INDEXES = 4
_base_offset = attrgetter("base_offset")


class SegmentReader:
    """Finds the file regions with the batches for a fetch, which can span several segments."""

    __slots__ = ("_hints", "_loaded")

    def __init__(self) -> None:
        self._hints: dict[int, tuple[Segment, int]] = {}
        self._loaded: dict[Segment, None] = {}

    def read(
        self,
        segments: Sequence[Segment],
        start_offset: int,
        max_bytes: int,
        end_offset: int,
        *,
        min_one_batch: bool,
    ) -> LogSlice:
        """Return file regions as `Log.read` describes, for start_offset < end_offset."""
        location = self._position_of(segments, start_offset)
        if location is None:
            return LogSlice(start_offset, start_offset, 0, (), ())

        segment, position = location
        end_position, next_offset = segment.extent(position, max_bytes, end_offset)
        size_bytes = end_position - position
        if not size_bytes and min_one_batch and position < segment.size_bytes:
            header = _header_at(segment, position, start_offset)
            if header.next_offset <= end_offset:
                size_bytes = header.size_bytes
                next_offset = header.next_offset
        if not size_bytes:
            return LogSlice(start_offset, start_offset, 0, (), ())

        # The reader's next fetch will start where this one ends, so that position is cached.
        regions = [Region(segment.file, position, size_bytes, next_offset)]
        if next_offset < segment.end_offset:
            self._remember(next_offset, segment, position + size_bytes)
        elif size_bytes < max_bytes and segment is not segments[-1]:
            more, next_offset = self._continue(
                segments, segment, next_offset, max_bytes - size_bytes, end_offset
            )
            regions += more
            size_bytes += sum([region.size_bytes for region in more])
        return LogSlice(start_offset, next_offset, size_bytes, (), regions)

    def _continue(
        self,
        segments: Sequence[Segment],
        segment: Segment,
        next_offset: int,
        max_bytes: int,
        end_offset: int,
    ) -> tuple[list[Region], int]:
        """Return the regions in the segments after `segment`, and the offset after them."""
        regions: list[Region] = []
        first = bisect_right(segments, segment.base_offset, key=_base_offset)
        for following in segments[first : first + MAX_REGIONS - 1]:
            if following.base_offset >= end_offset:
                break
            self.note_index_use(following)
            try:
                size_bytes, reached = following.extent(0, max_bytes, end_offset)
            except CorruptRecordError:
                break  # the next read begins there and reports it

            if size_bytes:
                regions.append(Region(following.file, 0, size_bytes, reached))
                next_offset = reached
                max_bytes -= size_bytes
            if size_bytes < following.size_bytes:
                if size_bytes:
                    self._remember(next_offset, following, size_bytes)
                break
        return regions, next_offset

    def forget_positions(self) -> None:
        """Clear the cached positions after a truncation, deletion or compaction."""
        self._hints.clear()

    def keep_indexes_of(self, sealed: Sequence[Segment]) -> None:
        """Stop managing the indexes of the segments that were removed or are active again."""
        self._loaded = {segment: None for segment in self._loaded if segment in sealed}

    def note_index_use(self, segment: Segment) -> None:
        """Record the use of a sealed segment's indexes; drop the least recently used ones."""
        if not segment.sealed or segment.is_moving:
            return
        self._loaded.pop(segment, None)
        self._loaded[segment] = None
        if len(self._loaded) > _LOADED_INDEXES:
            oldest = next(iter(self._loaded))
            del self._loaded[oldest]
            oldest.drop_indexes()

    def _position_of(self, segments: Sequence[Segment], offset: int) -> tuple[Segment, int] | None:
        """Return the batch that contains `offset`, or the next one if compaction removed it."""
        hint = self._hints.get(offset)
        if hint is not None:
            self.note_index_use(hint[0])
            return hint

        first = bisect_right(segments, offset, key=_base_offset) - 1
        for segment in segments[max(first, 0) :]:
            self.note_index_use(segment)
            located = segment.locate(offset)
            if located is not None:
                self._remember(offset, segment, located[0])
                return segment, located[0]
        return None

    def _remember(self, offset: int, segment: Segment, position: int) -> None:
        hints = self._hints
        if len(hints) >= _POSITION_HINTS and offset not in hints:
            del hints[next(iter(hints))]
        hints[offset] = (segment, position)


def _header_at(segment: Segment, position: int, offset: int) -> BatchHeader:
    """Return the header at `position`, where the batch for `offset` is expected.

    The batch may begin after `offset` if compaction has left a gap. If it also overlaps the next
    batch, its base offset is damaged instead. Raises CorruptRecordError.
    """
    headers = scan_headers(segment.file, position, segment.size_bytes)
    first = next(headers, None)
    if first is not None:
        header = first[1]
        following = next(headers, None) if header.base_offset > offset else None
        if following is None or header.next_offset <= following[1].base_offset:
            return header
    raise CorruptRecordError(segment.path, position, f"no valid batch for offset {offset}")
