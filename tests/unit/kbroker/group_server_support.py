"""What the tests of the group apis share: a log in memory, and the connection of a client."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from duolog_protocol.apis import AnyApi
from duolog_protocol.batches.batch_headers import read_header
from duolog_protocol.batches.records import stamp
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import Clock, RealClock
from duolog_runtime.logs import RecordingLogger
from kbroker.apis.group_apis import GroupApis
from kbroker.groups.group_coordinator import GroupCoordinator
from kbroker.metadata.metadata_image import (
    EMPTY_IMAGE,
    BrokerInfo,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from kbroker.network.addresses import Addresses
from kbroker.network.requests import Address
from kbroker.settings.pure.group_settings import GroupSettings

NODE = (1, "127.0.0.1", 9092)


class MemoryTopic:
    """`__consumer_offsets` in memory. It acknowledges at once unless it is `held`."""

    def __init__(self, partitions_count: int = 50) -> None:
        self.name = "__consumer_offsets"
        self.partitions_count = partitions_count
        self.image = EMPTY_IMAGE
        self.logs: dict[int, list[bytes]] = {}
        self.next_offsets: dict[int, int] = {}
        self.refusal = KafkaErrorCode.NONE
        self.held: list[Callable[[], object]] | None = None
        self.appends_count = 0
        self.topic_ids: dict[str, str | None] = {}
        self.unread_topic_ids: dict[str, str | None] = {}
        self.is_created = True
        self.on_created: Callable[[], None] = lambda: None
        self.read_errors: list[Exception] = []

    def append(
        self, partition: int, batch: bytes, on_acknowledged: Callable[[KafkaErrorCode], None]
    ) -> None:
        self.appends_count += 1
        if self.refusal is KafkaErrorCode.NONE:
            stamped, offset = bytearray(batch), self.next_offsets.get(partition, 0)
            stamp(stamped, offset, 1)
            self.logs.setdefault(partition, []).append(bytes(stamped))
            self.next_offsets[partition] = read_header(stamped).next_offset
        refusal = self.refusal
        if self.held is None:
            asyncio.get_running_loop().call_soon(on_acknowledged, refusal)
        else:
            self.held.append(lambda: on_acknowledged(refusal))

    def release(self) -> None:
        held, self.held = self.held, None
        for acknowledge in held or ():
            acknowledge()

    async def read(self, partition: int, offset: int, max_bytes: int) -> bytes:
        if self.read_errors:
            raise self.read_errors.pop()
        found = b""
        for batch in self.logs.get(partition, []):
            if read_header(batch).next_offset > offset:
                if found and len(found) + len(batch) > max_bytes:
                    break
                found += batch
        return found

    async def ensure_exists(self) -> None:
        await asyncio.sleep(0)
        if not self.is_created:
            self.is_created = True
            self.on_created()

    def id_of(self, topic: str) -> str | None:
        return self.topic_ids.get(topic, "")

    async def refresh_metadata(self) -> None:
        self.topic_ids |= self.unread_topic_ids

    def coordinator_of(self, partition: int) -> tuple[int, str, int] | None:
        return NODE if self.is_created else None


class Context:
    """One request of a client."""

    def __init__(self, client_id: str = "c") -> None:
        self.attachments = {}
        self.commit_wait_ms = 0
        self.peer = "10.0.0.7:51234"
        self.client_id = client_id
        self.local_address = Address("broker.example", 19092)
        self.answers: list[Any] = []
        self.has_answer = asyncio.Event()
        self.forget: Callable[[], None] = lambda: None

    def answer(self, message: Any) -> None:
        self.answers.append(message)
        self.has_answer.set()

    def on_gone(self, forget: Callable[[], None]) -> None:
        self.forget = forget

    def close(self, reason: str) -> None:
        raise AssertionError(reason)

    async def answered(self) -> Any:
        async with asyncio.timeout(10):
            await self.has_answer.wait()
        [message] = self.answers
        return message


class FakeControl:
    """A cluster of one broker with topics `a` and `b` of twelve partitions each."""

    def __init__(self) -> None:
        partition = PartitionImage((1,), 1, 0, (1,), 0, 0, 0)
        self.image: MetadataImage = EMPTY_IMAGE._replace(
            brokers={1: BrokerInfo(*NODE, None, 1)},
            topics={
                name: TopicImage(name, "", dict.fromkeys(range(12), partition), {}) for name in "ab"
            },
        )


class GroupServer:
    """The apis of one broker, called without sockets."""

    def __init__(self, topic: MemoryTopic, clock: Clock, **settings: int) -> None:
        self.topic = topic
        self.log = RecordingLogger()
        self.coordinator = GroupCoordinator(
            topic,
            GroupSettings(group_min_session_timeout_ms=1, **settings),
            clock=clock,
            rng=random.Random(1),
            log=self.log,
        )
        addresses = Addresses()
        addresses.broker_id = 1
        control: Any = FakeControl()
        self.handlers = GroupApis(self.coordinator, control, addresses).handlers
        self._epochs = itertools.count(1, 2)  # another broker leads the epochs in between

    def send(self, api: AnyApi, request: Any) -> Context:
        """Call the handler; the answer comes now or later."""
        context = Context()
        waiting = self.handlers[api.key](context, request)
        if waiting is not None:
            task = asyncio.ensure_future(waiting)
            context.forget = lambda: task.cancel() and None
        return context

    async def ask(self, api: AnyApi, request: Any) -> Any:
        return await self.send(api, request).answered()

    async def gain_all(self) -> None:
        """Lead all partitions, and load them."""
        epoch = next(self._epochs)
        for partition in range(self.topic.partitions_count):
            self.coordinator.on_gained(partition, epoch)
        async with asyncio.timeout(10):
            for partition in range(self.topic.partitions_count):
                await self.coordinator.wait_until_loaded(partition)


@asynccontextmanager
async def serving(
    topic: MemoryTopic | None = None, clock: Clock | None = None, **settings: int
) -> AsyncIterator[GroupServer]:
    """A broker that leads all partitions of the topic."""
    server = GroupServer(topic or MemoryTopic(), clock or RealClock(), **settings)
    task = asyncio.ensure_future(server.coordinator.run())
    try:
        await server.gain_all()
        yield server
    finally:
        server.coordinator.stop()
        task.cancel()
        await asyncio.wait({task})
        if not task.cancelled():
            task.result()
