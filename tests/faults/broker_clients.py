"""Clients that use a broker while it is killed, and record what they see for `broker_history`.

The same code drives duolog's producer and aiokafka's, whose methods have the same names. Groups
consist of aiokafka's consumers. All clients work in one event loop, so the order in which they
record requests and responses is the real one.
"""

import asyncio
import contextlib
import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from aiokafka import AIOKafkaConsumer
from aiokafka.errors import KafkaError
from aiokafka.structs import TopicPartition as KafkaPartition

from duolog import Admin, Consumer, NewTopic, TopicPartition
from duolog_protocol.errors import (
    Error,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from tests.checkers.broker_history import Commit, Sent, Stored, TableRead, TopicSeen, Write
from tests.harness.waits import wait

BATCH: Final = 20
KEYS: Final = 30
DELETION_SHARE: Final = 0.3
SESSION_MS: Final = 6_000
STOP_SECONDS: Final = 5.0


async def stop_client(client: Any) -> None:
    """Stop a client. Without a broker, a producer would wait for its acknowledgements."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(STOP_SECONDS):
            await client.stop()


# ---- producers ---------------------------------------------------------------------------------


@dataclass
class RecordWriter:
    """Sends numbered records to all partitions of a topic."""

    name: str
    producer: Any
    topic: str
    partitions: int
    number: int = 0
    sent: dict[int, list[Sent]] = field(default_factory=lambda: defaultdict(list))
    """Partition -> records of this round."""
    errors: list[BaseException] = field(default_factory=list)

    async def write(self, stop: asyncio.Event) -> None:
        """Send records until `stop` is set, then wait for all acknowledgements."""
        pending: set[asyncio.Future[Any]] = set()
        while not stop.is_set():
            for _ in range(BATCH):
                self.number += 1
                value = b"%s %d" % (self.name.encode(), self.number)
                partition = self.number % self.partitions
                future = await self.producer.send(self.topic, value=value, partition=partition)
                pending.add(future)
                future.add_done_callback(self._on_done(partition, self.number))
            await self._pace(future)
            pending = {each for each in pending if not each.done()}
        if pending:
            await asyncio.wait(pending)

    async def _pace(self, last: asyncio.Future[Any]) -> None:
        """Wait before the next records; `last` is the result of the last one."""
        await asyncio.wait({last})

    def _on_done(self, partition: int, number: int) -> Callable[[asyncio.Future[Any]], None]:
        def on_done(future: asyncio.Future[Any]) -> None:
            error = future.exception()
            offset = None if error is not None else future.result().offset
            self.sent[partition].append(Sent(self.name, number, offset))
            if error is not None:
                self.errors.append(error)

        return on_done


class Table:
    """The writes of a compacted topic with one partition."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.writes: dict[str, list[Write]] = defaultdict(list)
        self.floors: dict[str, int] = {}
        """The last acknowledged number of each key."""

    def forget_old_writes(self) -> None:
        """Forget the writes that an acknowledged one has replaced."""
        for key, writes in self.writes.items():
            floor = self.floors.get(key, -1)
            self.writes[key] = [each for each in writes if each.number >= floor]


@dataclass
class TableWriter:
    """Writes and deletes some keys of a table. No other writer uses these keys."""

    name: str
    producer: Any
    table: Table
    rng: random.Random
    errors: list[BaseException] = field(default_factory=list)

    async def write(self, stop: asyncio.Event) -> None:
        """Change keys until `stop` is set, then wait for all acknowledgements."""
        while not stop.is_set():
            pending = [await self._change() for _ in range(BATCH)]
            await asyncio.wait(pending)

    async def _change(self) -> asyncio.Future[Any]:
        table = self.table
        key = f"{self.name}-{self.rng.randrange(KEYS)}"
        writes = table.writes[key]
        write = Write(writes[-1].number + 1 if writes else 0, self.rng.random() < DELETION_SHARE)
        writes.append(write)
        value = None if write.is_deletion else b"%d" % write.number + b" " * 50

        def on_done(future: asyncio.Future[Any]) -> None:
            error = future.exception()
            if error is None:
                table.floors[key] = max(table.floors.get(key, -1), write.number)
            else:
                self.errors.append(error)

        future: asyncio.Future[Any] = await self.producer.send(
            table.topic, value=value, key=key.encode(), partition=0
        )
        future.add_done_callback(on_done)
        return future


# ---- readers -----------------------------------------------------------------------------------


async def read_to_end(consumer: Consumer, partition: TopicPartition, start: int) -> list[Any]:
    """Read until the end of the log stays the same: compaction may move records behind it."""
    consumer.assign([partition])
    consumer.seek(partition, start)
    records: list[Any] = []
    end = -1
    while end != (end := (await consumer.end_offsets([partition]))[partition]):
        while await consumer.position(partition) < end:
            for found in (await consumer.getmany(timeout_ms=100)).values():
                records += found
    return records


def stored_record(record: Any) -> Stored:
    """Decode a record of a `RecordWriter`."""
    producer, number = record.value.decode().split()
    return Stored(record.offset, producer, int(number))


async def read_log(
    consumer: Consumer, topic: str, partition: int, start: int
) -> tuple[int, list[Stored]]:
    """Return the end of a partition and its records from `start` on."""
    records = await read_to_end(consumer, TopicPartition(topic, partition), start)
    stored = [stored_record(each) for each in records]
    return await consumer.position(TopicPartition(topic, partition)), stored


async def read_table(consumer: Consumer, table: Table) -> TableRead:
    """Read a table from its start, as a program does that restores its state."""
    floors = dict(table.floors)
    partition = TopicPartition(table.topic, 0)
    start = (await consumer.beginning_offsets([partition]))[partition]
    records = [
        (each.offset, each.key.decode(), None if each.value is None else int(each.value))
        for each in await read_to_end(consumer, partition, start)
    ]
    writes = {key: tuple(each) for key, each in table.writes.items()}
    return TableRead(table.topic, writes, floors, records)


# ---- groups ------------------------------------------------------------------------------------


async def _stop(consumer: AIOKafkaConsumer) -> None:
    """Stop a consumer. With a fetch in progress, aiokafka raises the cancellation of that fetch."""
    task = asyncio.current_task()
    assert task is not None
    requests = task.cancelling()
    try:
        await consumer.stop()
    except asyncio.CancelledError:
        if task.cancelling() > requests:
            raise
        await consumer._client.close()


class Group:
    """A consumer group whose members come and go, and commit after each poll."""

    def __init__(self, name: str, topic: str, partitions: int, address: str) -> None:
        self.name = name
        self.topic = topic
        self.partitions = partitions
        self._address = address
        self.commits: list[Commit] = []
        self.delivered: dict[int, set[int]] = defaultdict(set)
        self.floors: dict[int, int] = defaultdict(int)
        """The highest offset of each partition that was committed or looked up."""

    async def consume(self, rng: random.Random, seconds: tuple[float, float]) -> None:
        """Be a member until cancelled. Leave after a random time, and join again."""
        loop = asyncio.get_running_loop()
        while True:
            consumer = AIOKafkaConsumer(
                self.topic,
                bootstrap_servers=self._address,
                group_id=self.name,
                enable_auto_commit=False,
                auto_offset_reset="earliest",
                session_timeout_ms=SESSION_MS,
                heartbeat_interval_ms=100,
                retry_backoff_ms=20,
                fetch_max_wait_ms=50,
            )
            try:
                await consumer.start()
                end = loop.time() + rng.uniform(*seconds)
                while loop.time() < end:
                    await self._poll(consumer)
            except KafkaError:
                await wait(0.05)  # the broker is down
            finally:
                await _stop(consumer)

    async def _poll(self, consumer: AIOKafkaConsumer) -> None:
        found = await consumer.getmany(timeout_ms=100, max_records=200)
        for partition, records in found.items():
            number = partition.partition
            self.delivered[number].update([record.offset for record in records])
            floor, offset = self.floors[number], records[-1].offset + 1
            try:
                await consumer.commit({KafkaPartition(self.topic, number): offset})
            except KafkaError:
                continue  # it may have been stored; a member of the next generation goes on
            self._note(number, offset, floor)

    def _note(self, partition: int, offset: int, floor: int) -> None:
        self.commits.append(Commit(self.name, f"{self.topic}-{partition}", offset, floor))
        self.floors[partition] = max(self.floors[partition], offset)

    async def look_up(self, admin: Admin) -> dict[int, int]:
        """Return and record the committed offsets."""
        floors = dict(self.floors)
        found = await admin.list_consumer_group_offsets(self.name)
        offsets = {number: 0 for number in range(self.partitions)}
        for partition, committed in found.items():
            offsets[partition.partition] = committed.offset
        for number, offset in offsets.items():
            self._note(number, offset, floors.get(number, 0))
        return offsets


# ---- topics ------------------------------------------------------------------------------------


class TopicOwner:
    """Creates and deletes a topic again and again. Nobody else uses its name."""

    def __init__(self, name: str, admin: Admin, producer: Any, rng: random.Random) -> None:
        self.name = name
        self.exists = False
        self.records = 0
        self._admin = admin
        self._producer = producer
        self._rng = rng

    async def work(self, stop: asyncio.Event, *, ends_with_topic: bool) -> None:
        """Create, fill and delete the topic until `stop` is set and the topic is as required."""
        while not stop.is_set() or self.exists != ends_with_topic:
            if self.exists:
                await self._repeat(
                    partial(self._admin.delete_topics, [self.name]), UnknownTopicOrPartitionError
                )
                self.exists = False
            else:
                topics = [NewTopic(self.name, self._rng.randint(1, 4))]
                await self._repeat(
                    partial(self._admin.create_topics, topics), TopicAlreadyExistsError
                )
                self.exists, self.records = True, 0
                for _ in range(self._rng.randrange(3)):
                    await self._producer.send_and_wait(self.name, b"x", partition=0)
                    self.records += 1

    async def _repeat(self, request: Callable[[], Any], done: type[Error]) -> None:
        """Repeat a request until its result is certain. `done`: an earlier attempt succeeded."""
        while True:
            try:
                await request()
            except done:
                return
            except Error as error:
                if not error.retriable:
                    raise
                await wait(0.02)
            else:
                return

    async def look(self, consumer: Consumer) -> TopicSeen:
        """Return what there is of the topic."""
        exists = self.name in await self._admin.list_topics()
        records = 0
        if exists and self.exists:
            partition = TopicPartition(self.name, 0)
            records = (await consumer.end_offsets([partition]))[partition]
        return TopicSeen(self.name, self.exists, exists, self.records * self.exists, records)
