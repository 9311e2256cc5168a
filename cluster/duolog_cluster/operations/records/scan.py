"""Reads and searches the records of a topic, in steps of bounded size.

The caller remembers which ranges of offsets are still unread. In the console, each step is one HTTP
request with these ranges. What a step has read beyond its last row waits in `Leftovers`, so that
the next step need not examine it again. The result is the same without them.

Steps merge the partitions by timestamp, and then by partition number. Each partition keeps its own
order, so a record whose timestamp is out of order sorts with the record before it. A step returns a
record only if no partition can still have an earlier one, so it may return none.
"""

import asyncio
import contextlib
import heapq
import math
import time
from collections import deque
from collections.abc import AsyncGenerator, Hashable, Sequence
from typing import Final, NamedTuple

from duolog import TopicPartition
from duolog.admin.batches import TIMEOUT_MS, Brokers
from duolog.reading.ranges import find_starts
from duolog.values import OffsetSpec
from duolog_protocol.batches.record_decoding import Record

from .selection import Matches, Selection
from .tables import GROUP_RECORDS, OBJECT_BYTES, RecordTable
from .texts import Found
from .windows import Batch, Unread, Window, WindowReader

PARTITIONS_PER_STEP: Final = 32
_STEP_BYTES: Final = 4 << 20
_STEP_MEMORY_BYTES: Final = 64 << 20
_STEP_RECORDS: Final = 50_000
"""Number of examined records after which a step ends."""
_FIRST_SEARCH_SPAN: Final = 1000
_FIRST_WIDE_SPAN: Final = 4
"""Among many partitions, the first read of each mostly serves to learn its next timestamp."""
_MAX_TIME_MS: Final = 2**53
"""Later timestamps sort as this one, because a browser would round them."""
_LEFTOVER_BYTES: Final = 96 << 20
_MIN_SHARE_BYTES: Final = 16 << 10
LEFTOVER_SECONDS: Final = 60


class Query(NamedTuple):
    """The topic, and the order in which it is read."""

    topic: str
    is_backward: bool = False
    limit: int = 1
    start_ms: int | None = None
    is_committed_only: bool = False


class _Cursor:
    """The place of one partition in the merge of a step. It keeps its `Unread` up to date.

    Records move from the window's batches to a table, and then to the matches, or are dropped.
    """

    def __init__(self, unread: Unread, *, is_backward: bool) -> None:
        self.unread = unread
        self._sign = -1 if is_backward else 1
        self.window = Window(0, 0)
        self._table = RecordTable.of(())
        """Decoded records, in the direction of the scan."""
        self._examined_count = 0
        self._decoded_bytes = 0
        self._matches: deque[tuple[int, Matches, int]] = deque()
        """Those that were not yet taken: the time by which each sorts, its group, and its place."""
        self._after_matches: tuple[int, int | None] = (0, None)
        """The near end of the range, and its `next_ms`, once all matches are taken."""
        self.topic_id = ""
        self.may_change = False
        """Whether the window has records of an open transaction."""

    def __lt__(self, other: _Cursor) -> bool:
        return self._rank() < other._rank()

    def _rank(self) -> tuple[float, int]:
        next_ms = self.unread.next_ms
        time = -math.inf if next_ms is None else self._sign * next_ms
        return time, self._sign * self.unread.partition

    @property
    def has_match(self) -> bool:
        return bool(self._matches)

    @property
    def has_unexamined(self) -> bool:
        return bool(self.window.batches) or self._examined_count < self._table.size

    def memory_bytes(self) -> int:
        """Estimate the memory that a cursor keeps in use."""
        return self.window.size_bytes + self._decoded_bytes

    def load(self, window: Window, topic_id: str) -> None:
        """Continue with a window."""
        assert not (self.has_match or self.has_unexamined), self.unread
        self.window, self.topic_id = window, topic_id
        self.may_change = any(batch.transaction == "unstable" for batch in window.batches)

    async def examine(
        self, reader: WindowReader, selection: Selection, count: int, max_bytes: int
    ) -> int:
        """Find the matches among up to `count` further records, and return their number.

        Records that do not match also show how far time has come.
        """
        assert not self.has_match, self.unread
        is_backward, window = self._sign < 0, self.window
        if self._examined_count == self._table.size and window.batches:
            await asyncio.to_thread(self._decode, reader, max_bytes)
        group = self._table.sliced(self._examined_count, self._examined_count + count)
        self._examined_count += group.size
        matches = await selection.of(group)
        if self._examined_count == self._table.size:
            self._table, self._examined_count = RecordTable.of(()), 0
            self._decoded_bytes = matches.table.memory_bytes()

        time_ms, passed = self.unread.next_ms, 0
        for at, place in enumerate(matches.places):
            time_ms = self._latest(time_ms, group.timestamps[passed : place + 1])
            passed = place + 1
            self._matches.append((time_ms, matches, at))
        if passed < group.size:
            time_ms = self._latest(time_ms, group.timestamps[passed:])

        if not self.has_unexamined:
            offset = window.start if is_backward else window.end
            window.size_bytes = 0
        elif group.size:
            offset = group.offsets[-1] if is_backward else group.offsets[-1] + 1
        else:
            offset = self.unread.end if is_backward else self.unread.start
        self._after_matches = offset, time_ms
        self._advance()
        return group.size

    def _decode(self, reader: WindowReader, max_bytes: int) -> None:
        window = self.window
        is_compressed = any(batch.header.codec for batch in window.batches)
        self._table = table = reader.decode(
            window.batches, is_backward=self._sign < 0, max_bytes=max_bytes
        )
        self._examined_count = 0
        if is_compressed:
            self._decoded_bytes = table.memory_bytes()
        else:  # it has no more data than the window, so adding up its sizes isn't worth the time
            self._decoded_bytes = table.size * OBJECT_BYTES + window.size_bytes

    def _latest(self, time_ms: int | None, timestamps: Sequence[int]) -> int:
        latest = min if self._sign < 0 else max
        new_ms = max(min(latest(timestamps), _MAX_TIME_MS), -_MAX_TIME_MS)
        return new_ms if time_ms is None else latest(time_ms, new_ms)

    def take(self) -> tuple[Matches, int]:
        """Remove the next match, and return its group and its place in that."""
        _, matches, at = self._matches.popleft()
        self._advance()
        return matches, at

    def _advance(self) -> None:
        is_backward = self._sign < 0
        offset, time_ms = self._after_matches
        if self._matches:
            time_ms, matches, at = self._matches[0]
            offset = matches.table.offsets[at] + is_backward

        self.unread.next_ms = time_ms
        if is_backward:
            self.unread.end = offset
        else:
            self.unread.start = offset


class Leftovers:
    """Keeps what steps have read and not returned, for a short time and in bounded memory."""

    def __init__(self) -> None:
        self._cursors: dict[Hashable, tuple[_Cursor, int, float]] = {}
        """Each with its size and the time at which it expires, the oldest first."""
        self._size_bytes = 0

    def keep(self, scan_key: Hashable, cursor: _Cursor) -> None:
        """Keep a cursor for the step that continues exactly where it stands."""
        if cursor.may_change or not (cursor.has_match or cursor.has_unexamined):
            return
        key, size_bytes = _key_of(scan_key, cursor.unread), cursor.memory_bytes()
        self._remove(key)
        self._cursors[key] = cursor, size_bytes, time.monotonic() + LEFTOVER_SECONDS
        self._size_bytes += size_bytes
        self.trim()

    def take(self, scan_key: Hashable, unread: Unread) -> _Cursor | None:
        """Remove and return the cursor for a range. A range that no step has begun has none."""
        self.trim()
        cursor = self._remove(_key_of(scan_key, unread))
        if cursor is not None:
            cursor.unread = unread
        return cursor

    def trim(self) -> None:
        """Drop the cursors that are too old, and the oldest ones if there are too many."""
        while self._cursors:
            key, (_, _, expiry_s) = next(iter(self._cursors.items()))
            if self._size_bytes <= _LEFTOVER_BYTES and time.monotonic() < expiry_s:
                return
            self._remove(key)

    def _remove(self, key: Hashable) -> _Cursor | None:
        cursor, size_bytes, _ = self._cursors.pop(key, (None, 0, 0))
        self._size_bytes -= size_bytes
        return cursor


def _key_of(scan_key: Hashable, unread: Unread) -> Hashable:
    return scan_key, unread.partition, unread.start, unread.end, unread.span, unread.next_ms


class Scan:
    """Reads the records that a query and a selection describe."""

    def __init__(self, brokers: Brokers, selection: Selection, query: Query) -> None:
        self._brokers, self._selection, self._query = brokers, selection, query
        self.notes = selection.notes
        self.reader = WindowReader(
            brokers, query.topic, self.notes, is_committed_only=query.is_committed_only
        )

    async def step(
        self, unread: list[Unread], leftovers: Leftovers | None = None, owner: Hashable = None
    ) -> tuple[list[Found], list[Unread]]:
        """Return the next matches in the order of the scan, and what is left. Raises Error.

        `owner` must differ for each user.
        """
        query, selection = self._query, self._selection
        scan_key = owner, query._replace(limit=0), selection.view
        kept = [leftovers.take(scan_key, each) for each in unread] if leftovers else []
        valid = await self._still_stored([cursor for cursor in kept if cursor is not None])
        heap = sorted(
            valid.get(each.partition) or _Cursor(each, is_backward=query.is_backward)
            for each in unread
        )
        reads_left = min(len(heap), PARTITIONS_PER_STEP)
        # The leftovers of all partitions must fit, or each step would evict the next one's.
        share_bytes = max(_LEFTOVER_BYTES // (3 * max(len(heap), 1)), _MIN_SHARE_BYTES)
        read_bytes = min(_STEP_BYTES // max(reads_left, 1), share_bytes)
        new = [cursor.unread for cursor in heap[:reads_left] if not cursor.unread.span]
        await self._begin(new, is_wide=len(heap) > PARTITIONS_PER_STEP)

        # Without a search, the first record that a step doesn't need marks its position.
        group_size = GROUP_RECORDS if selection.is_selective else query.limit + 1
        records_left = _STEP_RECORDS
        held_bytes: dict[int, int] = {}
        taken: list[tuple[Matches, int]] = []
        while heap and len(taken) < query.limit:
            cursor = heap[0]
            if cursor.has_match:
                taken.append(cursor.take())
            elif records_left <= 0 or sum(held_bytes.values()) > _STEP_MEMORY_BYTES:
                break
            elif cursor.has_unexamined or reads_left:
                if not cursor.has_unexamined:
                    reads_left -= 1
                    window = await self._window(cursor.unread, read_bytes)
                    cursor.load(window, self.reader.topic_id)
                records_left -= await cursor.examine(
                    self.reader, selection, group_size, share_bytes
                )
                held_bytes[cursor.unread.partition] = cursor.memory_bytes()
            else:
                break  # the next record may be in this partition, so the others must wait
            if cursor.unread.start < cursor.unread.end:
                heapq.heapreplace(heap, cursor)
            else:
                heapq.heappop(heap)

        rows = await asyncio.to_thread(list, (matches.found(at) for matches, at in taken))
        if leftovers is not None:
            for cursor in heap:
                leftovers.keep(scan_key, cursor)
        return rows, [each for each in unread if each.start < each.end]

    async def _still_stored(self, cursors: list[_Cursor]) -> dict[int, _Cursor]:
        """Return those leftovers by partition whose records were not deleted. Raises Error."""
        if not cursors:
            return {}
        topic_id = await self.reader.current_topic_id()
        by_name = {
            TopicPartition(self._query.topic, cursor.unread.partition): cursor
            for cursor in cursors
            if cursor.topic_id == topic_id
        }
        starts = await self._brokers.list_offsets(dict.fromkeys(by_name, OffsetSpec.EARLIEST))
        return {
            tp.partition: cursor
            for tp, cursor in by_name.items()
            if starts[tp].offset <= cursor.window.start
        }

    async def everything(self, unread: list[Unread]) -> AsyncGenerator[Matches]:
        """Yield all matches in groups, partition by partition, and update `unread`.

        A group can be empty. Raises Error.
        """
        for start in range(0, len(unread), PARTITIONS_PER_STEP):
            ranges = unread[start : start + PARTITIONS_PER_STEP]
            await self._begin(ranges)
            async with contextlib.aclosing(self.reader.windows(ranges)) as windows:
                async for window in windows:
                    async for matches in self.matches(window.batches):
                        yield matches

    async def next_matches(self, unread: Unread, max_bytes: int) -> list[Record]:
        """Read about `max_bytes` of batches, and update `unread`. Raises Error."""
        window = await self.reader.next_window(unread, min(max_bytes, 512 << 10))
        table = self.reader.decode(window.batches)
        unread.start = window.batches[0].start if window.batches else window.end
        return (await self._selection.of(table)).table.records()

    async def matches(self, batches: deque[Batch]) -> AsyncGenerator[Matches]:
        """Remove the batches of a window, and yield their matches in groups. Raises Error."""
        while batches:
            table = await asyncio.to_thread(self.reader.decode, batches)
            for group in table.groups():
                yield await self._selection.of(group)

    async def last(self, unread: Unread, count: int) -> AsyncGenerator[list[Record]]:
        """Yield the last matches of a range in groups, the newest first, for a backward query."""
        leftovers = Leftovers()
        while count > 0 and unread.start < unread.end:
            matches, _ = await self.step([unread], leftovers)
            yield [each.record for each in matches[:count]]
            count -= len(matches)

    async def _begin(self, new: list[Unread], *, is_wide: bool = False) -> None:
        """A search by time reads a batch of each partition, so no step searches them all."""
        query = self._query
        page_span = _FIRST_WIDE_SPAN if is_wide else query.limit + 1
        for each in new:
            each.span = _FIRST_SEARCH_SPAN if self._selection.is_selective else page_span
        if query.start_ms is not None and new:
            by_name = {TopicPartition(query.topic, each.partition): each for each in new}
            ends = {tp: unread.end for tp, unread in by_name.items()}
            starts = await find_starts(self._brokers.cluster, ends, query.start_ms, TIMEOUT_MS)
            for tp, unread in by_name.items():
                unread.start = starts[tp]

    async def _window(self, unread: Unread, max_bytes: int) -> Window:
        """Read records at the near end of `unread`, and adapt its span to their density."""
        query, is_selective = self._query, self._selection.is_selective
        if is_selective and not query.is_backward:
            unread.span = unread.end - unread.start  # a search needs all that a fetch returns
        window = await self.reader.window(unread, max_bytes, is_backward=query.is_backward)

        if is_selective:
            may_grow = query.is_backward and 2 * window.used_bytes < max_bytes
        else:
            may_grow = sum(each.end - each.start for each in window.batches) < query.limit
        if may_grow and window.end == window.wanted_end:
            unread.span = 2 * max(window.end - window.start, 1)
        return window
