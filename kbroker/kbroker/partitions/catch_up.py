"""Estimates when a handover can pause writes, and throttles producers that outrun it. No I/O.

A pause lasts until the ISR has copied its backlog. It will be short if the ISR has just copied that
many bytes in a short time. Bytes count instead of offsets, because records differ widely in size.

The model is the live migration of a virtual machine, which slows a guest that outruns the copy.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from duolog_protocol.tuples import NamedTuple

SHORT_PAUSE_MS: Final = 500
"""Expected pause that is acceptable while the backlog is shrinking."""
MAX_PAUSE_MS: Final = 1_500
"""Time for which a paused leader waits for the ISR, if the move has an alternative."""
LONG_PAUSE_MS: Final = 5_000
"""Expected pause that a stop accepts for a follower without which writes would be rejected."""
ROUND_MS: Final = 1_000
"""Minimum time over which the rates of the producers and the ISR are compared."""


class Backlog(NamedTuple):
    """A leader's log at one moment."""

    log_end_offset: int
    appended_bytes: int
    """Total size of the batches that the leader has appended."""
    lag_bytes: int
    """Size of the batches that some member of the ISR lacks."""
    fits_one_fetch: bool = False
    """Whether a follower can get all these batches at once."""

    @property
    def copied_bytes(self) -> int:
        """A counter of the ISR's progress; only its differences mean something."""
        return self.appended_bytes - self.lag_bytes


class CatchUp:
    """The race between the producers and one ISR."""

    def __init__(self, backlog: Backlog, now_ms: int) -> None:
        self._recent = deque([(now_ms, backlog.copied_bytes)])
        """Time and `copied_bytes` of each advance within the acceptable pause."""
        self._start = backlog
        self._start_ms = now_ms
        self._round_start = backlog
        self._round_start_ms = now_ms
        self.is_end_near = False
        self.fits_long_pause: bool | None = None
        """Whether the ISR should copy its backlog within `LONG_PAUSE_MS`; None at first."""
        self.load = 0.0
        """Bytes appended per byte copied, in the last round."""
        self.lost_rounds_count = 0
        """Number of rounds in which the ISR has hardly gained on the producers."""
        self.delay_ms_per_byte = 0.0
        """The throttle that would let the ISR gain."""

    def on_progress(self, backlog: Backlog, now_ms: int) -> None:
        """Record that the ISR has stored more records."""
        copied_bytes = backlog.copied_bytes - self._round_start.copied_bytes
        if now_ms >= self._round_start_ms + ROUND_MS and copied_bytes > 0:
            self._end_round(backlog, copied_bytes, now_ms)

        # Without a throttle, a backlog that has stopped shrinking is as small as it will get.
        pause_ms = SHORT_PAUSE_MS
        if self.lost_rounds_count:
            pause_ms = 2 * SHORT_PAUSE_MS if self.delay_ms_per_byte else MAX_PAUSE_MS
        self._recent.append((now_ms, backlog.copied_bytes))
        while self._recent[0][0] < now_ms - pause_ms:
            self._recent.popleft()
        self.is_end_near = backlog.lag_bytes <= backlog.copied_bytes - self._recent[0][1]

        # The rate of a follower that waits for slow syncs shows only how little was written.
        total_bytes = backlog.copied_bytes - self._start.copied_bytes
        elapsed_ms = now_ms - self._start_ms
        is_fast_enough = backlog.lag_bytes * elapsed_ms <= total_bytes * LONG_PAUSE_MS
        self.fits_long_pause = is_fast_enough or backlog.fits_one_fetch

    def _end_round(self, backlog: Backlog, copied_bytes: int, now_ms: int) -> None:
        self.load = (backlog.appended_bytes - self._round_start.appended_bytes) / copied_bytes
        copy_ms_per_byte = (now_ms - self._round_start_ms) / copied_bytes
        self._round_start = backlog
        self._round_start_ms = now_ms
        if self.load <= 0.75:
            return
        self.lost_rounds_count += 1

        # A follower with slow syncs is always one round behind, however little is written.
        # Otherwise each connection gets half of the ISR's rate, and less if there are several.
        if backlog.lag_bytes > 1.5 * copied_bytes:
            self.delay_ms_per_byte = 2 * max(copy_ms_per_byte, self.delay_ms_per_byte)
