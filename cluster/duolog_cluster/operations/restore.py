"""Implements `duolog aside restore`: produces set-aside records to their partition again.

When a repair or an unclean election removes records from a log, the broker keeps them in a separate
directory. These are the *set-aside* records. The module `restore_plan` decides which of them the
partition lacks. This module produces those records, so they get new offsets at the end of the
partition. To restore a record of `__consumer_offsets`, it instead commits the offset that the
record contains.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from duolog import Admin, Consumer, Error, OffsetAndMetadata, Producer, TopicPartition
from duolog.arguments import exact_ms
from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.broker.admin_messages import (
    OFFSET_FOR_LEADER_EPOCH,
    EpochEnd,
    EpochQuery,
    OffsetForLeaderEpochRequest,
)
from duolog_protocol.broker.set_aside_messages import SetAsideCopy
from duolog_protocol.errors import (
    NonEmptyGroupError,
    OffsetOutOfRangeError,
    UnknownTopicOrPartitionError,
    broker_error,
)
from kbroker.groups.pure.committed_offsets import is_orphan
from kbroker.groups.pure.offsets_topic_records import (
    OffsetKey,
    OffsetValue,
    decode_record,
    stored_topic_id,
)
from kbroker.metadata.topic_rules.topic_names import CONSUMER_OFFSETS, TRANSACTION_STATE

from .restore_plan import RecordStatus, RestorePlan, RestoreTarget
from .samples import calls_of
from .set_aside import first_epoch, read_copy, uncommitted_batches
from .topic_settings import TopicSettings

_IN_FLIGHT: Final = 1_000
_UNCHECKED: Final = (
    "The records have already been written, and repeating the command won't change them. If other "
    "producers wrote the same keys during the restore, have them write those keys again."
)
_CORRECTIONS: Final = 10
_WHOLE_LOGS: Final = ("unassigned", "stray")
"""Causes of copies whose topic may have been created again, so that their offsets mean nothing."""


class Restore:
    """One copy and its partition."""

    def __init__(
        self,
        admin: Admin,
        broker_id: int,
        copy: SetAsideCopy,
        *,
        new_consumer: Callable[..., Consumer],
        new_producer: Callable[..., Producer],
        timeout: float,
    ) -> None:
        self._admin = admin
        self._calls = calls_of(admin)
        self._source = self._calls, broker_id, copy, timeout
        self._copy = copy
        self._key = TopicPartition(copy.topic, copy.partition)
        self._new_consumer = new_consumer
        self._new_producer = new_producer
        self._timeout = timeout
        self.counts: Counter[RecordStatus] = Counter()
        self.uncommitted_count = 0
        """Number of batches of transactions that are aborted, or not finished in the copy."""
        self.notes: list[str] = []
        """The steps that the restore has left undone, each with its reason."""

    async def run(
        self, wall_ms: int, *, executes: bool, on_missing: Callable[[Record], None] | None = None
    ) -> None:
        """Compare the copy with its partition; with `executes`, also restore. Raises Error.

        Without `executes`, `on_missing` gets each record that would be produced.
        """
        target = await self._target(wall_ms)
        skipped = await uncommitted_batches(*self._source)
        self.uncommitted_count = len(skipped)
        plan = RestorePlan(target, await self._fork_offset())
        async for record in read_copy(*self._source, skipped):
            plan.add(record)
        # A consumer that moves by itself would skip records, or compare them twice.
        async with self._new_consumer(
            isolation_level="read_committed", auto_offset_reset="none"
        ) as consumer:
            consumer.assign([self._key])
            start = await self._first_to_compare(consumer, target, plan)
            end = await self._stable_end(consumer)
            async for record in self._read(consumer, start, end):
                plan.compare(record)
            plan.on_compared(end)
            missing = self._missing(plan, skipped)
            if not executes:
                async for record in missing:
                    if on_missing and self._key.topic != CONSUMER_OFFSETS:
                        on_missing(record)
            elif self._key.topic == CONSUMER_OFFSETS:
                await self._commit(missing)
            elif target.is_compacted:
                await self._put_values(consumer, missing, end)
            else:
                await self._produce(missing, lambda _key, _offset: None)

    async def _fork_offset(self) -> int:
        """Return the offset below which the partition has only records from before the copy.

        A later unclean election can have given lower offsets to newer records.
        """
        if self._copy.cause in _WHOLE_LOGS:
            return 0
        topic, partition = self._key
        query = EpochQuery(topic, partition, -1, await first_epoch(*self._source))
        (described,) = await self._admin.describe_topics([topic])
        leader_id = next(x.leader_id for x in described.partitions if x.partition == partition)
        if leader_id < 0:
            raise Error(f"{topic}-{partition} has no leader: see `duolog cluster health`")
        request = OffsetForLeaderEpochRequest(-1, (query,))
        response = await self._calls.node(
            leader_id, OFFSET_FOR_LEADER_EPOCH, request, self._timeout
        )
        end: EpochEnd = response.partitions[0]
        if end.error_code:
            raise broker_error(
                end.error_code, f"{topic}-{partition} is unavailable: run the command again"
            )
        return min(max(end.end_offset, 0), self._copy.start_offset)

    async def require_partition(self) -> None:
        """Raise Error unless the copy's partition exists, and can be restored."""
        topic, partition = self._key
        if topic == TRANSACTION_STATE:
            raise Error(f"{topic} cannot be restored: restart the transactional producers instead")
        try:
            (found,) = await self._admin.describe_topics([topic])
        except UnknownTopicOrPartitionError:
            found = None
        if found is None or partition >= len(found.partitions):
            raise Error(
                f"partition {topic}-{partition} does not exist: create the topic with its "
                "original settings and partition count (`duolog help topic create`), then run "
                "this command again"
            )

    async def _target(self, wall_ms: int) -> RestoreTarget:
        await self.require_partition()
        topic = self._key.topic
        described = (await self._admin.describe_configs(topic))[topic]
        settings = TopicSettings({name: setting.value for name, setting in described.items()})
        return RestoreTarget(
            is_compacted=settings.is_compacted or topic == CONSUMER_OFFSETS,
            keeps_timestamps=not settings.sets_timestamps,
            tombstones_since_ms=wall_ms - (settings.limit("delete.retention.ms") or 0),
        )

    async def _first_to_compare(
        self, consumer: Consumer, target: RestoreTarget, plan: RestorePlan
    ) -> int:
        key = self._key
        if target.is_compacted or plan.first_timestamp_ms < 0:
            return (await consumer.beginning_offsets([key]))[key]
        found = (await consumer.offsets_for_times({key: exact_ms(plan.first_timestamp_ms)}))[key]
        return 1 << 62 if found is None else found.offset

    async def _stable_end(self, consumer: Consumer) -> int:
        """Return the end of the partition, once the transactions before it have ended."""
        key = self._key
        async with self._new_consumer(isolation_level="read_uncommitted") as other:
            end = (await other.end_offsets([key]))[key]
        try:
            async with asyncio.timeout(self._timeout):
                while (await consumer.end_offsets([key]))[key] < end:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
        except TimeoutError:
            text = (
                f"{key.topic}-{key.partition} has an open transaction: try again once it has ended"
            )
            raise Error(text) from None
        return end

    async def _read(self, consumer: Consumer, start: int, end: int) -> AsyncIterator[Any]:
        if start >= end:
            return
        consumer.seek(self._key, start)
        waited_s = 0.0
        while (position := await consumer.position(self._key)) < end:
            for record in await self._next_records(consumer, position):
                if record.offset < end:
                    yield record
            waited_s = 0 if await consumer.position(self._key) > position else waited_s + 0.5
            if waited_s > self._timeout:
                raise Error(f"offset {position} cannot be read: see `duolog cluster health`")

    async def _next_records(self, consumer: Consumer, position: int) -> list[Any]:
        topic, partition = self._key
        try:
            fetched = await consumer.getmany(self._key, timeout_ms=500)
        except OffsetOutOfRangeError:
            raise Error(
                f"offset {position} of {topic}-{partition} was removed by retention or an unclean "
                "election while it was being read: run this command again"
            ) from None
        return fetched.get(self._key, [])

    async def _missing(self, plan: RestorePlan, skipped: set[int]) -> AsyncIterator[Record]:
        async for record in read_copy(*self._source, skipped):
            if self._key.topic == CONSUMER_OFFSETS and _commit_of(record) is None:
                continue  # the members of groups join again
            status = plan.status(record)
            self.counts[status] += 1
            if status is RecordStatus.MISSING:
                yield record

    async def _produce(
        self, records: AsyncIterator[Record], on_stored: Callable[[bytes | None, int], None]
    ) -> None:
        waiting: list[tuple[bytes | None, Any]] = []

        async def drain() -> None:
            for key, future in waiting:
                on_stored(key, (await future).offset)
            waiting.clear()

        async with self._new_producer() as producer:
            async for each in records:
                future = await producer.send(
                    self._key.topic,
                    each.value,
                    key=each.key,
                    partition=self._key.partition,
                    timestamp_ms=exact_ms(each.timestamp) if each.timestamp >= 0 else None,
                    headers=list(each.headers),
                )
                waiting.append((each.key, future))
                if len(waiting) >= _IN_FLIGHT:
                    await drain()
            await drain()

    async def _put_values(
        self, consumer: Consumer, records: AsyncIterator[Record], end: int
    ) -> None:
        """Produce records, and again each value that another producer has written meanwhile."""
        for _ in range(_CORRECTIONS):
            written: dict[bytes | None, int] = {}
            await self._produce(records, written.__setitem__)
            try:
                start, end = end, await self._stable_end(consumer)
                overtaken = await _overtaken(self._read(consumer, start, end), written)
            except Error as error:
                raise Error(f"{error}\n{_UNCHECKED}") from error
            if not overtaken:
                return
            records = _each_of(list(overtaken.values()))
        raise Error(
            f"{len(overtaken)} keys may have been overwritten with an older value, because other "
            "producers kept writing to them during the restore: have those producers write the "
            "keys again"
        )

    async def _commit(self, records: AsyncIterator[Record]) -> None:
        groups: dict[str, dict[TopicPartition, OffsetAndMetadata]] = {}
        topics = await self._admin.describe_topics(await self._admin.list_topics())
        ids = {each.name: stored_topic_id(each.topic_id) for each in topics}
        async for record in records:
            key, value = _commit_of(record) or (None, None)
            assert key is not None and value is not None, record
            if key.topic in ids and is_orphan(value.topic_id, ids[key.topic]):
                self.counts[RecordStatus.MISSING] -= 1
                self.notes.append(
                    f"offset {value.offset} of group {key.group_id!r} was not restored, because "
                    f"it belongs to an earlier {key.topic}-{key.partition}: see `duolog help "
                    "group reset-offsets`"
                )
                continue
            position = OffsetAndMetadata(value.offset, value.metadata)
            groups.setdefault(key.group_id, {})[TopicPartition(key.topic, key.partition)] = position
        for group_id, offsets in groups.items():
            current = await self._admin.list_consumer_group_offsets(group_id)
            later = {
                key: each
                for key, each in offsets.items()
                if key not in current or current[key].offset < each.offset
            }
            left_count = len(offsets) - len(later)
            self.counts.update(
                {RecordStatus.MISSING: -left_count, RecordStatus.REPLACED: left_count}
            )
            try:
                if later:
                    await self._admin.alter_consumer_group_offsets(group_id, later)
            except (NonEmptyGroupError, UnknownTopicOrPartitionError) as error:
                self.counts[RecordStatus.MISSING] -= len(later)
                self.notes.append(f"the offsets of group {group_id!r} were not restored: {error}")


def _commit_of(record: Record) -> tuple[OffsetKey, OffsetValue] | None:
    try:
        decoded = decode_record(record.key, record.value) if record.key and record.value else None
    except ValueError:
        return None
    if decoded and isinstance(decoded[0], OffsetKey) and isinstance(decoded[1], OffsetValue):
        return decoded[0], decoded[1]
    return None


async def _overtaken(
    records: AsyncIterator[Record], written: dict[bytes | None, int]
) -> dict[bytes | None, Record]:
    """Return the values that the restore has replaced. `written` has its offsets, by key."""
    overtaken: dict[bytes | None, Record] = {}
    async for record in records:
        if record.key not in written:
            continue
        if record.offset < written[record.key]:
            overtaken[record.key] = record
        elif record.offset > written[record.key]:
            overtaken.pop(record.key, None)
    return overtaken


async def _each_of(records: list[Record]) -> AsyncIterator[Record]:
    for each in records:
        yield each
