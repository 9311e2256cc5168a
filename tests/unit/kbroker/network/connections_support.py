"""A broker's connections and apis over real sockets, with a control plane made of one image."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.connection import Push
from duolog_protocol.errors import broker_error
from duolog_runtime.clocks import RealClock
from duolog_runtime.disk.executor import DiskThread
from duolog_runtime.disk.files import RealFiles
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.net.connection import ClientLink, connect
from kbroker.apis.controller_apis import ControllerApis
from kbroker.apis.data_apis import DataApis
from kbroker.apis.topic_apis import TopicApis
from kbroker.controller.topic_creation import TopicCreation
from kbroker.metadata.metadata_image import (
    EMPTY_IMAGE,
    BrokerInfo,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from kbroker.metadata.topic_rules.topic_config import TopicConfig
from kbroker.network.addresses import Addresses
from kbroker.network.api_table import Apis
from kbroker.network.connections import Connections
from kbroker.network.limits import Limits
from kbroker.replication.links import ReplicationLinks
from kbroker.replication.pure.fetch_session import FollowerFetchLimits
from kbroker.replication.pure.purgatory import Purgatory
from kbroker.replication.replica_manager import ReplicaManager
from kbroker.replication.replica_table import ReplicaTable
from kbroker.settings.broker_config import BrokerConfig
from tests.harness import lifecycles
from tests.harness.log_managers import log_manager
from tests.unit.kbroker.replication.replica_support import encode

LONG_MS = 60_000
"""Longer than any test: a fetch that waits so long must be answered or replaced."""


class FakeControl:
    """Makes topics in memory; refuses once `refusing` is set."""

    def __init__(self, replicas: ReplicaManager) -> None:
        self.image: MetadataImage = EMPTY_IMAGE._replace(
            cluster_id="c" * 22,
            controller_id=1,
            brokers={1: BrokerInfo(1, "127.0.0.1", 9092, None, 1)},
        )
        self.replicas = replicas
        self.refusing: Exception | None = None
        self.held: asyncio.Event | None = None
        self.blocks = 0

    async def catch_up(self, names: object) -> None:
        pass

    async def create_topics(
        self, requests: tuple[kb.NewTopicRequest, ...], timeout_ms: int, validate_only: bool
    ) -> tuple[kb.CreateTopicResponse, ...]:
        if self.refusing is not None:
            raise self.refusing
        if self.held is not None:
            await self.held.wait()
        topics = dict(self.image.topics)
        made = []
        for request in requests:
            partition = PartitionImage((1,), 1, 0, (1,), 0, 1, 1)
            configs = {each.name: each.value or "" for each in request.configs}
            topics[request.name] = TopicImage(request.name, "A" * 22, {0: partition}, configs)
            made.append(kb.CreateTopicResponse(request.name, "A" * 22, 0, None, 1, 1))
        self.image = self.image._replace(topics=topics)
        await self.replicas.roles.apply_image(self.image)
        return tuple(made)

    async def delete_topics(
        self, names: tuple[str, ...], timeout_ms: int
    ) -> tuple[kb.DeleteTopicResponse, ...]:
        self.image = self.image._replace(topics={})
        await self.replicas.roles.apply_image(self.image)
        return tuple(kb.DeleteTopicResponse(name, "", 0, None) for name in names)

    async def allocate_producer_ids(self) -> range:
        self.blocks += 1
        return range(self.blocks * 2, self.blocks * 2 + 2)


class ServedBroker:
    """Connections, apis and replicas of one broker, and its clients."""

    def __init__(
        self,
        directory: Path,
        tasks: asyncio.TaskGroup,
        limits: Limits,
        broker_id: int = 1,
        more_handlers: dict[int, Any] | None = None,
    ) -> None:
        loop = asyncio.get_running_loop()
        clock, log = RealClock(), RecordingLogger()
        self.log = log
        self.disk = DiskThread(loop, "disk")
        purgatory = Purgatory(100)

        def defer(callback: Any) -> None:
            loop.call_soon(callback)

        self.logs = log_manager(
            RealFiles(),
            str(directory),
            self.disk,
            defer=defer,
            clock=clock,
            log=log,
            halt=self._halt,
        )
        self.logs.open_directory()
        table = ReplicaTable()
        self.links = ReplicationLinks(
            table,
            self.logs,
            clock=clock,
            log=RecordingLogger(),
            limits=FollowerFetchLimits(wait_max_ms=LONG_MS),
        )
        self.replicas = ReplicaManager(
            self.logs,
            self.disk,
            purgatory,
            TopicConfig(),
            clock=clock,
            log=log,
            table=table,
            replication=self.links,
        )
        self.replicas.roles.identify(broker_id)
        self.replicas.roles.on_lifecycle(lifecycles.serving(1))
        self.control = FakeControl(self.replicas)
        self.purgatory = purgatory

        def arm_timer() -> None:
            deadline = purgatory.deadline_ms()
            if deadline is not None:
                delay = max(deadline - clock.now_ms(), 0) / 1000
                loop.call_later(delay, lambda: purgatory.expire(clock.now_ms()))

        data_apis = DataApis(
            self.replicas,
            self.control,
            purgatory,
            self.disk,
            None,  # no request has a transactional id
            arm_timer=arm_timer,
            clock=clock,
            max_fetch_bytes=1 << 20,
        )
        self.topic_apis = TopicApis(
            self.control,
            Addresses(),
            creation=TopicCreation(self.control, BrokerConfig(data="/")),
            topic_defaults=TopicConfig,
        )
        self.connections = Connections(loop, tasks, limits, log)
        handlers = data_apis.handlers | self.topic_apis.handlers
        handlers |= ControllerApis(self.control, self.control).handlers
        handlers |= more_handlers or {}
        self.connections.serve(
            Apis(
                [handlers],
                version="0",
                max_frame_bytes=limits.max_frame_bytes,
                image=lambda: self.control.image,
            ),
            topic_name=lambda _topic_id: None,
            new_fast_paths=data_apis.new_fast_paths,
        )
        self.clients: list[ClientLink] = []

    def _halt(self, error: Exception) -> None:
        raise AssertionError(error)

    async def listen(self) -> None:
        loop = asyncio.get_running_loop()
        self.server = await loop.create_server(self.connections.new_link, "127.0.0.1", 0)
        self.port: int = self.server.sockets[0].getsockname()[1]

    async def client(self, *, hello: bool = True) -> ClientLink:
        link = await connect(
            "127.0.0.1",
            self.port,
            max_frame_bytes=1 << 24,
            on_push=no_push,
            on_closed=lambda _reason: None,
        )
        self.clients.append(link)
        if hello:
            await ask(link, API_VERSIONS, ApiVersionsRequest("test", "0"))
        return link

    async def close(self) -> None:
        for client in self.clients:
            client.abort()
        self.connections.abort()
        self.server.close()
        await self.server.wait_closed()
        self.logs.syncs.stop()  # a sync that ends with the disk must not start the next one
        self.disk.close()
        self.logs.release()


def no_push(push: Push) -> None:
    raise AssertionError(push)


async def ask(link: ClientLink, api: AnyApi, message: Any) -> Any:
    return (await link.call(api, message, broker_error, 0)).message


@asynccontextmanager
async def broker_world(
    directory: Path, broker_id: int = 1, more_handlers: dict[int, Any] | None = None
) -> AsyncIterator[ServedBroker]:
    limits = Limits(
        max_connections=5,
        max_connections_per_ip=4,
        max_frame_bytes=1 << 20,
        max_in_flight=3,
        max_unsent_bytes=1 << 20,
    )
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        found = ServedBroker(directory, tasks, limits, broker_id, more_handlers)
        await found.listen()
        try:
            yield found
        finally:
            await found.close()


def produce(value: bytes, acks: int = -1, topic: str = "t") -> kb.ProduceRequest:
    partition = kb.ProducePartition(topic, 0, encode(value))
    return kb.ProduceRequest(None, acks, 10_000, (partition,))


def fetch(offset: int, wait_ms: int = 10_000, min_bytes: int = 1) -> kb.FetchRequest:
    partition = kb.FetchPartition("t", 0, -1, offset, -1, -1, 1 << 20)
    return kb.FetchRequest(-1, -1, wait_ms, min_bytes, 1 << 20, 0, 0, -1, "", (partition,))
