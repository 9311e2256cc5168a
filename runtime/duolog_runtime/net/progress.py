"""The rule for the time limits of connections: only the time without progress counts.

Each byte that a link carries makes up for one millisecond of waiting, but never in advance. A
transfer of at least 1 KB/s therefore never times out. A peer that is silent, or that sends a byte
a second, times out after about the limit. Bytes that wait in the local socket are no progress.

An owner looks at the counters only when a wait has become long, so quick requests cost nothing.
Limits for a result, such as `delivery_timeout_ms`, and those of sessions do not use this rule.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ..system import unacknowledged_bytes

MS_PER_BYTE: Final = 1
LOOK_COUNT: Final = 20
"""Number of looks at the counters within one time limit."""


def is_progress(moved_bytes: int, elapsed_ms: float) -> bool:
    """Return whether these bytes make up for this time."""
    return moved_bytes * MS_PER_BYTE >= elapsed_ms


def undelivered_bytes(transport: asyncio.WriteTransport) -> int:
    """Return the number of written bytes that have not reached the peer's system."""
    found = transport.get_extra_info("socket")
    in_socket = 0 if found is None else unacknowledged_bytes(found)
    return transport.get_write_buffer_size() + in_socket


class TransferProgress:
    """The progress of one wait, which begins at `since_ms`."""

    __slots__ = ("_moved_bytes", "_since_ms")

    def __init__(self, since_ms: float) -> None:
        self._since_ms = since_ms
        self._moved_bytes: int | None = None

    def idle_ms(self, now_ms: float, moved_bytes: int) -> float:
        """Return the time without progress. Only a new maximum of `moved_bytes` is progress.

        The first call only reads the counter: even a frozen peer's system takes the first bytes.
        """
        if self._moved_bytes is None:
            self._moved_bytes = moved_bytes
        elif moved_bytes > self._moved_bytes:
            earned_ms = (moved_bytes - self._moved_bytes) * MS_PER_BYTE
            self._since_ms = min(self._since_ms + earned_ms, now_ms)
            self._moved_bytes = moved_bytes
        return now_ms - self._since_ms


class ProgressTimer:
    """Calls `on_idle` once, when `moved_bytes` has made no progress for `limit_s`.

    The timer counts its own looks, so a stall of this event loop is no stall of the peer.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limit_s: float,
        moved_bytes: Callable[[], int],
        on_idle: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._step_ms = max(round(1000 * limit_s / LOOK_COUNT), 1)
        self._moved_bytes = moved_bytes
        self._on_idle = on_idle
        self._progress = TransferProgress(0)
        self._handle: asyncio.TimerHandle | None = None
        self._look_later(0)

    def cancel(self) -> None:
        """Stop the timer. Idempotent."""
        if self._handle is not None:
            self._handle.cancel()

    def _look_later(self, now_ms: int) -> None:
        step_ms = self._step_ms
        self._handle = self._loop.call_later(step_ms / 1000, self._look, now_ms + step_ms)

    def _look(self, now_ms: int) -> None:
        self._handle = None
        if self._progress.idle_ms(now_ms, self._moved_bytes()) < LOOK_COUNT * self._step_ms:
            self._look_later(now_ms)
        else:
            self._on_idle()
