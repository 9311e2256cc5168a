"""Virtual time: runs callbacks one after the other, each at its time, and never waits.

This module owns the clock of a simulation and the order of its events. The servers' state machines
see the time in milliseconds. This clock counts whole microseconds, so that events within one
millisecond still have an order. Callbacks due at the same microsecond run in the order in which
they were scheduled. Nothing in this module is random.
"""

import heapq
from collections.abc import Callable


class Scheduler:
    """A heap of (time, number, callback). Time passes only inside the `run_` methods."""

    def __init__(self, now_us: int = 1_000_000) -> None:
        self.now_us = now_us
        """The virtual time; only this class changes it."""
        self.event_count = 0
        """Number of callbacks that have run."""
        self._next_number = 0
        self._heap: list[tuple[int, int, Callable[[], None]]] = []

    @property
    def now_ms(self) -> int:
        """The monotonic time in whole milliseconds, as the cores receive it."""
        return self.now_us // 1_000

    @property
    def next_moment_us(self) -> int | None:
        """Time of the next callback; None if none is scheduled."""
        return self._heap[0][0] if self._heap else None

    def at(self, moment_us: int, callback: Callable[[], None]) -> None:
        """Schedule a callback. A time in the past means now, after the callbacks already due now.

        A scheduled callback cannot be cancelled: if it may become obsolete, it must check that
        itself.
        """
        self._next_number += 1
        entry = (max(moment_us, self.now_us), self._next_number, callback)
        heapq.heappush(self._heap, entry)

    def after(self, delay_us: int, callback: Callable[[], None]) -> None:
        """Schedule a callback after a delay of at least 0."""
        assert delay_us >= 0, delay_us
        self.at(self.now_us + delay_us, callback)

    def run_next(self) -> bool:
        """Advance the time to the next callback and run it. Return False if none is scheduled."""
        if not self._heap:
            return False
        self.now_us, _, callback = heapq.heappop(self._heap)
        self.event_count += 1
        callback()
        return True

    def run_until(self, moment_us: int) -> None:
        """Run all callbacks due up to and including `moment_us`, and set the time to it."""
        heap = self._heap
        while heap and heap[0][0] <= moment_us:
            self.run_next()
        self.now_us = max(self.now_us, moment_us)

    def run_for(self, duration_ms: int) -> None:
        """Run everything that is due within the given duration, and advance the time by it."""
        self.run_until(self.now_us + duration_ms * 1_000)
