"""Notices when the console's own event loop was blocked, so that a timeout proves nothing."""

import time
from collections.abc import Callable
from typing import Final

TICK_SECONDS: Final = 0.1
_MIN_STALL_SECONDS: Final = 0.5
"""Half of the console's shortest timeout."""


class LoopStalls:
    """Adds up how late the calls of `on_tick` are."""

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._tick_at = now()
        self._earlier_seconds = 0.0

    def on_tick(self) -> None:
        """Call this every TICK_SECONDS."""
        self._earlier_seconds = self._total_seconds()
        self._tick_at = self._now()

    def watch(self) -> Callable[[], bool]:
        """Return a test of whether the loop has been blocked for much of the time from now on."""
        start = self._now()
        before_seconds = self._total_seconds()

        def was_blocked() -> bool:
            limit_seconds = max(_MIN_STALL_SECONDS, (self._now() - start) / 3)
            return self._total_seconds() - before_seconds > limit_seconds

        return was_blocked

    def _total_seconds(self) -> float:
        # A timeout can fire before the tick that the same stall has delayed.
        return self._earlier_seconds + max(self._now() - self._tick_at - TICK_SECONDS, 0)
