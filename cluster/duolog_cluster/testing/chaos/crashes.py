"""The crashes of chaos mode: kills the tested program's processes at a request, and restarts them.

Only *workers* are killed: the processes that the test has started with `start_worker`.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from duolog_protocol.errors import Error

from ..faults.exchange import Exchange
from ..observation.members import ObservedConsumers
from ..servers.workers import Workers
from .context import ChaosContext
from .kinds import KINDS
from .target import ChaosTarget

CRASHES: Final = frozenset(each for each in KINDS if each.startswith("crash-"))
_NOTICE_SECONDS: Final = 0.1
"""Time for the brokers to notice the closed connections of a killed process."""
_WORK_SECONDS: Final = 0.005
"""Time from the response to a commit until the crash."""


class Crashes:
    """Kills and restarts workers: always all, because brokers cannot tell processes apart."""

    def __init__(
        self,
        context: ChaosContext,
        cluster: ChaosTarget,
        workers: Workers,
        members: ObservedConsumers,
    ) -> None:
        self._context = context
        self._cluster = cluster
        self._workers = workers
        self._members = members

    @property
    def is_possible(self) -> bool:
        """Whether a worker is running."""
        return self._workers.is_running

    def choose(self, exchange: Exchange, moment: str, subject: str) -> str | None:
        """Count a request while a worker runs, and return the kind of its crash."""
        return (
            self._context.inject(exchange, moment, subject, CRASHES) if self.is_possible else None
        )

    def on_produce(self, exchange: Exchange, topic: str) -> bool:
        """Count a batch. Returns whether the workers are killed once the batch is stored."""
        if kind := self.choose(exchange, "worker-write", topic):
            self.crash_at(exchange, kind)
        return kind is not None

    def crash_at(self, exchange: Exchange, kind: str) -> None:
        """Kill the workers before or after a request takes effect, as `kind` specifies."""
        if kind == "crash-before-commit":
            self.crash()
            exchange.connection.link.close()
        elif kind == "crash-after-commit":
            exchange.on_sent.append(lambda _: self.crash_after(_WORK_SECONDS))
        elif exchange.has_response:
            exchange.on_answer.append(lambda _: self.crash())
        else:
            self.crash_after(0)

    def crash_after(self, seconds: float, unless: Callable[[], bool] = lambda: False) -> None:
        """Kill the workers after a delay, unless chaos has ended or `unless` returns true."""
        term = self._context.term

        def crash() -> None:
            if self._context.term == term and not unless():
                self.crash()

        asyncio.get_running_loop().call_later(seconds, crash)

    def crash(self) -> None:
        """Kill the workers now."""
        if self._workers.kill():
            self._context.act(self._recover)

    async def _recover(self) -> None:
        """Skip the session timeouts of the dead members, and start the workers again."""
        await self._workers.until_ended()
        await asyncio.sleep(_NOTICE_SECONDS)
        for group_id, member_id in self._members.take_disconnected():
            with suppress(Error):  # the member has left meanwhile
                await self._cluster.evict(group_id, member_id)
        self._workers.start_again()
