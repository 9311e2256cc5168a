"""Runs the broker's periodic jobs, and the timers of state machines that do no I/O themselves."""

import asyncio
from collections.abc import Callable, Sequence

from duolog_protocol.tuples import NamedTuple
from duolog_runtime.clocks import Clock


class DeadlineTimer:
    """One timer of the event loop for the earliest of many deadlines."""

    def __init__(
        self, deadline_ms: Callable[[], int | None], expire: Callable[[int], object], clock: Clock
    ) -> None:
        """`deadline_ms` returns the earliest deadline; `expire` receives the current time."""
        self._deadline_ms = deadline_ms
        self._expire = expire
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._armed_ms: int | None = None

    def arm(self) -> None:
        """Set the timer to the earliest deadline, unless it fires before then."""
        deadline_ms = self._deadline_ms()
        if deadline_ms is None or (self._armed_ms is not None and self._armed_ms <= deadline_ms):
            return
        self.cancel()
        self._armed_ms = deadline_ms
        delay_ms = max(deadline_ms - self._clock.now_ms(), 0)
        self._handle = self._loop.call_later(delay_ms / 1000, self._fire)

    def _fire(self) -> None:
        self._handle = self._armed_ms = None
        try:
            self._expire(self._clock.now_ms())
        finally:
            self.arm()

    def cancel(self) -> None:
        """Stop the timer until the next `arm`."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = self._armed_ms = None


class Periodic(NamedTuple):
    """A job that runs at an interval."""

    run: Callable[[], object]
    interval_ms: int | Callable[[], int]
    """A function gives an interval that can change. It is read whenever any job is due."""
    first_ms: int | None = None
    """Delay of the first run; None means `interval_ms`."""


async def run_periodically(jobs: Sequence[Periodic], clock: Clock) -> None:
    """Run the jobs until cancelled. Jobs that are due together run in the given order."""
    last_ms = [clock.now_ms()] * len(jobs)
    first_ms = [job.first_ms for job in jobs]

    def due_ms(index: int) -> int:
        interval = first_ms[index] or jobs[index].interval_ms
        return last_ms[index] + (interval() if callable(interval) else interval)

    while True:
        await asyncio.sleep(max(min(map(due_ms, range(len(jobs)))) - clock.now_ms(), 1) / 1000)
        now_ms = clock.now_ms()
        for index, job in enumerate(jobs):
            if now_ms >= due_ms(index):
                job.run()
                last_ms[index], first_ms[index] = now_ms, None
                await asyncio.sleep(0)  # each job can visit all partitions
