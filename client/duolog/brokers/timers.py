"""Timers, time limits and background work that are cheap enough to use for every request.

Nearly every timeout is cancelled long before it expires. All timers of one client therefore share
one timer of the event loop, which is set again only when a new deadline is earlier than its current
one. The build compiles this module with mypyc.
"""

import asyncio
import contextvars
from collections.abc import Callable
from typing import Any, Final

from duolog_runtime.net.connection import ClientLink
from duolog_runtime.net.request_progress import RequestProgress

from ..clock import Clock

LOOK_MS: Final = 170
"""Interval between two looks at a request that is late. The third one finds it overdue."""
_current_task: Final = asyncio.current_task


class Timers:
    """The timers of one client object."""

    def __init__(self) -> None:
        self._context = contextvars.copy_context()
        self._deadlines: dict[Callable[[], object], float] = {}
        """The time of the event loop at which each callback is due."""
        self._handle: asyncio.TimerHandle | None = None
        self._handle_at = 0.0

    def start(self, loop: Any, delay_ms: float, callback: Callable[[], object]) -> None:
        """Call `callback` after a delay. This replaces an earlier timer with the same callback."""
        now: float = loop.time()
        self._deadlines[callback] = at = now + delay_ms / 1000
        if self._handle is None or at < self._handle_at:
            self._schedule(loop, at)

    def cancel(self, callback: Callable[[], object]) -> None:
        """Cancel the timer of a callback, if it has one."""
        self._deadlines.pop(callback, None)

    def limit(self, limit_ms: float | None) -> TimeLimit:
        """Return a block for `with` that works like `asyncio.timeout`; None means unlimited."""
        return TimeLimit(self, limit_ms)

    def watch(self, limit_ms: float, first_ms: float, on_slow: Callable[[], float]) -> TimeLimit:
        """Like `limit`, but only the time in which its `link` makes no progress counts.

        After `first_ms` of that time it also calls `on_slow`, which returns its next delay.
        """
        time_limit = TimeLimit(self, limit_ms)
        time_limit.on_slow = on_slow
        time_limit.slow_ms = first_ms
        time_limit.step_ms = min(first_ms, limit_ms) / 2
        return time_limit

    def resume(self, loop: Any) -> None:
        """Set the timer of the event loop again, in case a signal has ended its callback."""
        if self._deadlines:
            self._schedule(loop, min(self._deadlines.values()))

    def close(self) -> None:
        """Release the timer of the event loop, unless a call still depends on it."""
        if self._handle is not None and not self._deadlines:
            self._handle.cancel()
            self._handle = None

    def _schedule(self, loop: Any, at: float) -> None:
        if self._handle is not None:
            self._handle.cancel()
        self._handle_at = at
        self._handle = loop.call_at(at, self._expire, loop, context=self._context)

    def _expire(self, loop: Any) -> None:
        deadlines, self._handle = self._deadlines, None
        now = max(self._handle_at, loop.time())  # uvloop rounds its timers to whole ms
        due = sorted(
            [each for each in deadlines if deadlines[each] <= now], key=deadlines.__getitem__
        )
        for each in due:
            del deadlines[each]
        if deadlines:
            self._schedule(loop, min(deadlines.values()))
        for each in due:
            each()


class TimeLimit:
    """Cancels the current task after a time, and raises TimeoutError at the end of the block."""

    def __init__(self, timers: Timers, limit_ms: float | None) -> None:
        self._timers = timers
        self._limit_ms = limit_ms
        self._task: Any = None
        self._cancel_count = 0
        """Number of cancellations that were requested before the block."""
        self.has_expired = False
        self.on_slow: Callable[[], float] | None = None
        self.step_ms = limit_ms or 0.0
        """The duration of the running timer."""
        self._passed_ms = 0.0
        self.slow_ms = 0.0
        self.link: ClientLink | None = None
        """The connection on which the block has sent its request."""
        self._progress: RequestProgress | None = None

    def __enter__(self) -> None:
        if self._limit_ms is not None:
            self._task = _current_task()
            self._cancel_count = self._task.cancelling()
            self._timers.start(self._task.get_loop(), self.step_ms, self)

    def __call__(self) -> None:
        """Expire, or report that the block is slow."""
        self._passed_ms += self.step_ms
        idle_ms = self._idle_ms()
        left_ms = (self._limit_ms or 0.0) - idle_ms
        if self.on_slow is not None and left_ms >= 1:
            delay_ms = self.on_slow() if idle_ms >= self.slow_ms else self.slow_ms / 2
            self.step_ms = min(delay_ms, left_ms)
            self._timers.start(self._task.get_loop(), self.step_ms, self)
        else:
            self.has_expired = True
            self._task.cancel()

    def _idle_ms(self) -> float:
        if self.link is None:
            return self._passed_ms
        if self._progress is None:
            self._progress = RequestProgress(self.link, 0)
        return float(self._progress.idle_ms(self._passed_ms))

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if not self.has_expired:
            self._timers.cancel(self)
        elif self._task.uncancel() <= self._cancel_count and isinstance(
            error, asyncio.CancelledError
        ):
            raise TimeoutError() from error


class RequestWatch:
    """The time without progress of a request whose owner is a `Worker`."""

    def __init__(self, link: ClientLink, since_ms: int, limit_ms: int) -> None:
        """The response is due from `since_ms` on, and times out after `limit_ms`."""
        self._link = link
        self._limit_ms = limit_ms
        self._step_ms = min(LOOK_MS, limit_ms // 2 + 1)
        self._progress: RequestProgress | None = None
        self.since_ms = since_ms
        """Start of the time without progress, as of the last look."""
        self.look_ms = since_ms + self._step_ms
        """Time of the next call of `look`."""

    def restart(self, since_ms: int) -> None:
        """Count no time before `since_ms`."""
        if since_ms > self.since_ms:
            self.since_ms, self._progress = since_ms, None
            self.look_ms = since_ms + self._step_ms

    def look(self, now_ms: int) -> int:
        """Return the time without progress. The next look is no later than the limit's end."""
        if self._progress is None:
            self._progress = RequestProgress(self._link, self.since_ms)
        idle_ms: int = self._progress.idle_ms(now_ms)
        self.since_ms = now_ms - idle_ms
        self.look_ms = now_ms + self._step_ms
        if idle_ms < self._limit_ms:
            self.look_ms = min(self.look_ms, self.since_ms + self._limit_ms)
        return idle_ms


class Worker:
    """Runs the iterations of a sender or a fetcher as callbacks, without a task switch.

    An iteration never awaits. Iterations run only while a task waits in `run`, and that task gets
    their exception.
    """

    def __init__(self, timers: Timers, clock: Clock, iterate: Callable[[int], int]) -> None:
        """`iterate` takes the time in ms, and returns the latest time of the next iteration."""
        self._timers = timers
        self._clock = clock
        self._iterate = iterate
        self._loop: Any = None
        self._context: Any = None
        self._ended: Any = None
        """The future for which `run` waits."""
        self._is_scheduled = self._is_iterating = False

    def run(self) -> asyncio.Future[None]:
        """Start the iterations. They continue until the returned future is cancelled or fails."""
        self._loop, self._context = asyncio.get_running_loop(), contextvars.copy_context()
        ended: asyncio.Future[None] = self._loop.create_future()
        ended.add_done_callback(lambda _ended: self._timers.cancel(self.wake))
        self._ended = ended
        self.iterate_now()
        return ended

    def wake(self) -> None:
        """Schedule an iteration for the next turn of the event loop."""
        if not self._is_scheduled and self._ended is not None and not self._ended.done():
            self._is_scheduled = True
            self._loop.call_soon(self._on_woken, context=self._context)

    def resume(self) -> None:
        """Run an iteration now, even if a signal's exception has cost the scheduled one."""
        if self._loop is not None:
            self._timers.resume(self._loop)
            self._on_woken()

    def _on_woken(self) -> None:
        self._is_scheduled = False
        self.iterate_now()

    def iterate_now(self, step: Callable[[int], object] | None = None) -> None:
        """Run an iteration, or only a `step` of it. During an iteration, schedule the next one."""
        if self._is_iterating or self._ended is None or self._ended.done():
            self.wake()
            return
        self._is_iterating = True
        try:
            now_ms = int(self._clock.now_ms())
            if step is not None:
                step(now_ms)
            else:
                delay_ms = min(max(self._iterate(now_ms) - now_ms, 0), 60_000)
                self._timers.start(self._loop, float(delay_ms), self.wake)
        except Exception as error:
            self._ended.set_exception(error)
        finally:
            self._is_iterating = False
