"""Reads and searches records in steps of bounded size.

The page keeps the offsets that are still unread, and sends them with each step. The server thus
keeps nothing between steps, and a search is cancelled when the page stops asking.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import json
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from duolog import AuthorizationError, OffsetOutOfRangeError, TopicPartition
from duolog.values import OffsetSpec
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.record_decoding import Record, decode_records
from duolog_protocol.batches.records import CorruptBatchError, iter_headers
from duolog_protocol.broker.broker_messages import FetchPartitionResponse
from duolog_registry.brokers import MAX_BATCH_BYTES, Brokers
from duolog_registry.schemas import Json
from duolog_registry.serde import Decoded, Serde

from .rendering import rendered, text_of

PARTITIONS_PER_STEP: Final = 32
_STEP_BYTES: Final = 2 << 20
_DECODED_BYTES: Final = 8 << 20
_FIRST_SEARCH_SPAN: Final = 1000
_MAX_HEADERS: Final = 100
_NO_SCHEMAS: Final = "Decoding by schema needs READ on the topic _schemas."


@dataclass
class Unread:
    """The offsets of a partition that no step has examined."""

    partition: int
    start: int
    end: int
    span: int
    """Number of offsets that the next step tries to read; 0 until a step has begun here."""


class Query(NamedTuple):
    """The records that a page wants."""

    topic: str
    is_backward: bool
    search: str
    """In the form of `casefold`."""
    style: str
    limit: int
    max_length: int
    start_ms: int | None


class _Window:
    """Consecutive records of a partition, each with the state of its transaction."""

    def __init__(self, start: int, wanted_end: int) -> None:
        self.start = self.end = start
        self.wanted_end = wanted_end
        self.records: list[tuple[Record, str]] = []
        self.problems: list[str] = []

    def extend(self, found: FetchPartitionResponse, *, is_stable: bool) -> None:
        data, size_bytes = bytes(found.records), 0
        coming = sorted(found.aborted_transactions, key=lambda each: -each.first_offset)
        aborted: set[int] = set()
        for at, header in iter_headers(data):
            if self.end >= self.wanted_end or size_bytes > _DECODED_BYTES:
                return
            while coming and coming[-1].first_offset <= header.last_offset:
                aborted.add(coming.pop().producer_id)
            state = ""
            if header.is_transactional:
                outcome = "aborted" if header.producer_id in aborted else "committed"
                state = outcome if is_stable else "unstable"
            try:
                if (marker := decode_marker(data, at, header)) and not marker.is_committed:
                    aborted.discard(header.producer_id)
                batch = decode_records(data, at, start_offset=self.end, max_bytes=MAX_BATCH_BYTES)
            except CorruptBatchError as error:
                self.problems.append(f"Partition {found.partition}: skipped the {error}")
            else:
                batch = [each for each in batch if each.offset < self.wanted_end]
                self.records += [(each, state) for each in batch]
                size_bytes += sum(len(part) + 100 for each in batch for part in _parts(each))
            self.end = min(header.next_offset, self.wanted_end)


class Scan:
    """One step."""

    def __init__(self, brokers: Brokers, serde: Serde, query: Query) -> None:
        self._brokers, self._serde, self._query = brokers, serde, query
        self.problems: list[str] = []

    async def step(self, unread: list[Unread]) -> tuple[list[Json], list[Unread]]:
        """Return matching records, merged by time, and what is left. Raises Error."""
        query, taken = self._query, unread[:PARTITIONS_PER_STEP]
        await self._begin([each for each in taken if not each.span])
        found: list[list[Json]] = []
        for each in taken:
            window = await self._window(each, _STEP_BYTES // len(taken))
            self.problems += window.problems[:1]
            found.append(await self._rows(each.partition, window))
            if query.is_backward:
                each.end = window.start
            else:
                each.start = window.end
        merged = heapq.merge(*found, key=lambda row: row["time"], reverse=query.is_backward)
        rows = list(islice(merged, query.limit))
        for each, own in zip(taken, found, strict=True):
            count = sum(row["partition"] == each.partition for row in rows)
            if count < len(own) and query.is_backward:
                each.end = own[count]["offset"] + 1
            elif count < len(own):
                each.start = own[count]["offset"]
        return rows, [each for each in unread[len(taken) :] + taken if each.start < each.end]

    async def _begin(self, new: list[Unread]) -> None:
        """A search by time reads a batch of each partition, so no step searches them all."""
        query = self._query
        for each in new:
            each.span = _FIRST_SEARCH_SPAN if query.search else query.limit + 1
        if query.start_ms is not None:
            by_name = {TopicPartition(query.topic, each.partition): each for each in new}
            found = await self._brokers.list_offsets(dict.fromkeys(by_name, query.start_ms))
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
                if self._query.search or len(window.records) < self._query.limit:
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
        if window.end == window.start:  # compaction has removed the rest
            window.end = window.wanted_end

    async def _rows(self, partition: int, window: _Window) -> list[Json]:
        """Return up to one record more than the limit: the first unused one marks the position."""
        query = self._query
        records = window.records[:: -1 if query.is_backward else 1]
        records = records if query.search else records[: query.limit + 1]
        decoded: dict[bytes, Decoded] = {}
        if query.style == "auto" and _NO_SCHEMAS not in self.problems:
            try:
                decoded = await self._serde.decode(
                    [x for r, _ in records for x in (r.key, r.value)]
                )
            except AuthorizationError:
                self.problems.append(_NO_SCHEMAS)

        def contains(data: bytes) -> bool:
            text = (data in decoded and decoded[data].text) or text_of(data, query.style)[1]
            if "\\u" in text:
                with contextlib.suppress(ValueError, RecursionError):
                    text += json.dumps(json.loads(text), ensure_ascii=False)
            return query.search in text.casefold()

        def row(record: Record, state: str) -> Json:
            key, value = (
                rendered(each, query.style, query.max_length, decoded.get(each or b""))
                for each in (record.key, record.value)
            )
            length = query.max_length // 10
            return {
                "partition": partition,
                "offset": record.offset,
                "time": record.timestamp,
                "transaction": state,
                "key": key,
                "value": value,
                "headerCount": len(record.headers),
                "headers": [
                    (name[:length], rendered(data, "auto", length))
                    for name, data in record.headers[:_MAX_HEADERS]
                ],
            }

        rows = (row(r, s) for r, s in records if not query.search or any(map(contains, _parts(r))))
        return await asyncio.to_thread(list, islice(rows, query.limit + 1))


def _parts(record: Record) -> list[bytes]:
    found = [record.value or b"", record.key or b""]
    for name, value in record.headers:
        found += [name.encode(errors="replace"), value or b""]
    return found
