"""Starts the cluster of `duolog up` and `duolog run`: as child processes, or as a test cluster.

A test cluster runs all servers in this process, starts sooner, and accepts injected faults. Servers
in child processes can keep their data, use security settings, and be killed one by one.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from typing import IO, TYPE_CHECKING, Any, Final

from duolog_protocol.errors import ConfigError

from ...launch.processes import Daemon, DaemonFailedError, ProcessCluster, kbrokers_in, zkservers_in
from ...testing.arguments import topic_of
from ...testing.chaos.report import describe_faults
from ...testing.variables import address_variables
from . import fault
from .launch_options import SIZES, ZK_PORT, web_ports
from .start_options import broker_settings, create_topics

if TYPE_CHECKING:
    from ...testing.cluster import Cluster

_REFUSALS: Final = (b"access_denied", b"authentication_failed", b"connection_dropped")
"""Log events with the reasons that many clients report only as a lost connection."""
_GUARD: Final = """
read -r group; read -r _
if [ -n "$group" ] && kill -TERM "-$group"; then
  for _ in 1 2 3 4 5 6 7 8 9 10; do sleep 0.2; kill -0 "-$group" || break; done
  kill -KILL "-$group"
fi
rm -rf -- "$0"
"""
"""Shell script that reads the id of a process group, and cleans up at the end of its input."""


@contextmanager
def guarded_directory() -> Iterator[tuple[str, IO[bytes]]]:
    """Yield a temporary directory, and the input of a shell that deletes it even after SIGKILL.

    The shell also ends the process group whose id it reads there.
    """
    data = tempfile.mkdtemp(prefix="duolog-")
    with subprocess.Popen(
        ["/bin/sh", "-c", _GUARD, data],
        bufsize=0,
        stdin=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as guard:
        assert guard.stdin is not None
        yield data, guard.stdin


class Launcher:
    """One start of a cluster. Its attributes are complete while it runs."""

    def __init__(self, options: argparse.Namespace, *, has_usual_ports: bool) -> None:
        """Without `has_usual_ports`, servers without a port in the options get free ones.

        Raises Error.
        """
        self._options = options
        overrides = [f"durability={options.durability}"] if options.durability else []
        self._settings = {"ipv6_loopback": True} | broker_settings(options, overrides)
        self._port = self._settings.pop("port", options.port)
        self._has_usual_ports = has_usual_ports and self._port != 0
        self._topics = [topic_of(each) for each in options.topic]
        self._web_ports = web_ports(options, are_usual=self._has_usual_ports)
        self.data = self.bootstrap_servers = self.zookeeper = ""
        self.urls: dict[str, str] = {}
        """Of the `console`, the `registry` and the `faults`."""
        self.client_files: dict[str, str] = {}
        """The settings of the user admin for `java` and `librdkafka`, if the cluster is secured."""
        self.faults_socket = ""
        self.daemons: dict[Daemon, str] = {}
        """The child processes with their names."""

    def _zk_port(self, stored_count: int) -> int:
        if self._options.zk_port is not None:
            return int(self._options.zk_port)
        return ZK_PORT if self._has_usual_ports and stored_count <= 1 else 0

    @asynccontextmanager
    async def processes(self, data: str) -> AsyncIterator[ProcessCluster]:
        """Run the servers as child processes. Raises ConfigError, DaemonFailedError."""
        pair = self._new_processes(data)
        async with AsyncExitStack() as stack:
            try:
                await stack.enter_async_context(pair)
            except DaemonFailedError as error:
                if "address already in use" not in str(error).lower():
                    raise
                remedy = "Stop the program that has it, or choose ports with --port and --zk-port"
                raise DaemonFailedError(f"{error}. {remedy} (0 takes free ones)") from None
            self.data, self.daemons = data, _named(pair.ensemble.servers) | _named(pair.kbrokers)
            self.bootstrap_servers, self.zookeeper = pair.bootstrap_servers, pair.zookeeper
            if (files := pair.security) is not None:
                self.client_files = {
                    "java": files.java_config,
                    "librdkafka": files.librdkafka_config,
                }
            await create_topics(pair.client_settings(), self._topics)
            for name in self._web_ports:
                await self._start_web_server(name, stack)
            yield pair

    def _new_processes(self, data: str) -> ProcessCluster:
        options, settings = self._options, dict(self._settings)
        first_id = int(settings.pop("broker_id", -1))
        if "listeners" in settings and (options.secure or os.path.isdir(f"{data}/security")):
            raise ConfigError("--override", "listeners", "is set by --secure: use --port")
        stored = zkservers_in(data)
        if (count := options.zk or stored or 1) not in SIZES:
            rule = f"contains {count} zkservers; `duolog up` runs 1, 3 or 5"
            raise ConfigError("data", data, rule)
        pair = ProcessCluster(
            data,
            port=self._port,
            zk_port=self._zk_port(stored),
            zk=count,
            brokers=options.brokers or kbrokers_in(data) or 1,
            zkserver_arguments=["--ipv6-loopback"],
            kbroker_arguments=[f"--{name}={value}" for name, value in settings.items()],
            quiet=not options.verbose,
            secure=options.secure,
        )
        for at, each in enumerate(pair.kbrokers):
            if first_id >= 0:
                each.arguments.append(f"--broker-id={first_id + at}")
            if pair.security and not options.json:
                each.shown_events = _REFUSALS
        return pair

    async def _start_web_server(self, name: str, stack: AsyncExitStack) -> None:
        from .console import beside

        config = self.client_files.get("java", "")
        server = beside(self.bootstrap_servers, self.zookeeper, config, name, self._web_ports[name])
        self.urls[name] = await stack.enter_async_context(server)

    @asynccontextmanager
    async def test_cluster(self, data: str, seed: int | None) -> AsyncIterator[Cluster]:
        """Run the servers in this process, with the faults and workers of the options."""
        from ...testing.cluster import Cluster
        from ...testing.servers.coordinators import start_coordinators
        from ...testing.servers.temporary_files import TemporaryFiles
        from .fault_service import serving_faults

        options = self._options
        brokers = options.brokers or (1 if seed is None else 3)
        cluster = Cluster(
            brokers=brokers,
            zk=options.zk or 1,
            port=self._port,
            zk_port=self._zk_port(0),
            data=data,
            files=TemporaryFiles(),
            topics=options.topic,
            broker_settings={"default_replication_factor": min(brokers, 3)} | self._settings,
            zk_settings={"ipv6_loopback": True},
            threads=options.faults,
        )
        async with cluster, AsyncExitStack() as stack:
            self.data, self.zookeeper = data, cluster.zookeeper
            self.bootstrap_servers = cluster.bootstrap_servers
            if "registry" in self._web_ports:  # the cluster's own registry can have faults
                cluster._registry_port = self._web_ports["registry"]
                self.urls["registry"] = await asyncio.to_thread(lambda: cluster.schema_registry_url)
            if "console" in self._web_ports:
                await self._start_web_server("console", stack)
            if options.faults:
                self.faults_socket = f"{data}/faults"
                service = serving_faults(cluster, self.faults_socket)
                self.urls["faults"] = await stack.enter_async_context(service)
            if seed is not None:
                await start_coordinators(cluster.brokers)
            cluster.set_chaos(
                seed,
                kinds=options.chaos_kinds,
                budget=options.chaos_budget,
                only=options.chaos_only,
                on_fault=lambda each: say(f"chaos: {each}"),
            )
            for each in options.worker:
                await cluster.start_worker(each, env=self.environment())
            yield cluster

    async def report(self, cluster: Cluster, seed: int | None, status: int | None) -> None:
        """End chaos and the workers, and print what has happened. `status` is the command's."""
        await cluster.pause_chaos()
        for line in cluster.worker_failures():
            say(line)
        await cluster.stop_workers()
        if self._options.verbose:
            say(cluster.describe())
        if seed is None:
            return
        given = {x: getattr(self._options, f"chaos_{x}") for x in ("kinds", "only", "budget")}
        others = [f" --chaos-{name}={each}" for name, each in given.items() if each is not None]
        faults, repeat = cluster.chaos_log(), "".join([f"--chaos={seed}", *others])
        if not faults:
            has_requests = cluster._chaos_effects().requests_count > 0
            reason = "try the seeds 1-5" if has_requests else "no client has used this cluster"
            say(f"WARNING: {describe_faults(faults, repeat)}: {reason}")
        elif status == 0:
            say(f"passed with {repeat}; faults: {len(faults)}")
        else:
            say(describe_faults(faults, repeat))
        for finding in await cluster.findings(notes=True):
            say(finding)

    def environment(self) -> dict[str, str]:
        """Return the environment of a child process that uses the cluster."""
        own = {
            "SCHEMA_REGISTRY_URL": self.urls.get("registry"),
            "DUOLOG_COMMAND_CONFIG": self.client_files.get("java"),
            "DUOLOG_FAULTS_URL": self.urls.get("faults"),
            fault.VARIABLE: self.faults_socket,
        }
        # The inherited variables of duolog belong to another cluster.
        found = {k: v for k, v in os.environ.items() if not (k in own and k.startswith("DUOLOG_"))}
        found |= address_variables(self.bootstrap_servers, self.zookeeper)
        return found | {name: value for name, value in own.items() if value}

    def summary(self) -> dict[str, Any]:
        """Return the object that --json prints."""
        pids = {name.replace(" ", "-"): each.pid for each, name in self.daemons.items()}
        return {
            "zookeeper": self.zookeeper,
            "bootstrap_servers": self.bootstrap_servers,
            **{f"{name}_url": url for name, url in self.urls.items()},
            **({"faults_socket": self.faults_socket} if self.faults_socket else {}),
            "data": self.data,
            "pids": pids,
            **{f"{client}_config": path for client, path in self.client_files.items()},
        }


def _named(servers: Sequence[Daemon]) -> dict[Daemon, str]:
    """Name the servers of one kind; several of them get numbers."""
    if len(servers) == 1:
        return {servers[0]: servers[0].module}
    return {each: f"{each.module} {number}" for number, each in enumerate(servers, 1)}


def say(text: object) -> None:
    """Print a line to stderr in one piece. The process that reads it may have been killed."""
    with suppress(BrokenPipeError):
        print(f"duolog: {text}\n", end="", file=sys.stderr, flush=True)
