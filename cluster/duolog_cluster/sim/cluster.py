"""Runs a whole cluster of brokers and zkservers on simulated machines.

The class `SimCluster` runs the real code of the servers. So does the class `Cluster` of the test
fixtures, but that class uses real sockets. `SimCluster` runs in virtual time, and can also inject
faults into machines, disks, and the network.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Any, Final, Self

from duolog import Admin, Consumer, Producer, ShareConsumer, ZkClient
from duolog_protocol.errors import Error
from duolog_runtime.daemon.config import converted
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.version import VERSION
from kbroker.server.broker import Broker
from kbroker.settings.broker_config import BrokerConfig
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

from ..testing.servers.inprocess_zk import ZkMember, new_zk_node
from .disk import DiskFaults
from .process_parts import DiskPace, SimExecutor
from .world import SimMachine, SimWorld

ZK_PORT: Final = 2181
ZK_PEER_PORT: Final = 2888
BROKER_PORT: Final = 9092
SERVE_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.005
_DATA: Final = "/data"


class SimMember:
    """One server: its machine and the process that currently runs there."""

    def __init__(self, machine: SimMachine, port: int) -> None:
        self.machine = machine
        machine.disk.checks_open_files = True
        self.name = machine.name
        self.port = port
        self.log = RecordingLogger()
        """Log events of this server; they survive restarts."""
        self.server: Any = None
        """The daemon's own object since the last start: a `ZkMember` or a kbroker `Broker`."""
        self.task: asyncio.Task[None] | None = None
        self.stopping = asyncio.Event()
        self.pace = DiskPace(mean_work_us=500, mean_notice_us=50)
        """Latency of the machine's disk."""
        self.settings: dict[str, Any] = {}
        """Settings of this server alone, such as `broker_id`; they apply to its next start."""

    @property
    def is_running(self) -> bool:
        """Whether the server has a process; it may be paused."""
        return self.machine.process is not None

    @property
    def address(self) -> str:
        """Client address of the server."""
        return f"{self.machine.ip}:{self.port}"


class SimCluster:
    """A cluster inside a story: `async with SimCluster(world, zk=3, brokers=1) as cluster:`.

    `zk` is the number of voting zkservers, `observers` that of non-voting ones. `zk_settings` and
    `broker_settings` are fields of the daemons' configurations.
    """

    def __init__(
        self,
        world: SimWorld,
        *,
        zk: int = 3,
        observers: int = 0,
        brokers: int = 0,
        zk_settings: dict[str, Any] | None = None,
        broker_settings: dict[str, Any] | None = None,
    ) -> None:
        self.world = world
        self.zk_servers = [
            SimMember(world.machine(f"zk-{n + 1}"), ZK_PORT) for n in range(zk + observers)
        ]
        """The zkservers by ascending server id, from 1; observers have the highest ids."""
        self._voter_count = zk
        self.brokers = [
            SimMember(world.machine(f"broker-{n + 1}"), BROKER_PORT) for n in range(brokers)
        ]
        self.zk_settings = converted((ServerConfig, CoreConfig), zk_settings or {}, "zk_settings")
        """Settings of zkservers; a change applies to the next start of a server."""
        self.broker_settings = converted((BrokerConfig,), broker_settings or {}, "broker_settings")
        """Settings of brokers; a change applies to the next start of a broker."""
        self.wire_protocol = "auto"
        """Protocol of new producers, consumers and admins: "auto" or "kafka"."""
        self.loads_late = False
        """Whether brokers create their coordinators after their start, as daemons do."""

    async def __aenter__(self) -> Self:
        """Start all servers. Return when the zkservers serve and the brokers are registered."""
        for each in self.zk_servers:
            self.start(each)
        await self.until_zk_serves()
        for each in self.brokers:
            self.start(each)
        await self.until_registered()
        return self

    async def __aexit__(self, *_: object) -> None:
        """Kill all servers. A story that tests a clean shutdown calls `stop` before."""
        for each in (*self.brokers, *self.zk_servers):
            self.kill(each)

    # ---- addresses and clients ------------------------------------------------------------------

    @property
    def zookeeper(self) -> str:
        """Client addresses of the zkservers, separated by commas."""
        return ",".join(each.address for each in self.zk_servers)

    @property
    def bootstrap_servers(self) -> str:
        """Addresses of the brokers, separated by commas."""
        return ",".join(each.address for each in self.brokers)

    def zk_client(self, **settings: Any) -> ZkClient:
        """Create a `ZkClient` that uses the clock and the random numbers of the world."""
        return ZkClient(**{"hosts": self.zookeeper, **self._client_settings(), **settings})

    def admin(self, **settings: Any) -> Admin:
        """Create an `Admin` that uses the clock and the random numbers of the world."""
        return Admin(**{**self._kafka_client_settings(), **settings})

    def producer(self, **settings: Any) -> Producer:
        """Create a `Producer` that uses the clock and the random numbers of the world."""
        return Producer(**{**self._kafka_client_settings(), **settings})

    def share_consumer(self, *topics: str, **settings: Any) -> ShareConsumer:
        """Create a `ShareConsumer` that uses the clock and the random numbers of the world."""
        return ShareConsumer(*topics, **{**self._kafka_client_settings(), **settings})

    def consumer(self, **settings: Any) -> Consumer:
        """Create a `Consumer` that uses the clock and the random numbers of the world."""
        return Consumer(**{**self._kafka_client_settings(), **settings})

    def _client_settings(self) -> dict[str, Any]:
        rng = random.Random(self.world.rng.getrandbits(64))
        return {"clock": self.world.home.clock, "rng": rng}

    def _kafka_client_settings(self) -> dict[str, Any]:
        given = {"bootstrap_servers": self.bootstrap_servers, "wire_protocol": self.wire_protocol}
        return given | self._client_settings()

    # ---- one server -----------------------------------------------------------------------------

    def start(self, member: SimMember) -> None:
        """Start a server, or restart it with the contents of its disk."""
        process = member.machine.boot()
        member.stopping = asyncio.Event()
        member.server = None
        if member in self.brokers:
            run = self._run_broker(member, self.broker_settings | member.settings)
        else:
            run = self._run_zk(member, self.zk_settings | member.settings)
        member.task = process.start(run)

    async def _run_zk(self, member: SimMember, settings: dict[str, Any]) -> None:
        server_id = self.zk_servers.index(member) + 1
        ensemble_settings: dict[str, Any] = {}
        if len(self.zk_servers) > 1:
            members = [
                f"{number}={each.machine.ip}:{ZK_PEER_PORT}:{self._member_type(number)};{each.address}"
                for number, each in enumerate(self.zk_servers, 1)
            ]
            ensemble_settings = {
                "servers": tuple(members),
                "server_id": server_id,
                "ensemble_id": 1,
            }
        node = new_zk_node(
            _DATA,
            member.port,
            {"host": member.machine.ip, "insecure": True, **ensemble_settings, **settings},
            **_dependencies(member),
        )
        await self._serve(member, node)

    def _member_type(self, server_id: int) -> str:
        return "participant" if server_id <= self._voter_count else "observer"

    async def _run_broker(self, member: SimMember, settings: dict[str, Any]) -> None:
        config = {
            "data": _DATA,
            "host": member.machine.ip,
            "insecure": True,
            "port": member.port,
            "zookeeper": self.zookeeper,
            "zookeeper_session_timeout_ms": 4_000,
            "log_journal_bytes": 4_096,
            "log_max_open_files": 8,
            "log_reserve_bytes": 4_096,
            **settings,
        }
        dependencies = _dependencies(member)
        files, disk = dependencies.pop("files"), dependencies.pop("disk")
        dependencies["new_worker"] = lambda _name: _dependencies(member)["disk"]
        dependencies["boot_id"] = f"boot-{files.crash_count}"
        dependencies["is_daemon"] = self.loads_late
        broker = Broker(BrokerConfig(**config), files, disk, version=VERSION, **dependencies)

        def end_polling() -> None:  # it follows the real clock
            assert broker.connections is not None
            broker.connections.polling = None

        await self._serve(member, broker, end_polling)

    async def _serve(
        self, member: SimMember, server: Any, on_started: Callable[[], None] = lambda: None
    ) -> None:
        member.server = server
        await server.serve(member.stopping, on_started)

    async def stop(self, member: SimMember) -> None:
        """Stop a server cleanly, as SIGTERM does. Raises the error that the server ends with."""
        task, member.task = member.task, None
        if task is not None:
            member.stopping.set()
            await task
            member.machine.kill()

    def kill(self, member: SimMember) -> None:
        """Kill a server as SIGKILL does; do nothing if it is not running."""
        member.task = None
        member.machine.kill()

    def lose_power(self, member: SimMember, *, lose_unsynced: bool = False) -> None:
        """Switch the machine off. It loses the data that was not synced.

        With `lose_unsynced` all of that data is lost; otherwise the seed decides which part is.
        """
        member.task = None
        member.machine.lose_power(lose_unsynced=lose_unsynced)

    def replace_disk(self, member: SimMember) -> None:
        """Switch the machine off and give it an empty disk.

        A broker keeps its id only if `member.settings` has a `broker_id`.
        """
        member.task = None
        member.machine.replace_disk()

    def pause(self, member: SimMember) -> None:
        """Pause the server as SIGSTOP does."""
        member.machine.pause()

    def resume(self, member: SimMember) -> None:
        """Continue the server as SIGCONT does."""
        member.machine.resume()

    def isolate(self, member: SimMember) -> None:
        """Disconnect the server from every machine except the story's, until `heal`."""
        self.world.isolate(member.machine)

    def heal(self) -> None:
        """Remove all network partitions and stalls."""
        self.world.heal()

    def fill_disk(self, member: SimMember) -> None:
        """Let every write that needs more space fail with ENOSPC, until `free_disk`."""
        disk = member.machine.disk
        disk.faults = DiskFaults(full_after_bytes=disk.used_bytes)

    def stall_disk(self, member: SimMember) -> None:
        """Let the jobs of the server's disk threads hang, such as its syncs, until `free_disk`."""
        member.pace.is_stalled = True

    def free_disk(self, member: SimMember) -> None:
        """End the faults of the server's disk, including the missing space."""
        member.pace.is_stalled = False
        member.machine.disk.faults = DiskFaults()

    # ---- state and waiting ----------------------------------------------------------------------

    @property
    def zk_leader(self) -> SimMember | None:
        """The leader with the newest epoch, or None. A standalone zkserver counts as a leader."""
        leaders = [each for each in self.zk_servers if self.role(each) in ("leader", "standalone")]
        return max(leaders, key=lambda each: each.server.epoch, default=None)

    def role(self, member: SimMember) -> str:
        """Return the role of a zkserver; empty if it is stopped or does not serve clients."""
        server: ZkMember | None = member.server
        return server.role if member.is_running and server is not None else ""

    async def until_zk_serves(self, *servers: SimMember) -> None:
        """Wait until the given zkservers serve clients; without arguments, all. Raises Error."""
        await self.until(lambda: all(map(self.role, servers or self.zk_servers)))

    async def until_zk_leader(self, *, other_than: SimMember | None = None) -> SimMember:
        """Wait until a zkserver other than `other_than` leads, and return it. Raises Error."""
        await self.until(lambda: self.zk_leader not in (None, other_than))
        assert self.zk_leader is not None
        return self.zk_leader

    async def until_registered(self, *brokers: SimMember) -> None:
        """Wait until the given brokers are registered; without arguments, all. Raises Error."""
        await self.until(lambda: all(map(_is_registered, brokers or self.brokers)))

    async def until(
        self,
        holds: Callable[[], bool],
        limit_s: float = SERVE_SECONDS,
        *,
        look_s: float = _POLL_SECONDS,
    ) -> None:
        """Wait until `holds()` is true, checking every `look_s` seconds of virtual time.

        Raises Error after `limit_s` seconds of virtual time. If a server ends meanwhile, raises the
        error that it ended with.
        """
        deadline_ms = self.world.elapsed_ms + int(limit_s * 1_000)
        while not holds():
            for each in (*self.zk_servers, *self.brokers):
                if each.task is not None and each.task.done():
                    each.task.result()
                    raise Error(f"{each.name} has ended")
            if self.world.elapsed_ms >= deadline_ms:
                raise Error(f"the condition did not hold within {limit_s} s of virtual time")
            await asyncio.sleep(look_s)


def _is_registered(member: SimMember) -> bool:
    broker: Broker | None = member.server
    if broker is None or broker.control is None or not member.is_running:
        return False
    return broker.control.registered.is_set()


def _dependencies(member: SimMember) -> dict[str, Any]:
    """Return the files, disk executor, clock, random source and logger of a daemon."""
    machine, process = member.machine, member.machine.process
    assert process is not None, member.name
    return {
        "files": machine.disk,
        "disk": SimExecutor(process.later, process.rng, member.pace, clock=machine.clock),
        "clock": machine.clock,
        "rng": random.Random(process.rng.getrandbits(64)),
        "log": member.log,
    }
