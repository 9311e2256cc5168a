"""The last resort of a memory budget: closes clients that hold memory and make no progress.

That happens only while another client waits for the memory, and to the largest debtor first.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from duolog_protocol.errors import RemoteProtocolError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.net.connection import ServerLink
from duolog_runtime.net.progress import LOOK_COUNT, TransferProgress

STALL_MS: Final = 20_000
"""Time without progress. It ends before the usual request timeout of the clients that wait."""
_RELEASE_SECONDS: Final = 0.002
"""Time after a close in which the waiting clients get the memory."""


class Debt(NamedTuple):
    """Memory that becomes free when a client continues."""

    link: ServerLink
    size_bytes: int
    moved_bytes: int
    """The counter that grows when the client continues."""


class Debtors:
    """Watches the debts of one budget, from the first wait until no debt is left."""

    def __init__(
        self, setting: str, debts: Callable[[], list[Debt]], has_waiters: Callable[[], bool]
    ) -> None:
        self._setting = setting
        self._debts = debts
        self._has_waiters = has_waiters
        self._progress: dict[ServerLink, TransferProgress] = {}
        self._is_watching = False
        self._now_ms = 0
        """Counts the looks, so that a busy event loop is no stall of the clients."""

    def on_waiting(self) -> None:
        """Record that a client waits for memory."""
        if not self._is_watching:
            self._is_watching = True
            self._look()

    def _look(self) -> None:
        before, self._progress = self._progress, {}
        stalled = []
        for debt in self._debts():
            progress = before.get(debt.link) or TransferProgress(self._now_ms)
            self._progress[debt.link] = progress
            if progress.idle_ms(self._now_ms, debt.moved_bytes) >= STALL_MS:
                stalled.append(debt)
        self._close_last(sorted(stalled, key=lambda each: each.size_bytes))

    def _close_last(self, stalled: list[Debt]) -> None:
        loop = asyncio.get_running_loop()
        if stalled and self._has_waiters():
            debt = stalled.pop()
            text = (
                f"the client is holding {debt.size_bytes} bytes of {self._setting} while other "
                f"clients wait, and has made no progress for {STALL_MS} ms"
            )
            debt.link.abort(RemoteProtocolError(text))
            loop.call_later(_RELEASE_SECONDS, self._close_last, stalled)
        elif self._progress or self._has_waiters():
            self._now_ms += STALL_MS // LOOK_COUNT
            loop.call_later(STALL_MS / LOOK_COUNT / 1000, self._look)
        else:
            self._is_watching = False
