"""The clock of test servers, which leaves out the time during which all of them stand still.

A debugger, or a long call of C code, stops the servers together with the test. With the system's
clock, their sessions would then expire. A server that the test pauses does lose its session,
because the other event loops of its cluster keep this clock running.
"""

from _thread import RLock
from asyncio import AbstractEventLoop
from typing import Final

from duolog_runtime.clocks import Clock

_TICK_SECONDS: Final = 0.1
_MAX_STEP_MS: Final = 500


class AwakeClock:
    """A `Clock` for all threads. It advances by at most half a second between two readings."""

    def __init__(self, real: Clock) -> None:
        self._real = real
        self._lock = RLock()
        self._read_ms = self._now_ms = real.now_ms()
        self.loops: list[AbstractEventLoop] = []
        """Those that keep the clock running; the owner clears this list at its end."""

    def now_ms(self) -> int:
        """See `Clock`."""
        with self._lock:
            before_ms, self._read_ms = self._read_ms, self._real.now_ms()
            self._now_ms += min(self._read_ms - before_ms, _MAX_STEP_MS)
            return self._now_ms

    def wall_ms(self) -> int:
        """See `Clock`."""
        return self._real.wall_ms()

    def follow(self, loop: AbstractEventLoop) -> None:
        """Keep the real pace while a loop runs, even if its server is idle."""
        self.loops.append(loop)
        loop.call_soon_threadsafe(self._tick, loop)

    def _tick(self, loop: AbstractEventLoop) -> None:
        if loop in self.loops:
            self.now_ms()
            loop.call_later(_TICK_SECONDS, self._tick, loop)
