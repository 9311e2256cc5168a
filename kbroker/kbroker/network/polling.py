"""Busy-polls the sockets briefly while one client sends its requests one after another.

Such a client waits for each response before it sends the next request. If the broker slept in
between, the time to wake its CPU core would add to the latency of each request. The broker polls
only for that pattern. It never polls when it is idle, or when several clients are busy, because
those clients need the CPU time themselves. Source: the reactor of Seastar.
"""

import asyncio
from collections.abc import Callable
from time import perf_counter_ns
from typing import Final

from duolog_runtime.system import yield_core

POLL_NS: Final = 400_000
"""Maximum duration of polling after a read."""
CLOSE_NS: Final = 1_500_000
"""Maximum time between two reads that follow each other closely."""
STREAK_COUNT: Final = 32
"""Number of such reads from one connection before polling begins, also after polling in vain."""
_TURN_NS: Final = 20_000
"""Maximum part of a turn of the loop that counts as polling. A longer turn has done other work."""


class Polling:
    """Polls after a read if the next one is likely to follow soon."""

    __slots__ = ("_count", "_is_polling", "_left_ns", "_link", "_loop", "_now_ns", "_read_ns")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, now_ns: Callable[[], int] = perf_counter_ns
    ) -> None:
        self._loop = loop
        self._now_ns = now_ns
        self._link = self._count = self._read_ns = self._left_ns = 0
        self._is_polling = False

    def on_read(self, link: int, now_ns: int) -> None:
        """Record a read of the connection with this id."""
        is_close = link == self._link and now_ns - self._read_ns < CLOSE_NS
        self._link, self._read_ns = link, now_ns
        self._count = self._count + 1 if is_close else 0
        if self._count >= STREAK_COUNT:
            self._left_ns = POLL_NS
            if not self._is_polling:
                self._is_polling = True
                self._loop.call_soon(self._poll, now_ns)

    def _poll(self, last_ns: int) -> None:
        now_ns = self._now_ns()
        self._left_ns -= min(now_ns - last_ns, _TURN_NS)
        if self._left_ns > 0 and self._count:
            yield_core()  # the client may wait for this core
            self._loop.call_soon(self._poll, now_ns)
        else:
            self._is_polling, self._count = False, 0
