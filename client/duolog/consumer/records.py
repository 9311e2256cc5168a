"""How a `Consumer` returns records: in batches, one at a time, or as an iterator."""

from __future__ import annotations

import asyncio
from typing import Final, Self

from duolog_protocol.errors import (
    ConnectionClosedError,
    RequestTimeoutError,
    TopicAuthorizationFailedError,
)
from duolog_protocol.types import TopicPartition

from ..core.fetch_positions import Decoder, PartitionPosition
from ..values import ConsumerRecord
from .positions import ConsumerPositions

NO_LIMIT: Final = 1 << 62
MAX_RECORDS_WITHOUT_YIELD: Final = 2000
"""Maximum number of records returned without a turn of the event loop, which the fetcher needs."""


class ConsumerRecords(ConsumerPositions):
    """The methods of a consumer that return records. `Consumer` sets the attributes."""

    _decoder: Decoder
    _max_poll_records: int
    _turn: int
    """Number of the partition from which the next call returns records first."""
    _without_yield: int
    _denied_topics: list[str]
    """Subscribed topics that the last metadata has refused, until a call reports them."""

    async def getmany(
        self,
        *partitions: TopicPartition,
        timeout_ms: int = 0,
        max_records: int | None = None,
    ) -> dict[TopicPartition, list[ConsumerRecord]]:
        """Return the next records of these partitions, or of all assigned partitions, by partition.

        Waits up to `timeout_ms` for the first record; returns an empty dict if there is none.
        Returns at most `max_records` records in total (default: `max_poll_records`).

        Raises errors that a retry cannot solve, such as RecordDecodeError, after all records before
        the error were returned. A KeyboardInterrupt inside a deserializer is raised at once;
        records that this call had already collected are then skipped, unless the program seeks
        back.
        """
        limit = min(max_records or NO_LIMIT, self._max_poll_records)
        await self._yield_if_due()
        found = self._take(partitions, limit)
        if found or timeout_ms <= 0:
            if not found:
                # the fetcher needs a turn of the event loop, even if the caller only polls
                await asyncio.sleep(0)
            return found
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                while not found:
                    await self._wait()
                    found = self._take(partitions, limit)
        except TimeoutError:
            return {}
        return found

    async def getone(
        self, *partitions: TopicPartition, timeout: float | None = None
    ) -> ConsumerRecord:
        """Return the next record of these partitions, or of all assigned partitions.

        Waits until there is a record. Raises RequestTimeoutError after `timeout` seconds (default:
        no limit), and the errors of `getmany`.
        """
        await self._yield_if_due()
        for records in self._take(partitions, 1).values():
            return records[0]
        try:
            async with asyncio.timeout(timeout):
                while True:
                    await self._wait()
                    for records in self._take(partitions, 1).values():
                        return records[0]
        except TimeoutError as cause:
            raise RequestTimeoutError(f"no record within {timeout} s") from cause

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ConsumerRecord:
        """Return the next record; the iteration ends when the consumer is stopped."""
        if self._stopped:
            raise StopAsyncIteration
        try:
            return await self.getone()
        except ConnectionClosedError:
            if self._stopped:
                raise StopAsyncIteration from None
            raise

    def _take(
        self, partitions: tuple[TopicPartition, ...], limit: int
    ) -> dict[TopicPartition, list[ConsumerRecord]]:
        self._check()
        if self._member is not None:
            self._member.on_poll()
        candidates: list[PartitionPosition] = (
            [self._state(each) for each in partitions]
            if partitions
            else list(self._assigned.values())
        )
        found: dict[TopicPartition, list[ConsumerRecord]] = {}
        count = len(candidates)
        failed: PartitionPosition | None = None
        for step in range(count):
            state = candidates[(self._turn + step) % count]
            if state.is_paused or state.is_held:
                continue
            if state.has_records and state.position is not None:
                try:
                    records = state.take(limit, self._decoder)
                except Exception:
                    self._fetcher.wake()
                    if found:
                        break  # return these records first; the next call raises the error again
                    raise
                if records:
                    found[state.topic_partition] = records
                    start = state.uncommitted_start
                    if start is None or records[0].offset < start:
                        state.uncommitted_start = records[0].offset
                    limit -= len(records)
                    self._without_yield += len(records)
                    if limit == 0:
                        if state.has_records:
                            self._turn += step  # the next call starts with this partition
                        else:
                            self._turn += step + 1
                        break
                else:  # only markers and aborted records, whose memory is free now
                    self._fetcher.wake()
            elif state.error is not None:
                failed = failed or state
        if found:
            self._fetcher.wake()
        elif failed is not None:
            assert failed.error is not None
            error = failed.error
            if not failed.has_records and failed.position is not None:
                failed.error = None  # raise it once; the next read tries again
                self._fetcher.wake()
            raise error
        elif self._denied_topics:
            denied, self._denied_topics = self._denied_topics, []
            self._cluster.request_refresh()
            raise TopicAuthorizationFailedError(f"cannot read {', '.join(denied)}")
        return found

    async def _yield_if_due(self) -> None:
        if self._without_yield >= MAX_RECORDS_WITHOUT_YIELD:
            self._without_yield = 0
            await asyncio.sleep(0)
