"""Run a zkserver inside the current process.

The classes `Cluster` (for tests) and `SimCluster` (for simulations) expect each server to be an
object with an attribute `port` and a method `serve`. This module only wraps the server class
`ZkServer` in such an object.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Any

from duolog_protocol.errors import LogOfflineError
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger
from duolog_runtime.supervision import supervised
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig
from zkserver.server.intercept import Intercept
from zkserver.server.zk_server import ZkServer

CORE_SETTINGS = frozenset(CoreConfig.__dataclass_fields__)


class ZkMember:
    """One zkserver of a cluster."""

    def __init__(self, node: ZkServer, halted: asyncio.Event) -> None:
        self.node = node
        self._halted = halted

    @property
    def port(self) -> int:
        """The port that the server listens on, once it does."""
        return self.node.port

    @property
    def role(self) -> str:
        """One of leader, follower, observer, standalone; empty while clients are not served."""
        return self.node.mode if self.node.serving else ""

    @property
    def epoch(self) -> int:
        """Epoch of the current leader; 0 on a standalone server."""
        return self.node.epoch

    async def serve(self, stop: asyncio.Event, on_listening: Callable[[], None]) -> None:
        """Serve until `stop` is set or the server halts. Raises LogOfflineError.

        Cancelling this method ends the server as SIGKILL does: peers and clients only see their
        connections break.
        """
        async with supervised():
            await self._serve(stop, on_listening)

    async def _serve(self, stop: asyncio.Event, on_listening: Callable[[], None]) -> None:
        try:
            await self.node.start()
            on_listening()
            waits = [asyncio.ensure_future(event.wait()) for event in (stop, self._halted)]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for each in waits:
                    each.cancel()
        except asyncio.CancelledError:
            await self.node.abandon()
            raise
        finally:
            await self.node.stop()
        if self.node.failure:
            raise LogOfflineError(self.node.failure)


def new_zk_node(
    directory: str,
    port: int,
    settings: dict[str, Any],
    *,
    files: Files,
    disk: DiskExecutor,
    clock: Clock,
    rng: random.Random,
    log: Logger,
    intercept: Intercept | None = None,
) -> ZkMember:
    """Create a zkserver on loopback. `settings` are fields of `ServerConfig` or `CoreConfig`."""
    core = {name: value for name, value in settings.items() if name in CORE_SETTINGS}
    own = {name: value for name, value in settings.items() if name not in CORE_SETTINGS}
    halted = asyncio.Event()
    node = ZkServer(
        ServerConfig(data_directory=directory, port=port, **own),
        CoreConfig(**core),
        files=files,
        disk=disk,
        clock=clock,
        rng=rng,
        log=log,
        on_halt=halted.set,
        intercept=intercept,
    )
    return ZkMember(node, halted)
