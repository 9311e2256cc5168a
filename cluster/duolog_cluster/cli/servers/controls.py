"""Implements `ServerControls`, the console's buttons, for test clusters and for child processes."""

import signal
from collections.abc import Mapping
from typing import TYPE_CHECKING

from duolog_protocol.errors import Error
from duolog_runtime.system import IS_WINDOWS

from ...launch.processes import Daemon, ProcessCluster
from ...operations.server_controls import ControlledServer, Verb

if TYPE_CHECKING:
    from ...testing.cluster import Cluster


class ClusterControls:
    """Calls the same methods of a running test cluster as `duolog fault` does."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._broker_ids = {broker: broker.broker_id for broker in cluster.brokers}

    def servers(self) -> list[ControlledServer]:
        """Return the current state of each server."""
        return [
            ControlledServer(
                name=member.name,
                address=member.address,
                broker_id=self._broker_ids.get(member),
                is_running=member.is_running,
                is_paused=member.is_paused,
            )
            for member in (*self._cluster.zk_servers, *self._cluster.brokers)
        ]

    async def order(self, verb: Verb, name: str) -> None:
        """Inject or end a fault. Raises Error."""
        match verb:
            case "kill":
                await self._cluster.kill(name)
            case "pause":
                self._cluster.pause(name)
            case "resume":
                self._cluster.resume(name)
            case "restart":
                await self._cluster.restart(name)


class ProcessControls:
    """Sends signals to the demo's processes. It refuses all orders until `unlock`."""

    def __init__(self, cluster: ProcessCluster, brokers: Mapping[int, Daemon]) -> None:
        self._broker_ids = {daemon: broker_id for broker_id, daemon in brokers.items()}
        self._daemons = {f"zk-{n}": daemon for n, daemon in enumerate(cluster.ensemble.servers, 1)}
        self._daemons |= {f"broker-{n}": daemon for n, daemon in enumerate(cluster.kbrokers, 1)}
        self._paused: set[Daemon] = set()
        self._is_locked = True

    def unlock(self) -> None:
        """Accept orders from now on."""
        self._is_locked = False

    def close(self) -> None:
        """Refuse further orders, and resume all servers, because a paused one cannot stop."""
        self._is_locked = True
        for daemon in list(self._paused):
            self._resume(daemon)

    def servers(self) -> list[ControlledServer]:
        """Return the current state of each server."""
        return [
            ControlledServer(
                name=name,
                address=daemon.address,
                broker_id=self._broker_ids.get(daemon),
                is_running=daemon.is_running,
                is_paused=daemon.is_running and daemon in self._paused,
                can_pause=not IS_WINDOWS,
            )
            for name, daemon in self._daemons.items()
        ]

    async def order(self, verb: Verb, name: str) -> None:
        """Inject or end a fault. Raises Error."""
        if self._is_locked:
            raise Error(f"cannot {verb} {name} during the demo's self-test: try again in a moment")

        daemon = self._daemons[name]
        match verb:
            case "kill":
                await daemon.kill()
            case "pause":
                daemon.send_signal(signal.Signals["SIGSTOP"])
                self._paused.add(daemon)
            case "resume":
                self._resume(daemon)
            case "restart":
                self._resume(daemon)
                await daemon.stop()
                await daemon.start()

    def _resume(self, daemon: Daemon) -> None:
        if daemon in self._paused:
            self._paused.remove(daemon)
            daemon.send_signal(signal.Signals["SIGCONT"])
