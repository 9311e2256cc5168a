"""The event loop that duolog creates on Windows.

asyncio's default there, the proactor, closes a listening socket if a client resets its connection
during `accept` (CPython's issue 93821). This is the selector loop instead, without its two
weaknesses: a limit of 512 sockets, and a wait that Ctrl-C does not end.
"""

import asyncio
import ctypes
import selectors
import sys
from collections.abc import Collection
from typing import Any, Final

from . import kernel

assert sys.platform == "win32"

_MAX_WAIT_SECONDS: Final = 0.1
"""Python runs a signal handler only after `select` has returned."""


def _socket_set(sockets: Collection[int]) -> ctypes.Array[ctypes.c_size_t]:
    """Return an `fd_set`: a count and the sockets. Only Python's own sets have a fixed size."""
    return (ctypes.c_size_t * (len(sockets) + 1))(len(sockets), *sockets)


def _members(sockets: ctypes.Array[ctypes.c_size_t]) -> list[int]:
    return sockets[1 : sockets[0] + 1]


class _Selector(selectors.SelectSelector):
    def _select(
        self, readers: Collection[int], writers: Collection[int], _: Any, timeout: float | None
    ) -> tuple[list[int], list[int], list[int]]:
        seconds = _MAX_WAIT_SECONDS if timeout is None else min(timeout, _MAX_WAIT_SECONDS)
        wait = (ctypes.c_long * 2)(0, round(seconds * 1_000_000))
        readable = _socket_set(readers)
        writable = _socket_set(writers)
        failed = _socket_set(writers)  # Windows reports a failed `connect` only in this set
        if kernel.select(0, readable, writable, failed, wait) < 0:
            raise kernel.last_error()
        return _members(readable), _members(writable) + _members(failed), []


class WindowsLoop(asyncio.SelectorEventLoop):
    """A selector loop for any number of sockets, with the clock of `RealClock`."""

    def __init__(self) -> None:
        super().__init__(_Selector())
        self._clock_resolution = 0.001  # the loop runs timers early by this much

    def time(self) -> float:
        return kernel.monotonic_ns() / 1e9
