"""Runs the program of a recipe with two clients, and checks that it leaves no ephemeral znode."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final

from duolog import NoNodeError, SessionExpiredError, SessionState, TransportError
from duolog_cluster.sim import SimCluster

from .injection import SESSION_SECONDS, WRITES, Injector

ZK_SETTINGS: Final = {"tick_ms": 500, "max_session_timeout_ms": 60_000}
CONNECTION_ERRORS: Final = (TransportError, SessionExpiredError)
"""The errors that the manual tells a program to expect."""
_READ_FAULTS: Final = (
    "before cut", "before outage", "after expire", "answered gap", "after slow", "after cancel",
)  # fmt: skip
_WRITE_FAULTS: Final = (
    *_READ_FAULTS, "before gap", "before expire", "after cut", "after gap", "after outage",
    "after leader", "answered expire", "before cancel", "before gap cancel", "after gap cancel",
)  # fmt: skip
_HANG_SECONDS: Final = 60


class RecipeStage:
    """The client `victim` gets the fault. The client `rival` uses the same recipe without one."""

    def __init__(self, cluster: SimCluster, injector: Injector, wire_protocol: str) -> None:
        self.injector = injector
        self.check = injector.check
        self.sleep = cluster.world.sleep
        self.victim = cluster.zk_client(
            session_timeout=SESSION_SECONDS, wire_protocol=wire_protocol
        )
        self.rival = cluster.zk_client(session_timeout=30, wire_protocol=wire_protocol)
        self.was_cancelled = False
        self._states: list[SessionState] = []
        self._holders: list[tuple[asyncio.Event, bool]] = []
        self._token = 0
        self._is_victim_closed = False

    @property
    def has_expired(self) -> bool:
        """Whether the victim has lost a session, other than by closing it."""
        return SessionState.LOST in self._states

    async def run(self, program: Callable[[RecipeStage], Awaitable[None]]) -> None:
        await self.victim.start()
        await self.rival.start()
        self.victim.add_listener(self._states.append)
        self.injector.attach(self.victim, _faults_for)
        self.injector.is_armed = True
        async with asyncio.timeout(_HANG_SECONDS):
            await program(self)

            await self.injector.until_calm()
            await self.until(self._ephemerals, [], "the orphaned znodes")

    async def _ephemerals(self) -> list[str]:
        self.injector.is_armed = False
        return [] if self._is_victim_closed else await self.victim.get_ephemerals()

    async def act(self, work: Coroutine[Any, Any, Any], *, then_close: bool = False) -> None:
        """Run the victim's part of a program, in the task that a fault may cancel.

        `then_close` closes the victim's client right afterwards, as the end of a script does.
        """
        task = asyncio.create_task(work)
        self.injector.cancel = task.cancel
        await asyncio.wait([task])
        self.was_cancelled = task.cancelled()
        if then_close:
            self._is_victim_closed = True
            self.victim.remove_listener(self._states.append)
            await self.victim.close()
            await self.injector.until_calm()
        if not self.was_cancelled:
            task.result()

    async def until(self, read: Callable[[], Any], expected: object, subject: str) -> None:
        """Wait until a function or coroutine function returns the expected value."""
        value = None
        for _ in range(60):
            with suppress(*CONNECTION_ERRORS, NoNodeError):
                value = read()
                if inspect.isawaitable(value):
                    value = await value
                if value == expected:
                    return
            await self.sleep(0.3)
        self.check(False, f"{subject}: {value} instead of {expected}")

    async def hold(self, lock: Any, *, is_shared: bool = False, limit: int = 1) -> None:
        """Work under a lock or lease. Holders overlap only if one of them knows that it is lost."""
        holders = [shares for lost, shares in self._holders if not lost.is_set()]
        conflicts = [shares for shares in holders if not (is_shared and shares)]
        if not lock.lost.is_set():
            self.check(len(conflicts) < limit, "too many holders")
            if limit == 1 and not is_shared:
                self.check(lock.token > self._token, "the fencing token went back")
                self._token = lock.token

        holder = (lock.lost, is_shared)
        self._holders.append(holder)
        try:
            await self.sleep(0.15)
        finally:
            self._holders.remove(holder)

    async def use(self, lock: Any, times: int = 1, **rules: Any) -> None:
        for _ in range(times):
            async with lock:
                await self.hold(lock, **rules)


def _faults_for(api_name: str, _path: str) -> Sequence[str]:
    return _WRITE_FAULTS if api_name in WRITES else _READ_FAULTS
