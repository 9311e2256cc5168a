"""The two clocks that are passed to all code that needs the time.

`now_ms` is monotonic and used for all deadlines. `wall_ms` is the time of day. It is written into
transactions and records, can jump, and is never compared with `now_ms`.

Servers can run inside a test that patches the module `time`. `RealClock` ignores such patches, as a
server in a container would: it reads the time through `clock_gettime_ns`, which freezegun does not
patch, or through the C library, which time-machine does not patch.
"""

import sys
from typing import Protocol

from .system import MONOTONIC, REALTIME, c_clock, read_clock_ns


class Clock(Protocol):
    """Interface of a source of time."""

    def now_ms(self) -> int:
        """Return the ms since an arbitrary moment.

        Never decreases, even if the system time is changed.
        """
        ...

    def wall_ms(self) -> int:
        """Return the ms since 1970-01-01 UTC. Can jump forward and back."""
        ...


class RealClock:
    """The clocks of the operating system."""

    __slots__ = ()

    def now_ms(self) -> int:
        read = c_clock() if "time_machine" in sys.modules else read_clock_ns
        return read(MONOTONIC) // 1_000_000

    def wall_ms(self) -> int:
        read = c_clock() if "time_machine" in sys.modules else read_clock_ns
        return read(REALTIME) // 1_000_000


class ManualClock:
    """Clocks that change only on request, for tests and simulations."""

    __slots__ = ("_now_ms", "_wall_ms")

    def __init__(self, now_ms: int = 1_000, wall_ms: int = 1_700_000_000_000) -> None:
        self._now_ms = now_ms
        self._wall_ms = wall_ms

    def now_ms(self) -> int:
        return self._now_ms

    def wall_ms(self) -> int:
        return self._wall_ms

    def advance(self, elapsed_ms: int) -> None:
        """Advance both clocks."""
        assert elapsed_ms >= 0, elapsed_ms
        self._now_ms += elapsed_ms
        self._wall_ms += elapsed_ms

    def jump_wall(self, by_ms: int) -> None:
        """Change the time of day without affecting deadlines."""
        self._wall_ms += by_ms
