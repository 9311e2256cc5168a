"""The timers of a broker's groups, such as session and rebalance timeouts, in one heap.

The owner of a `Timers` object provides the clock, and calls `expire` at the time that `deadline_ms`
returns. Each heartbeat postpones the deadline of a session. This is cheap, because a later deadline
is only noted in the timer, and the heap stays unchanged.
"""

import heapq
from collections.abc import Callable
from typing import Final, Protocol

EXPIRED_AT_ONCE: Final = 50
"""Limit of one call of `expire`: the sessions of all loaded groups can expire together."""


class Clock(Protocol):
    """The clocks of the owner."""

    def now_ms(self) -> int:
        """Return the monotonic time in ms, for deadlines."""
        ...

    def wall_ms(self) -> int:
        """Return the ms since 1970-01-01 UTC, for records."""
        ...


class Timer:
    """A deadline. `on_expired` is called once after each `Timers.arm`."""

    __slots__ = ("_queued_ms", "deadline_ms", "on_expired")

    def __init__(self, on_expired: Callable[[], None]) -> None:
        self.on_expired = on_expired
        self.deadline_ms: int | None = None
        """None: not armed."""
        self._queued_ms: int | None = None


class Timers:
    """The timers of all groups of a broker."""

    def __init__(self, clock: Clock, on_sooner: Callable[[], None]) -> None:
        """`on_sooner` is called when the result of `deadline_ms` has become earlier."""
        self._clock = clock
        self._on_sooner = on_sooner
        self._queue: list[tuple[int, int, Timer]] = []
        self._sequence = 0
        self._armed_count = 0

    def arm(self, timer: Timer, delay_ms: int) -> None:
        """Let the timer expire after `delay_ms`. Replaces the deadline that it has."""
        deadline_ms = self._clock.now_ms() + delay_ms
        if timer.deadline_ms is None:
            self._armed_count += 1
        timer.deadline_ms = deadline_ms
        if timer._queued_ms is None or deadline_ms < timer._queued_ms:
            self._push(timer, deadline_ms)

    def cancel(self, timer: Timer) -> None:
        """Disarm the timer. Idempotent."""
        if timer.deadline_ms is not None:
            timer.deadline_ms = None
            self._armed_count -= 1

    def discard(self, timer: Timer) -> None:
        """Disarm the timer for good, and break the reference cycle with its owner."""
        self.cancel(timer)
        timer.on_expired = lambda: None

    def deadline_ms(self) -> int | None:
        """Return the time at which `expire` must be called next. No timer may be due then."""
        return self._queue[0][0] if self._queue else None

    def expire(self) -> bool:
        """Call timers whose deadline has passed. Returns false if more of them may be due."""
        now_ms = self._clock.now_ms()
        queue = self._queue
        for _ in range(EXPIRED_AT_ONCE):
            if not queue or queue[0][0] > now_ms:
                return True
            queued_ms, _, timer = heapq.heappop(queue)
            if timer._queued_ms != queued_ms:
                continue  # the timer has an earlier entry
            timer._queued_ms = None
            if timer.deadline_ms is None:
                continue
            if timer.deadline_ms > now_ms:
                self._push(timer, timer.deadline_ms)
                continue
            self.cancel(timer)
            timer.on_expired()
        return False

    def _push(self, timer: Timer, deadline_ms: int) -> None:
        self._sequence += 1
        timer._queued_ms = deadline_ms
        entry = (deadline_ms, self._sequence, timer)
        heapq.heappush(self._queue, entry)
        if len(self._queue) > 2 * self._armed_count + 64:
            self._drop_stale()
        if self._queue[0] is entry:
            self._on_sooner()

    def _drop_stale(self) -> None:
        """Remove the entries of disarmed timers, to release their memory."""
        kept = []
        for entry in self._queue:
            queued_ms, _, timer = entry
            if timer._queued_ms == queued_ms:
                if timer.deadline_ms is None:
                    timer._queued_ms = None
                else:
                    kept.append(entry)
        heapq.heapify(kept)
        self._queue[:] = kept
