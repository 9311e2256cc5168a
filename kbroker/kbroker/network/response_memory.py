"""Limits the memory of large responses that clients have not read yet.

As the memory fills, the responses to new fetches shrink. Finally, a fetch whose next batch is large
waits. It gets no empty response instead, which a tool could take for the end of the records. Slow
readers wait first, so that the others keep a reserve. See also the module `debtors`.
"""

import asyncio
from typing import Final, Protocol

from duolog_runtime.net.connection import ServerLink

from .bulk_reader import UNLIMITED, ReadingPace
from .debtors import Debt, Debtors

SHARES: Final = 8
MIN_ROOM_BYTES: Final = 1024 * 1024
"""Room of a fetch response when the memory is used up: that of one large batch."""
LAST_ROOM_BYTES: Final = 64 * 1024
"""The same when its overdraft is used up too. A response of this size never waits."""
_OVERDRAFTS: Final = {ReadingPace.QUICK: 0.75, ReadingPace.UNKNOWN: 0.5, ReadingPace.SLOW: 0.25}
"""The part of the limit by which responses of the minimum size may exceed it."""


class MemoryWaiter(Protocol):
    """A fetch whose records are available."""

    def on_expired(self) -> None:
        """Answer with the available records."""


class ResponseMemory:
    """Memory for large responses of all connections.

    One fetch response gets at most an eighth, so a few consumers that stop reading do not affect
    the others. If the memory is used up, responses shrink to `MIN_ROOM_BYTES`, and later further.
    Only quick readers get more than twice that from the second half of the memory.
    """

    def __init__(self, limit_bytes: int = UNLIMITED) -> None:
        self._limit_bytes = limit_bytes
        self._share_bytes = limit_bytes // SHARES
        self.left_bytes = limit_bytes
        """Negative if responses of the minimum size have exceeded the limit."""
        self._unread: dict[ServerLink, int] = {}
        self._waiting: dict[MemoryWaiter, ReadingPace] = {}
        self._is_serving_soon = False
        self._debtors = Debtors("max_unsent_bytes", self._debts, lambda: bool(self._waiting))

    def admits(self, pace: ReadingPace) -> bool:
        """Return whether a reader may get a response of more than `LAST_ROOM_BYTES` now."""
        if self._is_serving_soon and pace is not ReadingPace.QUICK:
            return False  # the memory that has just become free is for those that wait
        return -self.left_bytes <= _OVERDRAFTS[pace] * self._limit_bytes

    def room_bytes(
        self, min_bytes: int, max_bytes: int, pace: ReadingPace = ReadingPace.QUICK
    ) -> int:
        """Return the maximum size of the records for a fetch request with these limits."""
        share = self._share_bytes
        if min_bytes > share or share > self.left_bytes:
            share = min(max(share, min_bytes), self.left_bytes)
        share = share if share > MIN_ROOM_BYTES else MIN_ROOM_BYTES
        if 2 * self.left_bytes < self._limit_bytes:
            if not self.admits(pace):
                share = LAST_ROOM_BYTES
            elif pace is not ReadingPace.QUICK:
                share = min(share, 2 * MIN_ROOM_BYTES)
        return share if share < max_bytes else max_bytes

    def take(self, size_bytes: int) -> None:
        """Count a response, or records that are read for it."""
        self.left_bytes -= size_bytes

    def give_back(self, size_bytes: int) -> None:
        """End the use of memory that was taken."""
        self.left_bytes += size_bytes
        self._serve_soon()

    def _serve_soon(self) -> None:
        if self._waiting and not self._is_serving_soon:
            self._is_serving_soon = True
            asyncio.get_running_loop().call_soon(self._serve_next)

    def on_sent(self, link: ServerLink, size_bytes: int) -> None:
        """Count a response until `on_read`."""
        self._unread[link] = self._unread.get(link, 0) + size_bytes
        self.take(size_bytes)

    def on_read(self, link: ServerLink) -> None:
        """Record that a connection has taken all its responses, or has ended."""
        if link in self._unread:
            self.give_back(self._unread.pop(link))

    def wait(self, waiter: MemoryWaiter, pace: ReadingPace) -> None:
        """Let a fetch answer once its pace is admitted."""
        self._waiting[waiter] = pace
        self._debtors.on_waiting()

    def withdraw(self, waiter: MemoryWaiter) -> bool:
        """End the wait of a fetch. Returns whether it has waited."""
        return self._waiting.pop(waiter, None) is not None

    def _serve_next(self) -> None:
        """Answer one waiting fetch in each turn of the event loop, usually the oldest.

        The reserve goes to the newest, so that a crowd of slow readers keeps no newcomer out.
        """
        self._is_serving_soon = False
        admitted = [pace for pace in ReadingPace if self.admits(pace)]
        waiting = self._waiting.items()
        for waiter, pace in waiting if ReadingPace.SLOW in admitted else reversed(waiting):
            if pace in admitted:
                del self._waiting[waiter]
                waiter.on_expired()
                self._serve_soon()
                return

    def _debts(self) -> list[Debt]:
        return [Debt(link, size, link.delivered_bytes()) for link, size in self._unread.items()]
