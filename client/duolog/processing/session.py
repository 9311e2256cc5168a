"""One membership of a `Processor` in its group: takes records, handles them, and commits.

The offsets, the output and the changed state of a list of records commit in one transaction. The
group's generation fences a member that has lost its partitions (KIP-447), so any transactional id
will do. After an abort, the state rolls back and the consumer returns the records again. After an
error that leaves the result open, the session ends, and the next one learns it from the changelog.
"""

import asyncio
from bisect import bisect_left
from operator import attrgetter
from typing import Any, Final

from duolog_protocol.types import TopicPartition

from ..consumer.consumer import Consumer
from ..consumer.pure.fetch_positions import PartitionPosition
from ..errors import IllegalOperationError, TransactionAbortedError
from ..reading.range_reader import RangeReader
from .changelog import Changelog
from .handling import Handled, Handling, OutputProducer
from .state import Changes

COMMIT_INTERVAL_MS: Final = 100
"""Time that the handlers of one transaction should take. A key is written only once for each."""
MAX_RECORDS: Final = 20_000
_FIRST_RECORD_COUNT: Final = 500
_POLL_MS: Final = 500
"""Time after which an idle member restores the state of new partitions."""
_OFFSET_OF: Final = attrgetter("offset")

type _Batches = dict[TopicPartition, list[Any]]


class ProcessorSession:
    """Works with clients that its caller starts and stops."""

    def __init__(
        self,
        consumer: Consumer[Any, Any],
        producer: OutputProducer,
        reader: RangeReader,
        changelog: Changelog,
    ) -> None:
        self.consumer = consumer
        self.producer = producer
        self._reader = reader
        self._changelog = changelog
        self._parts = consumer._parts
        self._restored: dict[TopicPartition, PartitionPosition] = {}
        """The assignment for which each partition's state was restored. A rebalance replaces it."""
        self._record_count = _FIRST_RECORD_COUNT
        self._next_ms = 0
        """Time before which no transaction begins, so that few records don't cause many."""

    async def take(self) -> _Batches:
        """Return the next records, when the state of their partitions is restored."""
        clock = self._parts.core.clock
        await asyncio.sleep(max(self._next_ms - clock.now_ms(), 0) / 1000)
        batches = await self.consumer.getmany(timeout_ms=_POLL_MS, max_records=self._record_count)
        self._changelog.check(self._parts.core.cluster.metadata)
        self._changelog.check(self.producer._parts.cluster.metadata)

        assigned = self._parts.assignment.states
        new = {
            tp: position
            for tp, position in assigned.items()
            if position is not self._restored.get(tp) and not position.needs_committed
        }
        if new:
            self._check_assignment()
            self._changelog.keep_only({tp.partition for tp in (*assigned, *batches)})
            await self._changelog.restore(self._reader, {tp.partition for tp in new})
            self._restored |= new
        elif not (assigned or batches or self._parts.source.is_rebalancing):
            self._changelog.keep_only(())
        return batches

    def _check_assignment(self) -> None:
        assigned = self.consumer.assignment()
        for topic in self.consumer.subscription():
            for tp in assigned:
                if TopicPartition(topic, tp.partition) not in assigned:
                    raise IllegalOperationError(
                        f"the group gave this member {tp.topic}-{tp.partition} without {topic}-"
                        f"{tp.partition}: stop all members before you change their topics"
                    )

    async def process(self, batches: _Batches, handling: Handling) -> Exception | None:
        """Handle and commit records. Returns a handler's exception after those before it."""
        clock, stores = self._parts.core.clock, self._changelog.stores
        id_of = self._parts.core.cluster.metadata.id_of
        began_ms = clock.now_ms()
        topic_ids = {tp: self._restored[tp].topic_id or id_of(tp.topic) for tp in batches}

        # The state knows best what it reflects: the group's offsets can expire, or be reset.
        records: list[Any] = []
        for tp, batch in batches.items():
            start = stores[tp.partition].position(topic_ids[tp])
            records += batch[bisect_left(batch, start, key=_OFFSET_OF) :]

        try:
            handled = await handling.handle(records, stores, self.producer)
            self._pace(handled.record_count, began_ms, clock.now_ms())
            positions = self._leave_unhandled(records, handled, topic_ids)
            changes = {number: stores[number].changes(ends) for number, ends in positions.items()}
            await self._commit(handled.output, changes)
        except TransactionAbortedError:
            return None
        finally:
            for tp in batches:
                stores[tp.partition].roll_back()
        return handled.failure

    def _pace(self, handled_count: int, began_ms: int, now_ms: int) -> None:
        is_behind = handled_count == self._record_count or self._has_buffered_records()
        self._next_ms = now_ms if is_behind else began_ms + COMMIT_INTERVAL_MS
        if handled_count:
            fitting_count = handled_count * COMMIT_INTERVAL_MS // max(now_ms - began_ms, 1)
            self._record_count = min(max(fitting_count, 1), MAX_RECORDS)

    def _has_buffered_records(self) -> bool:
        for position in self._parts.assignment.states.values():
            if (position.position or 0) < (position.last_stable_offset or 0):
                return True
        return False

    def _leave_unhandled(
        self, records: list[Any], handled: Handled, topic_ids: dict[TopicPartition, str]
    ) -> dict[int, dict[str, int]]:
        """Let the unhandled records come again. Returns the new positions, by partition number."""
        positions: dict[int, dict[str, int]] = {}
        start = 0
        while start < len(records):
            tp = TopicPartition(records[start].topic, records[start].partition)
            end = bisect_left(records, True, start, key=lambda record: record[:2] != tp)
            handled_end = min(max(handled.record_count, start), end)
            if start < handled_end:
                ends = positions.setdefault(tp.partition, {})
                ends[topic_ids[tp]] = records[handled_end - 1].offset + 1
            if handled_end < end:
                self._restored[tp].go_back(records[handled_end].offset)
            start = end
        self._parts.source.wake()
        return positions

    async def _commit(self, output: list[Any], changes: dict[int, Changes]) -> None:
        producer, topic = self.producer, self._changelog.topic
        last_futures = {}
        async with producer.transaction(self.consumer):
            if output:
                await producer.send_all(output)
            for number, changed in changes.items():
                entries: list[Any] = [
                    (topic, value, key, number, None, ()) for key, value in changed.items()
                ]
                last_futures[number] = await producer.send_all(entries)

        for number, future in last_futures.items():
            store = self._changelog.stores[number]
            end = max(future.result().offset + 1, store.changelog_end)  # a retry may not tell it
            store.on_committed(changes[number], end)
