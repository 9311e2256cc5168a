"""Fetches ranges of offsets as whole batches, and decodes these only when a caller asks for it."""

import asyncio
import math
import sys
import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from typing import Any, Final, NamedTuple

from duolog import Error, OffsetOutOfRangeError, TopicPartition
from duolog.admin.batches import MAX_BATCH_BYTES, TIMEOUT_MS, Brokers
from duolog.values import OffsetSpec
from duolog_protocol.batches.batch_headers import (
    CONTROL_BIT,
    TRANSACTIONAL_BIT,
    BatchHeader,
    CorruptBatchError,
    check_crc,
)
from duolog_protocol.batches.batch_joining import Stretch, joined_batches
from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.record_decoding import Columns, decode_columns
from duolog_protocol.broker.broker_messages import FetchPartitionResponse
from duolog_protocol.checksums import Buffer
from duolog_runtime.daemon.heap import reuse_large_buffers

from .batches import batches_of
from .tables import OBJECT_BYTES, RecordTable

WINDOW_BYTES: Final = 2 << 20
_CONFIRMED_SECONDS: Final = 0.2
"""Time for which a topic's id is trusted. Recreating and refilling a topic takes longer."""
_WINDOWS_AHEAD: Final = 4
"""Number of partitions for which a long read has a fetch in flight."""
_BATCHES_PER_TURN: Final = 500
"""Number of headers after which other tasks get a turn."""
_TABLE_RECORDS: Final = 4000
_TABLE_BYTES: Final = 4 << 20
_CODEC_NAMES: Final = {codec.value: codec.name.lower() for codec in Codec}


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


class Batch(NamedTuple):
    """A batch whose checksum is correct, or several joined ones, and the wanted offsets of it."""

    tp: TopicPartition
    data: Buffer
    position: int
    header: BatchHeader
    start: int
    end: int
    transaction: str
    stored_codec: int = 0

    @property
    def is_whole(self) -> bool:
        """Whether all of its records are wanted."""
        return self.end - self.start > self.header.last_offset_delta

    def columns(self) -> Columns:
        """Decode the wanted records, except for their headers. Raises CorruptBatchError."""
        columns = decode_columns(
            self.data, self.position, self.header, max_bytes=MAX_BATCH_BYTES, skips_headers=True
        )
        if self.is_whole:
            return columns
        start, end = (bisect_left(columns.offsets, each) for each in (self.start, self.end))
        return Columns._make([column[start:end] for column in columns])


class Window:
    """The batches with records in a range of a partition's offsets."""

    def __init__(self, start: int, wanted_end: int, *, joins: bool = False) -> None:
        """`joins` makes small batches much faster, but decompresses them at once."""
        self._joins = joins
        self.start = self.end = start
        self.wanted_end = wanted_end
        self.batches: deque[Batch] = deque()
        self.size_bytes = 0
        """Size of the fetched data, which stays in memory as long as one batch does."""
        self.problems: list[str] = []
        self.is_beyond_end = False

    @property
    def used_bytes(self) -> int:
        """Size of the batches that remain."""
        return sum(batch.header.size_bytes for batch in self.batches)

    async def extend(
        self, fetched: FetchPartitionResponse, lowest: int, *, is_stable: bool
    ) -> None:
        """Add the next batches. The first one can move the start back, as far as `lowest`."""
        tp = TopicPartition(fetched.topic, fetched.partition)
        self.size_bytes += len(fetched.records)
        for count, (stretch, is_aborted) in enumerate(self._stretches(fetched), 1):
            data, at, header = stretch.data, stretch.position, stretch.header
            if stretch.is_joined or not count % _BATCHES_PER_TURN:
                await asyncio.sleep(0)
            if self.end >= self.wanted_end:
                return
            start = header.base_offset
            end = min(start + header.last_offset_delta + 1, self.wanted_end)
            if start < self.end:
                if self.end == self.start:
                    self.start = self.end = max(start, lowest)
                start = self.end
            self.end = end
            try:
                if stretch.is_joined:
                    self.size_bytes += len(data)
                else:
                    check_crc(data, at, header)
            except CorruptBatchError as error:
                self.problems.append(_skipped(tp, error))
                continue

            state = ""
            if header.attributes & (TRANSACTIONAL_BIT | CONTROL_BIT):
                if header.is_control:
                    continue
                outcome = "aborted" if is_aborted else "committed"
                state = outcome if is_stable else "unstable"
            if header.records_count and start < end:
                self.batches.append(
                    Batch(tp, data, at, header, start, end, state, stretch.stored_codec)
                )

    def _stretches(self, fetched: FetchPartitionResponse) -> Iterator[tuple[Stretch, bool]]:
        """Yield the batches, each with whether its transaction was aborted."""
        if self._joins and not fetched.aborted_transactions:
            for stretch in joined_batches(fetched.records, self.wanted_end):
                yield stretch, False
        else:
            for at, header, is_aborted in batches_of(fetched):
                yield Stretch(fetched.records, at, header, False), is_aborted


def _skipped(tp: TopicPartition, error: CorruptBatchError) -> str:
    return f"Partition {tp.partition}: skipped the {error}"


class WindowReader:
    """Reads one topic, and keeps account of what it could not read."""

    def __init__(
        self, brokers: Brokers, topic: str, notes: dict[str, None], *, is_committed_only: bool
    ) -> None:
        """`notes` gets the remarks for the user."""
        self._brokers = brokers
        self._topic = topic
        self._notes = notes
        self._is_committed_only = is_committed_only
        self._damaged: set[tuple[int, int]] = set()
        self.has_skipped = False
        """Whether records of the ranges were left out as damaged, deleted or not yet stable."""
        self.codecs: Counter[str] = Counter()
        """Number of the batches that were read, by the name of their codec."""
        self.topic_id = ""
        """That of the first window. A fetch names no id, so it could reach a recreated topic."""
        self._confirmed_s = -math.inf
        self._confirming = asyncio.Lock()

    async def current_topic_id(self) -> str:
        """Ask for the id that the topic has now; empty if it is deleted. Raises Error."""
        cluster = self._brokers.cluster
        await cluster.until_fetched((self._topic,), timeout_ms=TIMEOUT_MS)
        return cluster.metadata.id_of(self._topic)

    async def _confirm_topic(self) -> None:
        async with self._confirming:  # several windows are read at once
            if time.monotonic() - self._confirmed_s < _CONFIRMED_SECONDS:
                return
            topic_id = await self.current_topic_id()
            self.topic_id = self.topic_id or topic_id
            if topic_id not in ("", self.topic_id):
                raise Error(f"topic {self._topic!r} was deleted and created again during the read")
            self._confirmed_s = time.monotonic()

    def start_over(self) -> None:
        """Begin the account of another reading of the same ranges."""
        self.has_skipped = False
        self.codecs.clear()

    async def windows(self, unread: Sequence[Unread]) -> AsyncGenerator[Window]:
        """Yield all of the ranges, partition by partition, and update `unread`. Raises Error."""
        reuse_large_buffers()
        coming = deque(each for each in unread if each.start < each.end)
        reads: deque[asyncio.Task[Window]] = deque()

        def read_ahead(rest: Unread) -> asyncio.Task[Window]:
            return asyncio.create_task(self.next_window(rest, WINDOW_BYTES))

        try:
            while coming:
                while len(reads) < min(len(coming), _WINDOWS_AHEAD):
                    reads.append(read_ahead(replace(coming[len(reads)])))
                current, window = coming[0], await reads.popleft()
                if window.end < current.end:
                    reads.appendleft(read_ahead(replace(current, start=window.end)))
                else:
                    coming.popleft()
                yield window
                current.start = window.end
        finally:
            for read in reads:
                read.cancel()
            await asyncio.gather(*reads, return_exceptions=True)

    async def next_window(self, unread: Unread, max_bytes: int) -> Window:
        """Read the start of a range, of which no record may be missed without a note."""
        start = unread.start
        unread.span = unread.end - start
        window = await self.window(unread, max_bytes, joins=True)
        if window.is_beyond_end:
            raise Error(
                f"partition {unread.partition} was truncated during the read, and now ends before "
                f"offset {unread.end}"
            )
        if window.start > start:
            self._skip("Some records were deleted before they were read.")
        return window

    async def window(
        self, unread: Unread, max_bytes: int, *, is_backward: bool = False, joins: bool = False
    ) -> Window:
        """Read about `unread.span` offsets at the near end of a range. Raises Error."""
        tp = TopicPartition(self._topic, unread.partition)
        while unread.start < unread.end:
            span = min(unread.span, unread.end - unread.start)
            start = unread.end - span if is_backward else unread.start
            window = Window(start, start + span, joins=joins)
            try:
                await self._fill(window, tp, unread.start, max_bytes)
            except OffsetOutOfRangeError:
                first = (await self._brokers.list_offsets({tp: OffsetSpec.EARLIEST}))[tp].offset
                if first <= start:
                    raise
                unread.start = first  # retention was faster
                continue
            if is_backward and window.end < window.wanted_end:
                unread.span = max(min(window.end - start, span // 2), 1)
                continue
            return window
        return Window(unread.start, unread.start)

    async def _fill(self, window: Window, tp: TopicPartition, lowest: int, max_bytes: int) -> None:
        # Only a read_committed fetch lists aborted transactions, and it ends at the first open one.
        for is_stable in (True, False):
            fetched = await self._brokers.fetch(
                {tp: window.end}, partition_bytes=max_bytes, committed=is_stable
            )
            await window.extend(fetched[tp], lowest, is_stable=is_stable)
            if window.end == window.wanted_end or window.end < fetched[tp].last_stable_offset:
                break
        await self._confirm_topic()
        if window.end == window.start:  # compaction has removed the rest
            window.is_beyond_end = fetched[tp].high_watermark < window.wanted_end
            window.end = window.wanted_end

        for problem in window.problems:
            self._skip(problem)
        if self._is_committed_only:
            self.has_skipped |= any(x.transaction == "unstable" for x in window.batches)
            window.batches = deque(x for x in window.batches if x.transaction in ("", "committed"))
        codecs = Counter(x.stored_codec for x in window.batches if x.transaction != "aborted")
        self.codecs.update({_CODEC_NAMES[x]: n for x, n in codecs.items() if x in _CODEC_NAMES})

    def decode(
        self, batches: deque[Batch], *, is_backward: bool = False, max_bytes: int = sys.maxsize
    ) -> RecordTable:
        """Remove as many batches from the near end as suit one table, and return their records.

        It adds no further batch to a table that needs about `max_bytes` of memory.
        """
        tp, size_bytes = batches[0].tp if batches else TopicPartition("", 0), 0
        columns: list[list[Any]] = [[] for _ in RecordTable._fields[2:]]
        offsets, timestamps, types, keys, values, headers, transactions = columns
        while batches and len(offsets) < _TABLE_RECORDS and size_bytes < _TABLE_BYTES:
            batch = batches.pop() if is_backward else batches.popleft()
            try:
                new = batch.columns()
            except CorruptBatchError as error:
                self._damaged.add((tp.partition, batch.header.base_offset))
                self._skip(_skipped(tp, error))
                continue
            if is_backward:
                new = Columns._make([column[::-1] for column in new])

            offsets += new.offsets
            timestamps += new.timestamps
            types += [batch.header.timestamp_type] * len(new.offsets)
            keys += new.keys
            values += new.values
            headers += new.headers
            transactions += [batch.transaction] * len(new.offsets)
            if batches and batch.header.codec:  # only compression can exceed the size of a fetch
                parts: Iterable[Any] = chain(new.keys, new.values, new.headers)
                size_bytes += sum(map(len, filter(None, parts)))
            if size_bytes + OBJECT_BYTES * len(offsets) >= max_bytes:
                break
        return RecordTable([tp.topic] * len(offsets), [tp.partition] * len(offsets), *columns)

    def tables(self, batches: Iterable[Batch]) -> Iterator[RecordTable]:
        """Yield the records of batches, without those of damaged ones."""
        rest = deque(batches)
        while rest:
            yield self.decode(rest)

    def is_damaged(self, batch: Batch) -> bool:
        """Return whether `decode` has failed for a batch, although its checksum is correct."""
        return (batch.tp.partition, batch.header.base_offset) in self._damaged

    def _skip(self, note: str) -> None:
        self.has_skipped = True
        self._notes[note] = None
