"""The state that all modules of chaos mode share: the selected faults, and actions in progress.

An action, such as the restart of a broker, runs on the event loop of the test cluster, after the
earlier actions.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from concurrent.futures import Future
from typing import Any

from duolog_protocol.errors import Error
from duolog_runtime.logs import Logger

from ..faults.exchange import Exchange
from .plan import Plan


class ChaosContext:
    """The plan and the running actions. The threads of all servers use this object at once."""

    def __init__(self, log: Logger) -> None:
        self.plan: Plan | None = None
        self.is_paused = False
        self.term = 0
        """Grows when chaos pauses or gets another seed, which ends the faults in progress."""
        self.loop: asyncio.AbstractEventLoop | None = None
        """The loop of the running cluster, on which leaders move and brokers restart."""
        self.spares_requests: Callable[[], bool] = lambda: False
        """Whether the requests to the brokers are only counted at present."""
        self._log = log
        self._acting = asyncio.Lock()
        self._actions: set[Future[None]] = set()
        self._actor: asyncio.Task[Any] | None = None

    @property
    def active_plan(self) -> Plan | None:
        """The plan, unless chaos is off or paused."""
        return None if self.is_paused else self.plan

    @property
    def is_acting(self) -> bool:
        """Whether an action is in progress."""
        return bool(self._actions)

    def inject(
        self, exchange: Exchange, moment: str, subject: str, possible: Collection[str]
    ) -> str | None:
        """Count a request to a broker. Returns the kind of its fault, which is then reported."""
        plan, possible = self.active_plan, () if self.spares_requests() else possible
        if plan is None or (choice := plan.choose(moment, subject, possible)) is None:
            return None
        seen = exchange.seen
        plan.record(choice, f"{seen.api} {choice.number} for {subject!r} from {seen.client_id!r}")
        return choice.kind

    def after(self, seconds: float) -> Callable[[], bool]:
        """Return a condition that holds after a time, or when the faults in progress end."""
        term, end_s = self.term, now_s() + seconds
        return lambda: self.term != term or now_s() >= end_s

    def act(self, action: Callable[[], Awaitable[object]]) -> Future[None]:
        """Run an action on the cluster's loop, after the earlier ones."""

        async def act() -> None:
            async with self._acting:
                self._actor = asyncio.current_task()
                try:
                    await action()
                except Error as error:
                    self._log.warning("chaos_fault_abandoned", error=str(error))

        assert self.loop is not None
        future = asyncio.run_coroutine_threadsafe(act(), self.loop)
        self._actions.add(future)
        future.add_done_callback(self._actions.discard)
        return future

    async def settle(self) -> None:
        """Wait for the actions in progress, unless the caller is one of them."""
        while self._actions and asyncio.current_task() is not self._actor:
            await asyncio.wait([asyncio.wrap_future(each) for each in self._actions.copy()])


def now_s() -> float:
    """Return the time of the event loops, which no test freezes."""
    return asyncio.get_running_loop().time()
