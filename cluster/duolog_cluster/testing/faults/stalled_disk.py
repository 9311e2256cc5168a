"""Simulates a hung disk for one server of a test cluster, by holding back its disk jobs.

No thread blocks, so this also works for servers that share the event loop of the test.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor


class DiskStall:
    """The switch for all executors of one run of a server. Any thread may use it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._executors: list[_StallableExecutor] = []
        self.is_on = False

    def wrap(self, executor: DiskExecutor) -> DiskExecutor:
        """Return an executor that passes its jobs on unless the disk is stalled."""
        self._executors.append(_StallableExecutor(executor, self))
        return self._executors[-1]

    def begin(self) -> None:
        """Hold back all further jobs."""
        self.is_on = True

    def end(self) -> None:
        """Let the jobs run, in their order. Idempotent."""
        if self.is_on:
            self.is_on = False
            for each in self._executors:
                self._loop.call_soon_threadsafe(each.release)


class _StallableExecutor:
    def __init__(self, executor: DiskExecutor, stall: DiskStall) -> None:
        self._executor = executor
        self._stall = stall
        self._held: deque[tuple[Callable[[], Any], Callable[..., None]]] = deque()

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        if self._stall.is_on or self._held:
            self._held.append((work, done))
        else:
            self._executor.submit(work, done)

    def release(self) -> None:
        with suppress(DiskClosedError):  # the server was killed, and its jobs are lost
            while self._held:
                self._executor.submit(*self._held.popleft())

    @property
    def pending(self) -> int:
        """The stall counts as a job, because a zkserver bypasses an executor that is idle."""
        return self._executor.pending + len(self._held) + self._stall.is_on

    def close(self) -> None:
        self.release()
        self._executor.close()
