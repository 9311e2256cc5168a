"""Reads and searches the records of a topic, in steps of bounded size.

The caller remembers which ranges of offsets are still unread. In the console, each step is one HTTP
request with these ranges, so its server keeps nothing between steps.

Steps merge the partitions by timestamp, and then by partition number. Each partition keeps its own
order, so a record whose timestamp is out of order sorts with the record before it. A step returns a
record only if no partition can still have an earlier one, so it may return none.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections import Counter, deque
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Final, NamedTuple

from duolog import Error, OffsetOutOfRangeError, TopicPartition
from duolog.admin.batches import MAX_BATCH_BYTES, Brokers
from duolog.arguments import exact_ms
from duolog.values import OffsetSpec
from duolog_protocol.batches.batch_headers import CorruptBatchError
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import Record, decode_records
from duolog_protocol.broker.broker_messages import FetchPartitionResponse

from .batches import batches_of
from .selection import Found, Selection

PARTITIONS_PER_STEP: Final = 32
_STEP_BYTES: Final = 2 << 20
_EXPORT_BYTES: Final = 512 << 10
_DECODED_BYTES: Final = 8 << 20
_FIRST_SEARCH_SPAN: Final = 1000
_FIRST_WIDE_SPAN: Final = 4
"""Among many partitions, the first read of each mostly serves to learn its next timestamp."""
_MAX_TIME_MS: Final = 2**53
"""Later timestamps sort as this one, because a browser would round them."""


@dataclass
class Unread:
    """The offsets of a partition that no step has examined."""

    partition: int
    start: int
    end: int
    span: int
    """Number of offsets that the next step tries to read; 0 until a step has begun here."""
    next_ms: int | None = None
    """No unread match sorts before this time, in the direction of the scan. None if unknown."""


class Query(NamedTuple):
    """The topic, and the order in which it is read."""

    topic: str
    is_backward: bool = False
    limit: int = 1
    start_ms: int | None = None
    is_committed_only: bool = False


class _Window:
    """Consecutive records of a partition, each with the state of its transaction."""

    def __init__(self, start: int, wanted_end: int) -> None:
        self.start = self.end = start
        self.wanted_end = wanted_end
        self.records: list[tuple[Record, str]] = []
        self.problems: list[str] = []
        self.codecs: Counter[str] = Counter()
        self.is_beyond_end = False

    def extend(self, found: FetchPartitionResponse, *, is_stable: bool) -> None:
        data, size_bytes = bytes(found.records), 0
        for at, header, is_aborted in batches_of(found):
            if self.end >= self.wanted_end or size_bytes > _DECODED_BYTES:
                return
            state = ""
            if header.is_transactional:
                outcome = "aborted" if is_aborted else "committed"
                state = outcome if is_stable else "unstable"
            try:
                batch = decode_records(
                    data,
                    at,
                    topic=found.topic,
                    partition=found.partition,
                    start_offset=self.end,
                    max_bytes=MAX_BATCH_BYTES,
                )
            except CorruptBatchError as error:
                self.problems.append(f"Partition {found.partition}: skipped the {error}")
            else:
                batch = [each for each in batch if each.offset < self.wanted_end]
                self.records += [(each, state) for each in batch]
                size_bytes += sum(map(memory_bytes, batch))
                if batch and not is_aborted:
                    self.codecs[Codec(header.codec).name.lower()] += 1
            self.end = min(header.next_offset, self.wanted_end)


class _Cursor:
    """The place of one partition in the merge of a step. It keeps its `Unread` up to date."""

    def __init__(self, unread: Unread, *, is_backward: bool) -> None:
        self.unread = unread
        self._sign = -1 if is_backward else 1
        self._matches: deque[tuple[int, Found]] = deque()
        """The matches that were read and not yet taken, each with the time by which it sorts."""
        self._after_window: tuple[int, int | None] = (0, None)
        """The near end of the range, and its `next_ms`, once all matches are taken."""

    def __lt__(self, other: _Cursor) -> bool:
        return self._rank() < other._rank()

    def _rank(self) -> tuple[float, int]:
        next_ms = self.unread.next_ms
        time = -math.inf if next_ms is None else self._sign * next_ms
        return time, self._sign * self.unread.partition

    @property
    def has_match(self) -> bool:
        return bool(self._matches)

    def load(self, window: _Window, matches: list[Found]) -> None:
        """Continue with a window. Records that do not match also show how far time has come."""
        assert not self._matches, self.unread
        by_offset = {match.record.offset: match for match in matches}
        time_ms = self.unread.next_ms
        for record, _ in window.records[:: self._sign]:
            if time_ms is None or self._sign * (record.timestamp - time_ms) > 0:
                time_ms = max(min(record.timestamp, _MAX_TIME_MS), -_MAX_TIME_MS)
            if record.offset in by_offset:
                self._matches.append((time_ms, by_offset[record.offset]))

        self._after_window = (window.start if self._sign < 0 else window.end, time_ms)
        self._advance()

    def take(self) -> Found:
        _, match = self._matches.popleft()
        self._advance()
        return match

    def _advance(self) -> None:
        is_backward = self._sign < 0
        offset, time_ms = self._after_window
        if self._matches:
            time_ms, match = self._matches[0]
            offset = match.record.offset + 1 if is_backward else match.record.offset

        self.unread.next_ms = time_ms
        if is_backward:
            self.unread.end = offset
        else:
            self.unread.start = offset


class Scan:
    """Reads the records that a query and a selection describe."""

    def __init__(self, brokers: Brokers, selection: Selection, query: Query) -> None:
        self._brokers, self._selection, self._query = brokers, selection, query
        self.notes = selection.notes
        self.has_skipped = False
        """Whether records of the ranges were left out as damaged, deleted or not yet stable."""
        self.codecs: Counter[str] = Counter()
        """Number of the batches that were read, by the name of their codec."""

    async def step(self, unread: list[Unread]) -> tuple[list[Found], list[Unread]]:
        """Return the next matches in the order of the scan, and what is left. Raises Error."""
        query = self._query
        heap = sorted(_Cursor(each, is_backward=query.is_backward) for each in unread)
        reads_left = min(len(heap), PARTITIONS_PER_STEP)
        read_bytes = _STEP_BYTES // max(reads_left, 1)
        new = [cursor.unread for cursor in heap[:reads_left] if not cursor.unread.span]
        await self._begin(new, is_wide=len(heap) > PARTITIONS_PER_STEP)

        rows: list[Found] = []
        while heap and len(rows) < query.limit:
            cursor = heapq.heappop(heap)
            if cursor.has_match:
                rows.append(cursor.take())
            elif reads_left:
                reads_left -= 1
                window = await self._window(cursor.unread, read_bytes)
                cursor.load(window, await self._matches(window))
            else:
                break  # the next record may be in this partition, so the others must wait
            if cursor.unread.start < cursor.unread.end:
                heapq.heappush(heap, cursor)
        return rows, [each for each in unread if each.start < each.end]

    async def everything(self, unread: list[Unread]) -> AsyncGenerator[list[Found]]:
        """Yield all matches in groups, partition by partition, and update `unread`.

        A group can be empty. Raises Error.
        """
        for each in unread:
            await self._begin([each])
            while each.start < each.end:
                window = await self._next_window(each, _EXPORT_BYTES)
                async with contextlib.aclosing(self._selection.of(window.records)) as groups:
                    async for group in groups:
                        yield group
                each.start = window.end
                del window  # the next window needs its memory

    async def next_matches(self, unread: Unread, max_bytes: int) -> list[Record]:
        """Read about `max_bytes` of batches, and update `unread`. Raises Error."""
        window = await self._next_window(unread, min(max_bytes, _EXPORT_BYTES))
        matches: list[Record] = []
        async for group in self._selection.of(window.records):
            matches += [each.record for each in group]
        unread.start = window.end
        return matches

    async def _next_window(self, unread: Unread, max_bytes: int) -> _Window:
        """Read the start of a range, of which no record may be missed without a note."""
        start = unread.start
        unread.span = unread.end - start
        window = await self._window(unread, max_bytes)
        if window.is_beyond_end:
            raise Error(
                f"partition {unread.partition} was truncated during the read, and now ends before "
                f"offset {unread.end}"
            )
        if window.start > start:
            self.has_skipped = True
            self.notes["Some records were deleted before they were read."] = None
        return window

    async def last(self, unread: Unread, count: int) -> AsyncGenerator[list[Record]]:
        """Yield the last matches of a range in groups, the newest first, for a backward query."""
        while count > 0 and unread.start < unread.end:
            matches, _ = await self.step([unread])
            yield [each.record for each in matches[:count]]
            count -= len(matches)

    async def _begin(self, new: list[Unread], *, is_wide: bool = False) -> None:
        """A search by time reads a batch of each partition, so no step searches them all."""
        query = self._query
        page_span = _FIRST_WIDE_SPAN if is_wide else query.limit + 1
        for each in new:
            each.span = _FIRST_SEARCH_SPAN if self._selection.is_selective else page_span
        if query.start_ms is not None:
            by_name = {TopicPartition(query.topic, each.partition): each for each in new}
            found = await self._brokers.list_offsets(
                dict.fromkeys(by_name, exact_ms(query.start_ms))
            )
            for tp, each in by_name.items():
                each.start = found[tp].offset if found[tp].offset >= 0 else each.end

    async def _window(self, unread: Unread, max_bytes: int) -> _Window:
        """Read records at the near end of `unread`, and adapt its span to their density."""
        tp, is_backward = (
            TopicPartition(self._query.topic, unread.partition),
            self._query.is_backward,
        )
        while unread.start < unread.end:
            span = min(unread.span, unread.end - unread.start)
            start = unread.end - span if is_backward else unread.start
            window = _Window(start, start + span)
            try:
                await self._fill(window, tp, max_bytes)
            except OffsetOutOfRangeError:
                first = (await self._brokers.list_offsets({tp: OffsetSpec.EARLIEST}))[tp].offset
                if first <= start:
                    raise
                unread.start = first  # retention was faster
                continue
            if window.end == window.wanted_end:
                if self._selection.is_selective or len(window.records) < self._query.limit:
                    unread.span = 2 * span
            elif is_backward:
                unread.span = max(min(window.end - start, span // 2), 1)
                continue
            return window
        return _Window(unread.start, unread.start)

    async def _fill(self, window: _Window, tp: TopicPartition, max_bytes: int) -> None:
        # Only a read_committed fetch lists aborted transactions, and it ends at the first open one.
        for is_stable in (True, False):
            found = await self._brokers.fetch(
                {tp: window.end}, partition_bytes=max_bytes, committed=is_stable
            )
            await asyncio.to_thread(window.extend, found[tp], is_stable=is_stable)
            if window.end == window.wanted_end or window.end < found[tp].last_stable_offset:
                break
        if self._query.is_committed_only:
            self.has_skipped |= any(state == "unstable" for _, state in window.records)
            window.records = [each for each in window.records if each[1] in ("", "committed")]
        self.notes.update(dict.fromkeys(window.problems))
        self.codecs += window.codecs
        self.has_skipped |= bool(window.problems)
        if window.end == window.start:  # compaction has removed the rest
            window.is_beyond_end = found[tp].high_watermark < window.wanted_end
            window.end = window.wanted_end

    async def _matches(self, window: _Window) -> list[Found]:
        """Return up to one record more than the limit: the first unused one marks the position."""
        count = self._query.limit + 1
        records = window.records[:: -1 if self._query.is_backward else 1]
        found: list[Found] = []
        groups = self._selection.of(records if self._selection.is_selective else records[:count])
        async with contextlib.aclosing(groups):
            async for group in groups:
                found += group
                if len(found) >= count:
                    break
        return found[:count]


def memory_bytes(record: Record) -> int:
    """Estimate the memory that a decoded record needs."""
    size = 200 + len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        size += 200 + len(name) + len(value or b"")
    return size
