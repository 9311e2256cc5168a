"""Run a whole cluster inside the current process, for tests.

The cluster runs the daemons' own code over real loopback sockets. It starts in tens of
milliseconds. A server can be killed, which leaves its files as they are, and started again on the
same port and directory.

All servers run on the caller's event loop, or with `threads=True` each on a separate thread. Then
they also serve programs that block, and can be paused. `blocking.BlockingCluster` is this class for
tests without asyncio.

This module owns the lifetime and the directories of its servers, and none of their behaviour.
"""

from __future__ import annotations

import asyncio
import random
import shutil
import tempfile
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from duolog import Admin, NewTopic, TopicPartition, ZkClient
from duolog_protocol.errors import ConfigError, Error, SessionExpiredError
from duolog_runtime.clocks import Clock, RealClock
from duolog_runtime.disk import DiskExecutor, DiskThread, DiskThreads
from duolog_runtime.files import Files, RealFiles
from duolog_runtime.logs import Logger, RecordingLogger
from duolog_runtime.version import VERSION
from kbroker.config import BrokerConfig
from kbroker.controller.leader_election import steady_members
from kbroker.controller.metadata_image import MetadataImage, PartitionImage
from kbroker.server.broker import Broker
from zkserver.config import ServerConfig
from zkserver.core.config import CoreConfig

from ..launch.zk_members import client_port, keep_members, members_in, new_members
from .arguments import checked_settings, checked_topics
from .inprocess_zk import ZkMember, new_zk_node
from .registry_thread import RegistryThread
from .request_faults import RequestFault, RequestFaults
from .server_thread import ServerThread
from .temporary_files import LoopDisk, TemporaryFiles

if TYPE_CHECKING:
    from ..security.cluster_access import ClusterAccess

T = TypeVar("T")

SERVE_SECONDS: Final = 30.0
_POLL_SECONDS: Final = 0.002
"""Interval between two checks of a server that is not ready yet."""


class Member:
    """One server of the cluster."""

    def __init__(self, name: str, log: RecordingLogger) -> None:
        self.name = name
        self.log = log
        """Log events of this server; they survive restarts."""
        self.port = 0
        self.stop = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self.server: Any = None
        """The daemon's own object: a kbroker `Broker`, or a `ZkMember` around a `ZkServer`."""
        self.thread: ServerThread | None = None
        """The thread on which the server runs; None means the caller's event loop."""

    @property
    def address(self) -> str:
        """HOST:PORT for clients."""
        return f"127.0.0.1:{self.port}"

    @property
    def broker_id(self) -> int:
        """Id of a broker that was started, as clients see it."""
        return int(self.server.control.broker_id)

    @property
    def is_paused(self) -> bool:
        """Whether the server is suspended by `Cluster.pause`."""
        return self.thread is not None and self.thread.is_paused

    @property
    def is_running(self) -> bool:
        """Whether the server's task is running."""
        return self.task is not None and not self.task.done()


class Cluster:
    """Run `zk` zkservers and `brokers` brokers: `async with Cluster() as cluster:`.

    With more than one zkserver, they form an ensemble. `data` is a directory to keep; without it,
    the data is temporary and never synced to the disk. `topics` maps names to numbers of
    partitions; these topics exist when the cluster has started. `broker_settings` and `zk_settings`
    are fields of the daemons' configurations. `threads`: see the module.

    With three or more brokers, `topics` have three replicas, unless `broker_settings` has a
    `default_replication_factor`.

    `security` is the protocol of the brokers: "SASL_SSL", "SASL_PLAINTEXT", or "SSL" with client
    certificates. `users` maps names to passwords, or lists names; the super user "admin" always
    exists. `acls` has tuples with the fields of `AclBinding`; with None, each user may do
    everything. `client_settings` logs in with `sasl_mechanism`. The zkservers stay open.
    """

    def __init__(
        self,
        *,
        brokers: int = 1,
        zk: int = 1,
        data: str | None = None,
        seed: int = 0,
        files: Files | None = None,
        clock: Clock | None = None,
        broker_settings: dict[str, Any] | None = None,
        zk_settings: dict[str, Any] | None = None,
        topics: dict[str, int] | None = None,
        threads: bool = False,
        security: str = "PLAINTEXT",
        users: Mapping[str, str] | Iterable[str] = (),
        acls: Iterable[Sequence[str]] | None = None,
        sasl_mechanism: str = "SCRAM-SHA-512",
    ) -> None:
        self.access: ClusterAccess | None = None
        """Certificates and tokens of a secured cluster."""
        if security != "PLAINTEXT" or users or acls is not None:
            from ..security import cluster_access

            self.access = cluster_access.ClusterAccess(security, sasl_mechanism, users, acls)
        self._directory = data
        self._own_directory = data is None
        self._files = files or (TemporaryFiles() if data is None else RealFiles())
        self._clock = clock or RealClock()
        self._rng = random.Random(seed)
        self._broker_settings = checked_settings("kbroker", broker_settings or {}, BrokerConfig)
        self._zk_settings = checked_settings(
            "zkserver", zk_settings or {}, ServerConfig, CoreConfig
        )
        self._topics = checked_topics(topics or {})
        self._has_threads = threads
        self._request_faults = RequestFaults()
        self._registry: RegistryThread | None = None
        self.zk_servers = [Member(f"zk-{n + 1}", RecordingLogger()) for n in range(zk)]
        """The zkservers, ordered by server id; ids start at 1."""
        self._zk_members: list[str] = []
        """Ensemble members, in the format of zkserver's setting `servers`; empty if standalone."""
        self.brokers = [Member(f"broker-{n + 1}", RecordingLogger()) for n in range(brokers)]

    @property
    def zk(self) -> Member:
        """The first zkserver, which is the only one outside an ensemble."""
        return self.zk_servers[0]

    @property
    def zk_leader(self) -> Member | None:
        """The leader with the newest epoch, or None. A standalone zkserver counts as a leader."""
        leaders = [each for each in self.zk_servers if _role(each) in ("leader", "standalone")]
        return max(leaders, key=lambda each: each.server.epoch, default=None)

    @property
    def zookeeper(self) -> str:
        """Client addresses of the zkservers, separated by commas."""
        return ",".join(f"127.0.0.1:{each.port}" for each in self.zk_servers)

    @property
    def bootstrap_servers(self) -> str:
        """Addresses of the brokers, separated by commas."""
        return ",".join(f"127.0.0.1:{broker.port}" for broker in self.brokers)

    @property
    def schema_registry_url(self) -> str:
        """URL of a schema registry, which starts at the first use. Needs the extra `registry`."""
        if self._registry is None:
            if not any(each.is_running for each in (*self.brokers, *self.zk_servers)):
                raise Error("the cluster is not running: use it inside its `with` block")
            self._registry = RegistryThread(self.client_settings())
        return self._registry.url

    def client_settings(self, user: str = "admin") -> dict[str, Any]:
        """Return the arguments with which a client of duolog or aiokafka connects as a user."""
        login = self.access.client_settings(user) if self.access else {}
        return {"bootstrap_servers": self.bootstrap_servers, **login}

    def confluent_settings(self, user: str = "admin") -> dict[str, Any]:
        """Return the settings with which a client of confluent-kafka connects as a user."""
        login = self.access.confluent_settings(user) if self.access else {}
        return {"bootstrap.servers": self.bootstrap_servers, **login}

    async def __aenter__(self) -> Self:
        """Start all servers. Return when the zkservers serve and the brokers are registered."""
        if self._directory is None:
            self._directory = tempfile.mkdtemp(prefix="duolog-cluster-")
        try:
            if self.access:
                self.access.create_files(self._directory)
            if self._has_threads:
                for member in (*self.zk_servers, *self.brokers):
                    member.thread = ServerThread(member.name)
            if len(self.zk_servers) > 1:
                self._load_or_create_zk_members(self._directory)
            for each in self.zk_servers:
                await self.start_zk(each)
            await self.until_zk_serves()
            for broker in self.brokers:
                await self.start_broker(broker)
            await self._until_brokers_know_each_other()
            if self.access and self.brokers:
                async with asyncio.timeout(SERVE_SECONDS), Admin(**self.client_settings()) as admin:
                    await self.access.create_users_and_acls(admin, self._serving())
            if self._topics:
                factor = 3 if len(self.brokers) >= 3 else 1
                factor = self._broker_settings.get("default_replication_factor", factor)
                async with Admin(**self.client_settings()) as admin:
                    new = [NewTopic(name, count, factor) for name, count in self._topics.items()]
                    await admin.create_topics(new)
                for name in self._topics:
                    await self.wait_isr(name)
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_exc: object) -> None:
        """Stop all servers, the brokers first."""
        await self.close()

    async def close(self) -> None:
        """Stop all servers and remove the directory if this cluster created it. Idempotent."""
        registry, self._registry = self._registry, None
        if registry is not None:
            await registry.close()
        if self._own_directory and isinstance(self._files, TemporaryFiles):
            # A clean stop would only move leaderships and write files that are deleted next.
            await asyncio.gather(*map(self.kill, self.brokers))
        for member in self.brokers:
            await self.stop(member)
        await asyncio.gather(*map(self.stop, self.zk_servers))
        for member in (*self.zk_servers, *self.brokers):
            if member.thread is not None:
                member.thread.close()
                member.thread = None
        if self._own_directory and self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)

    # ---- one member ----------------------------------------------------------------------------

    async def start_zk(self, server: Member | None = None) -> None:
        """Start or restart a zkserver on its previous port; None means the first one.

        This method returns when the server listens. A member of an ensemble serves clients only
        once the ensemble has a leader: wait for that with `until_zk_serves`.
        """
        server = server or self.zk
        server_id = self.zk_servers.index(server) + 1
        ensemble_settings: dict[str, Any] = {}
        if self._zk_members:
            ensemble_settings = {
                "servers": tuple(self._zk_members),
                "server_id": server_id,
                "ensemble_id": 1,
            }

        async def serve(member: Member, disk: DiskExecutor, listening: Callable[[], None]) -> None:
            node = new_zk_node(
                f"{self._directory}/{member.name}",
                member.port,
                {**ensemble_settings, **self._zk_settings},
                files=self._files,
                disk=disk,
                clock=self._clock,
                rng=random.Random(self._rng.getrandbits(64)),
                log=member.log,
            )
            member.server = node
            await node.serve(member.stop, listening)

        await self._on_its_loop(server, self._start(server, serve))

    async def until_zk_serves(self, *servers: Member) -> None:
        """Wait until the given zkservers serve clients; without arguments, all of them.

        Raises Error if a server has ended, or does not serve within SERVE_SECONDS.
        """
        waiting = list(servers or self.zk_servers)
        try:
            async with asyncio.timeout(SERVE_SECONDS):
                while waiting := [each for each in waiting if _role(each) in ("", "read-only")]:
                    for each in waiting:
                        if not each.is_running:
                            raise Error(f"{each.name} is not running")
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            names = ", ".join(each.name for each in waiting)
            raise Error(f"{names} did not serve within {SERVE_SECONDS} s") from None

    async def until_zk_leader(self, *, other_than: Member | None = None) -> Member:
        """Wait until a zkserver other than `other_than` leads, and return it.

        Raises Error if there is none within SERVE_SECONDS.
        """
        try:
            async with asyncio.timeout(SERVE_SECONDS):
                while True:
                    leader = self.zk_leader
                    if leader is not None and leader is not other_than:
                        return leader
                    await asyncio.sleep(_POLL_SECONDS)
        except TimeoutError:
            raise Error(f"no zkserver became leader within {SERVE_SECONDS} s") from None

    def _load_or_create_zk_members(self, directory: str) -> None:
        """Load the members that the directory already has, or create and store new ones.

        Raises ConfigError if the directory belongs to an ensemble of another size.
        """
        count = len(self.zk_servers)
        members = members_in(directory) or new_members(count)
        if len(members) != count:
            raise ConfigError("zk", count, f"{directory} holds the data of {len(members)} servers")
        keep_members(directory, members)
        self._zk_members = members
        for member, text in zip(self.zk_servers, members, strict=True):
            member.port = client_port(text)

    async def start_broker(self, broker: Member) -> None:
        """Start or restart a broker on its previous port. Return when it is registered."""

        async def serve(member: Member, disk: DiskExecutor, listening: Callable[[], None]) -> None:
            settings = {
                "data": f"{self._directory}/{member.name}",
                "port": member.port,
                "zookeeper": self.zookeeper,
                "zookeeper_session_timeout_ms": 4_000,
                **(self.access.broker_settings(member.port) if self.access else {}),
                **self._broker_settings,
            }
            log: Logger = member.log
            threads = DiskThreads(asyncio.get_running_loop(), member.name)
            has_syncs = not isinstance(self._files, TemporaryFiles)
            if not has_syncs:
                settings.setdefault("log_journal_bytes", 0)
            member.server = Broker(
                BrokerConfig(**settings),
                self._files,
                disk,
                clock=self._clock,
                rng=random.Random(self._rng.getrandbits(64)),
                log=log,
                version=VERSION,
                compaction=threads.new("compaction"),
                new_worker=lambda name: (
                    threads.new(name) if has_syncs or name == "search" else disk
                ),
            )
            try:
                await member.server.serve(member.stop, listening)
            finally:
                threads.close()

        await self._on_its_loop(broker, self._start_and_register(broker, serve))

    async def _start_and_register(self, broker: Member, serve: Callable[..., Any]) -> None:
        await self._start(broker, serve)
        connections = broker.server.connections
        connections.handlers = self._request_faults.wrap(connections.handlers)
        registered = asyncio.ensure_future(broker.server.control.registered.wait())
        assert broker.task is not None
        await asyncio.wait({registered, broker.task}, return_when=asyncio.FIRST_COMPLETED)
        registered.cancel()
        if broker.task.done():
            broker.task.result()

    async def stop(self, member: Member) -> None:
        """Stop a member cleanly. Idempotent."""

        async def stop(task: asyncio.Task[None]) -> None:
            member.stop.set()
            await asyncio.wait({task})

        await self._end(member, stop)

    async def kill(self, member: Member) -> None:
        """End a member as SIGKILL would: without closing sessions, flushing, or a clean mark."""

        async def kill(task: asyncio.Task[None]) -> None:
            task.cancel()
            await asyncio.wait({task})

        await self._end(member, kill)

    def _check_member(self, member: object) -> None:
        if not isinstance(member, Member):
            raise Error(f"{member!r} is not a server: pass an item of `brokers` or `zk_servers`")

    async def _end(
        self, member: Member, end: Callable[[asyncio.Task[None]], Coroutine[Any, Any, None]]
    ) -> None:
        self._check_member(member)
        if member.task is not None:
            ending = asyncio.ensure_future(self._on_its_loop(member, end(member.task)))
            await asyncio.sleep(0)  # hand `end` to the thread before it continues
            self.resume(member)
            await ending
            member.task = None

    async def restart(self, member: Member) -> None:
        """Stop a member cleanly if it runs, and start it again on its port and directory."""
        await self.stop(member)
        if member in self.brokers:
            await self.start_broker(member)
        else:
            await self.start_zk(member)
            await self.until_zk_serves(member)

    # ---- replicas ------------------------------------------------------------------------------

    async def leader(
        self, topic: str, partition: int = 0, *, timeout: float = SERVE_SECONDS
    ) -> Member:
        """Return the broker that leads a partition. Waits for a failover that is in progress.

        Raises Error if the partition does not exist, or has no leader after `timeout` seconds.
        """
        (state,) = await self._until_partitions(topic, partition, timeout, "a leader")
        return self._serving()[state.leader_id]

    async def wait_isr(
        self,
        topic: str,
        partition: int | None = None,
        *,
        size: int | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> None:
        """Wait until exactly `size` replicas are in sync; by default, all replicas.

        Without `partition`, this applies to each partition of the topic. Raises Error if the
        partition does not exist, and after `timeout` seconds.
        """

        def is_reached(state: PartitionImage) -> bool:
            wanted = len(state.replicas) if size is None else size
            return len(self._in_sync(state)) == len(state.isr) == wanted

        goal = f"{'all' if size is None else size} replicas in sync"
        await self._until_partitions(topic, partition, timeout, goal, is_reached)

    async def move_leader(
        self,
        topic: str,
        partition: int = 0,
        *,
        to: Member | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> Member:
        """Make a broker the preferred and the actual leader of a partition, and return it.

        `to` must have a replica; None means any other replica that is in sync. Raises Error if
        there is no such broker, or if a step takes over `timeout` seconds.
        """
        (state,) = await self._until_partitions(topic, partition, timeout, "a leader")
        serving = self._serving()
        running = [each for each in state.replicas if each in serving]
        if to is None:
            others = [each for each in (*self._in_sync(state), *running) if each != state.leader_id]
            if not others:
                raise Error(f"{topic}-{partition} has no other running replica: use more brokers")
            to = serving[others[0]]
        self._check_member(to)
        if to not in [serving[each] for each in running]:
            names = ", ".join(serving[each].name for each in running)
            raise Error(f"{to.name} has no running replica of {topic}-{partition}: use {names}")
        new_id, key = to.broker_id, TopicPartition(topic, partition)
        until = partial(self._until_partitions, topic, partition, timeout)
        replicas = sorted(state.replicas, key=lambda each: each != new_id)
        async with Admin(**self.client_settings() | {"bootstrap_servers": to.address}) as admin:
            await admin.alter_partition_reassignments({key: replicas}, timeout=timeout)
            await until(
                f"{to.name} in sync",
                lambda now: now.replicas[0] == new_id and new_id in self._in_sync(now),
            )
            await admin.elect_leaders([key], timeout=timeout)
        await until(f"{to.name} as leader", lambda now: now.leader_id == new_id)
        return to

    def _serving(self) -> dict[int, Member]:
        """Return the brokers that are neither stopped nor paused, by id."""
        return {
            each.broker_id: each
            for each in self.brokers
            if each.is_running and not each.is_paused and each.server.control is not None
        }

    def images(self) -> list[MetadataImage]:
        """Return the metadata of each broker that is neither stopped nor paused."""
        return [each.server.control.image for each in self._serving().values()]

    def _in_sync(self, state: PartitionImage) -> tuple[int, ...]:
        """Return the ISR without brokers whose failure or restart it does not show yet."""
        registrations = {
            broker_id: own
            for broker_id, each in self._serving().items()
            if (own := each.server.control.image.brokers.get(broker_id)) is not None
        }
        return steady_members(state, registrations)

    async def _until_partitions(
        self,
        topic: str,
        partition: int | None,
        timeout: float,
        goal: str,
        is_reached: Callable[[PartitionImage], bool] = lambda _: True,
    ) -> list[PartitionImage]:
        """Wait until all serving brokers know the same states, with a leader and the goal."""
        loop = asyncio.get_running_loop()
        end = loop.time() + timeout
        name = f"topic {topic!r}" if partition is None else f"partition {topic}-{partition}"
        while True:
            views = [_partitions(image, topic, partition) for image in self.images()]
            if not any(views):
                raise Error(f"no running broker knows {name}: create it, or restart a broker")
            pending = [
                state
                for number, state in max(views, key=len).items()
                if any(view.get(number) != state for view in views)
                or state.leader_id not in self._in_sync(state)
                or not is_reached(state)
            ]
            if not pending:
                return list(views[0].values())
            if loop.time() >= end:
                found = describe_partition(pending[0])
                raise Error(f"{name} does not have {goal} after {timeout:g} s: {found}")
            await asyncio.sleep(_POLL_SECONDS)

    async def _until_brokers_know_each_other(self) -> None:
        async with asyncio.timeout(SERVE_SECONDS):
            while True:
                if all(len(each.brokers) >= len(self.brokers) for each in self.images()):
                    return
                await asyncio.sleep(_POLL_SECONDS)

    # ---- faults --------------------------------------------------------------------------------

    def pause(self, member: Member) -> None:
        """Suspend a member as SIGSTOP does, until `resume`. Idempotent.

        Clients can still connect, but get no replies. Raises Error if the cluster has no threads.
        """
        self._check_member(member)
        if member.thread is None:
            raise Error(f"{member.name} cannot be paused: create the cluster with threads=True")
        member.thread.pause()

    def resume(self, member: Member) -> None:
        """Continue a paused member. Idempotent."""
        self._check_member(member)
        if member.thread is not None:
            member.thread.resume()

    async def expire_session(self, client_id: tuple[int, bytes] | None) -> None:
        """End the ZooKeeper session of a client, as if it had expired.

        `client_id`: session id and password, which kazoo and `ZkClient` have in their attribute
        `client_id`.
        """
        if client_id is None:
            raise Error("the client has no session: connect it first")
        is_closed = False
        while not is_closed:  # the client may take the session back before it is closed here
            second = ZkClient(self.zookeeper, client_id=client_id)
            try:
                await second.start()
            except SessionExpiredError:
                is_closed = True
            finally:
                is_closed = await second.close() or is_closed

    def fail_requests(
        self, api: str, error: str | int, *, topic: str | None = None, count: int = 1
    ) -> RequestFault:
        """Let the brokers refuse the next `count` requests of an API, all or those for one topic.

        `api`: name in Kafka's protocol, such as "Produce". `error`: name or code of Kafka's errors,
        such as "NOT_LEADER_OR_FOLLOWER". The attribute `count` of the result is the number of
        requests refused so far. Raises ConfigError for an unknown API or error.
        """
        return self._request_faults.add(api, error, topic, count)

    # ---- threads -------------------------------------------------------------------------------

    async def _on_its_loop(self, member: Member, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the event loop of the member's server."""
        if member.thread is None:
            return await coroutine
        return await member.thread.run(coroutine)

    async def _start(self, member: Member, serve: Callable[..., Any]) -> None:
        assert not member.is_running, member.name
        member.stop = asyncio.Event()
        listening = asyncio.Event()
        loop = asyncio.get_running_loop()
        is_temporary = isinstance(self._files, TemporaryFiles)
        disk = LoopDisk(loop) if is_temporary else DiskThread(loop, f"disk {member.name}")

        async def run() -> None:
            try:
                await serve(member, disk, listening.set)
            finally:
                disk.close()

        member.task = asyncio.create_task(run(), name=member.name)
        waiting = asyncio.ensure_future(listening.wait())
        await asyncio.wait({member.task, waiting}, return_when=asyncio.FIRST_COMPLETED)
        waiting.cancel()
        if member.task.done():
            member.task.result()
            raise Error(f"{member.name} ended before it was ready")
        member.port = member.server.port


def describe_partition(state: PartitionImage) -> str:
    """Return the leader and the replicas of a partition as text."""
    return f"leader {state.leader_id}, replicas {list(state.replicas)}, in sync {list(state.isr)}"


def _partitions(image: MetadataImage, topic: str, number: int | None) -> dict[int, PartitionImage]:
    """Return one partition of a topic, or with None all of them; empty if it is unknown."""
    found = image.topics[topic].partitions if topic in image.topics else {}
    return {each: state for each, state in found.items() if number in (None, each)}


def _role(member: Member) -> str:
    """Return the role of a zkserver; empty if it is stopped or does not serve clients."""
    server: ZkMember | None = member.server
    return server.role if member.is_running and server is not None else ""
