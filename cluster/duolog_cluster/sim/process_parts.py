"""The clocks of simulated processes, and the executor that runs their file operations.

The executor simulates the thread on which a real server does its disk I/O. Each job of the executor
consists of two events. The first changes the simulated disk, and the second reports to the process
that the job is complete. Between the two, the process can crash, be paused, or receive a message.
"""

import math
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from duolog_runtime.disk.executor import MAX_PENDING, DiskClosedError, DiskQueueFullError

from .scheduler import Scheduler

WALL_OFFSET_MS: Final = 1_700_000_000_000


class SimClock:
    """Implements `duolog_runtime.clocks.Clock` with the virtual time of the scheduler."""

    def __init__(self, scheduler: Scheduler, wall_offset_ms: int = 0, rate: float = 1.0) -> None:
        self._scheduler = scheduler
        self.wall_offset_ms = wall_offset_ms
        """Error of the wall clock; may be changed at any time."""
        self.rate = rate
        """Speed of the monotonic clock relative to the scheduler; must be set before the machine
        starts."""
        self._backdated_us = 0

    def now_ms(self) -> int:
        """Return the monotonic time."""
        now_us = self._scheduler.now_us - self._backdated_us
        self._backdated_us = 0
        return int(now_us * self.rate) // 1_000

    def backdate_next_reading(self, by_us: int) -> None:
        """Let the next call of `now_ms` return an earlier time."""
        self._backdated_us = by_us

    def wall_ms(self) -> int:
        """Return the time since 1970."""
        return WALL_OFFSET_MS + self._scheduler.now_ms + self.wall_offset_ms

    def moment_us(self, now_ms: int) -> int:
        """Return the scheduler's time at which the monotonic clock will show `now_ms`."""
        return math.ceil(now_ms * 1_000 / self.rate)


@dataclass(slots=True)
class DiskPace:
    """Latency of a disk; may be changed at any time."""

    mean_work_us: int = 2_000
    mean_notice_us: int = 300
    """Mean time from the end of the work until its completion is reported."""
    stall_rate: float = 0.0
    """Share of jobs that take up to half a second longer."""
    is_stalled: bool = False
    """No job completes while this is set."""
    min_work_us: int = 0
    """Time that is added to every job, as on a disk that is steadily slow."""

    def heal(self) -> None:
        """Restore the default latency."""
        self.mean_work_us, self.mean_notice_us = 2_000, 300
        self.min_work_us = 0
        self.stall_rate = 0.0
        self.is_stalled = False


class SimExecutor:
    """The `DiskExecutor` of one simulated process. It runs one job at a time."""

    def __init__(
        self,
        later: Callable[[int, Callable[[], None]], None],
        rng: random.Random,
        pace: DiskPace,
        worked: Callable[[], None] = lambda: None,
        clock: SimClock | None = None,
    ) -> None:
        """Create an idle executor.

        `later` runs a callback after a delay in µs, unless the process has ended. `worked` is
        called after each piece of work, before its completion is reported, and may end the process.
        A job that times itself with `clock` finds that it took the pace's `min_work_us`.
        """
        self._later = later
        self._rng = rng
        self._pace = pace
        self._worked = worked
        self._clock = clock
        self._queue: deque[tuple[Callable[[], Any], Callable[..., None]]] = deque()
        self._is_working = False
        self._closed = False

    @property
    def pending(self) -> int:
        """See DiskExecutor."""
        return len(self._queue) + self._is_working

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        """See DiskExecutor."""
        if self._closed:
            raise DiskClosedError("the disk executor is closed")
        if self.pending >= MAX_PENDING:
            raise DiskQueueFullError(f"{self.pending} jobs wait")
        self._queue.append((work, done))
        if not self._is_working:
            self._next()

    def close(self) -> None:
        """See DiskExecutor. The completion of a job that is running is still reported later."""
        self._closed = True
        while self._queue:
            self._queue.popleft()[1](None, DiskClosedError("the disk executor is closed"))

    def _next(self) -> None:
        work, done = self._queue.popleft()
        self._is_working = True
        rng, pace = self._rng, self._pace
        delay = pace.min_work_us + int(rng.expovariate(1) * pace.mean_work_us)
        if rng.random() < pace.stall_rate:
            delay += rng.randrange(500_000)
        self._later(delay, lambda: self._work(work, done))

    def _work(self, work: Callable[[], Any], done: Callable[..., None]) -> None:
        if self._pace.is_stalled:
            self._later(100_000, lambda: self._work(work, done))
            return

        # A job runs at the end of its delay and in no time, so it would never notice a slow disk.
        clock = self._clock
        if clock is not None:
            clock.backdate_next_reading(self._pace.min_work_us)
        result, failure = None, None
        try:
            result = work()
        except Exception as error:  # as the disk thread does
            failure = error
        finally:
            if clock is not None:
                clock.backdate_next_reading(0)
        self._worked()

        def notice() -> None:
            self._is_working = False
            if self._queue:
                self._next()
            done(result, failure)

        self._later(int(self._rng.expovariate(1) * self._pace.mean_notice_us), notice)
