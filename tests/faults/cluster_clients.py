"""Clients that use a cluster during faults at a limited rate, for `broker_history`."""

import asyncio
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, Final

import confluent_kafka

from duolog import AclBinding, Admin, Consumer, TopicPartition
from duolog.client_config import arguments_of
from duolog.errors import CommitFailedError
from duolog_protocol.errors import Error
from tests.checkers.broker_history import Stored
from tests.harness.waits import wait

from .broker_clients import Group, RecordWriter, stored_record

PAUSE_S: Final = 0.05
REQUEST_MS: Final = 2_000
"""Request timeout of all clients. Many faults are longer, so that they cause retries."""
SESSION_MS: Final = 3_000
REREAD_S: Final = 2.0


async def create_user(settings: dict[str, str], topics: Sequence[str]) -> dict[str, str]:
    """Let an administrator create a user of some topics and groups. Returns its settings."""
    rights = [("WRITE", "TOPIC"), ("READ", "TOPIC"), ("READ", "GROUP")]
    acls = [AclBinding("app", *right, name) for right in rights for name in topics]
    async with asyncio.timeout(60), Admin(**arguments_of(settings)) as admin:
        await admin.set_password("app", "app-secret")
        await admin.create_acls(acls)
        for node_id, *_ in (await admin.describe_cluster()).brokers:
            while len(await admin.describe_acls(broker_id=node_id)) < len(acls):
                await wait(PAUSE_S)
    return settings | {"sasl.username": "app", "sasl.password": "app-secret"}


@asynccontextmanager
async def started_reader(settings: dict[str, str], **arguments: Any) -> AsyncIterator[Consumer]:
    """Run a consumer without a group. Its start may take longer than one request."""
    consumer = Consumer(**arguments_of(settings), request_timeout_ms=REQUEST_MS, **arguments)
    await consumer.start(timeout=60)
    try:
        yield consumer
    finally:
        await consumer.stop()


class ConfluentProducer:
    """The idempotent producer of confluent-kafka, with `send` as in duolog's."""

    def __init__(self, settings: dict[str, str]) -> None:
        self._producer = confluent_kafka.Producer(
            {
                **settings,
                "enable.idempotence": True,
                "batch.size": 16_384,  # a batch must fit into the small segments
                "request.timeout.ms": REQUEST_MS,
                "socket.timeout.ms": REQUEST_MS + 500,
                "reconnect.backoff.max.ms": 500,
                "log_level": 0,
            }
        )

    async def poll(self) -> None:
        """Set the results of records until cancelled."""
        try:
            while True:
                self._producer.poll(0)
                await wait(PAUSE_S)
        finally:
            self._producer.purge()
            self._producer.close()

    async def send(self, topic: str, *, value: bytes, partition: int) -> asyncio.Future[Any]:
        """Return a future for the acknowledgement of a record."""
        future = asyncio.get_running_loop().create_future()

        def on_delivery(error: Any, message: Any) -> None:
            if error is None:
                offset = message.offset()
                future.set_result(SimpleNamespace(offset=-1 if offset is None else offset))
            else:
                future.set_exception(confluent_kafka.KafkaException(error))

        self._producer.produce(topic, value, partition=partition, on_delivery=on_delivery)
        return future


@dataclass
class SteadyWriter(RecordWriter):
    """Sends at a constant rate, so that an offline partition does not stop the others."""

    async def _pace(self, last: asyncio.Future[Any]) -> None:
        await wait(PAUSE_S)

    @property
    def done_count(self) -> int:
        """Number of records with a result."""
        return sum(map(len, self.sent.values()))


class Pauses:
    """Finds the longest time in which a writer gets no acknowledgement for one partition."""

    def __init__(self, writers: Sequence[RecordWriter]) -> None:
        self.longest_s = 0.0
        self._results = [each.sent[number] for each in writers for number in range(each.partitions)]

    async def measure(self) -> None:
        """Update `longest_s` until cancelled."""
        seen = [(len(each), time.monotonic()) for each in self._results]
        while True:
            await wait(PAUSE_S)
            now = time.monotonic()
            for at, (count, since) in enumerate(seen):
                self.longest_s = max(self.longest_s, now - since)
                if len(self._results[at]) > count:
                    seen[at] = len(self._results[at]), now


class NativeGroup(Group):
    """A group of duolog's consumers that also records the contents of the records."""

    def __init__(self, topic: str, partitions: int) -> None:
        super().__init__(topic, topic, partitions, "")
        self.received: dict[int, set[Stored]] = defaultdict(set)

    @property
    def committed_count(self) -> int:
        """Number of records below the committed offsets."""
        return sum(self.floors.values())

    def has_committed_after(self, numbers: dict[str, int]) -> bool:
        """Whether each partition has a committed record of each producer above its own number."""
        found = {
            (partition, each.producer)
            for partition, records in self.received.items()
            for each in records
            if each.number > numbers[each.producer] and each.offset < self.floors[partition]
        }
        return len(found) == self.partitions * len(numbers)

    def new_member(self, settings: dict[str, str]) -> Consumer:
        """Return a consumer that is not started."""
        return Consumer(
            self.topic,
            **arguments_of(settings),
            group_id=self.name,
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            session_timeout_ms=SESSION_MS,
            rebalance_timeout_ms=SESSION_MS,
            heartbeat_interval_ms=300,
            request_timeout_ms=REQUEST_MS,
        )

    async def reread(self, settings: dict[str, str]) -> None:
        """Read the topic from its start again and again, so that leaders meet their damage."""
        partitions = [TopicPartition(self.topic, each) for each in range(self.partitions)]
        async with started_reader(settings) as consumer:
            consumer.assign(partitions)
            while True:
                for each in partitions:
                    consumer.seek(each, 0)
                deadline = time.monotonic() + REREAD_S
                while time.monotonic() < deadline:
                    self._receive(await consumer.getmany(timeout_ms=200))
                    await wait(4 * PAUSE_S)

    def _receive(self, fetched: Mapping[TopicPartition, Sequence[Any]]) -> None:
        for partition, records in fetched.items():
            self.received[partition.partition].update(map(stored_record, records))

    async def read_and_commit(self, member: Consumer) -> None:
        """Commit the positions after each poll, until cancelled."""
        while True:
            self._receive(await member.getmany(timeout_ms=200))
            floors = dict(self.floors)
            # `position` does not wait after a fetch, so no rebalance comes before the commit.
            fetched = [each for each in member.assignment() if member.highwater(each) is not None]
            try:
                offsets = {each: await member.position(each) for each in fetched}
                await member.commit(offsets)
            except Error as error:
                if not (error.retriable or isinstance(error, CommitFailedError)):
                    raise
            else:
                for (_, number), offset in offsets.items():
                    self._note(number, offset, floors.get(number, 0))
            await wait(4 * PAUSE_S)
