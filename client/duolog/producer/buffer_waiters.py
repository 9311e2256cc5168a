"""Queues the calls of `Producer.send` that wait for buffer memory, first come, first served."""

import asyncio
from collections import deque
from collections.abc import Callable

from ..delivery_errors import BufferFullError
from .pure.accumulator import Accumulator


class BufferWaiters:
    """Wakes one waiter at a time. A woken call takes its memory, and then wakes the next one."""

    def __init__(self, accumulator: Accumulator, has_ended: Callable[[], bool]) -> None:
        self._accumulator = accumulator
        self._has_ended = has_ended
        """Returns whether the producer is closing or has failed."""
        self._waiters: deque[asyncio.Future[None]] = deque()

    def admits(self, size_bytes: int, *, is_retry: bool) -> bool:
        """Return whether a call may take memory now. Only a woken call passes other waiters."""
        return (is_retry or not self._waiters) and self._accumulator.has_room(size_bytes)

    async def wait(self, timeout_ms: int, *, is_retry: bool) -> None:
        """Wait for the turn of this call. Raises BufferFullError."""
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if is_retry:
            self._waiters.appendleft(waiter)  # it was already first in line
        else:
            self._waiters.append(waiter)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await waiter
        except TimeoutError as cause:
            used = self._accumulator.used_bytes
            raise BufferFullError(
                f"buffer_memory is full: {used} bytes of records are not delivered yet; "
                "raise buffer_memory or send more slowly"
            ) from cause
        finally:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
            elif waiter.cancelled():
                self.wake()  # its free memory goes to the next waiter

    def wake(self) -> None:
        """Wake the first waiter if there is free memory, or all if the producer has ended."""
        waiters = self._waiters
        has_ended = bool(waiters) and self._has_ended()
        while waiters and (
            has_ended or self._accumulator.has_room(self._accumulator.batch_bytes())
        ):
            waiter = waiters.popleft()
            if not waiter.done():
                waiter.set_result(None)
                if not has_ended:
                    return
