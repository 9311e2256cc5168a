"""Estimates when a leader can pause writes so that its followers catch up for a handover. No I/O.

A handover is a planned change of leader. Its pause lasts until the ISR has copied its backlog, and
will be short if the ISR has just copied that many bytes in a short time. The estimate counts bytes
instead of offsets, because records differ widely in size.

This module also computes a throttle for producers that write faster than the ISR copies. The model
is the live migration of a virtual machine, which slows a guest that outruns the copy.
"""

from collections import deque
from typing import Final

from duolog_protocol.tuples import NamedTuple

SHORT_PAUSE_MS: Final = 500
"""Longest expected pause of writes that a leader accepts while its followers' lag is shrinking."""
MAX_PAUSE_MS: Final = 1_500
"""Maximum time that a leader pauses writes for its ISR, if the change of leader can be
postponed."""
LONG_PAUSE_MS: Final = 5_000
"""Longest expected pause of writes that a stopping leader accepts, to wait for a follower that is
needed for `min.insync.replicas`."""
ROUND_MS: Final = 1_000
"""Minimum time over which the rates of the producers and the ISR are compared."""


class Backlog(NamedTuple):
    """A snapshot of a leader's log end, and of how many bytes its in-sync followers lack."""

    log_end_offset: int
    appended_bytes: int
    """Total size of the batches that the leader has appended."""
    lag_bytes: int
    """Size of the batches that some member of the ISR lacks."""
    fits_one_fetch: bool = False
    """Whether one fetch response can hold all batches that the ISR lacks."""

    @property
    def copied_bytes(self) -> int:
        """Bytes that the whole ISR has replicated. Only differences of this counter are useful."""
        return self.appended_bytes - self.lag_bytes


class CatchUp:
    """Compares the producers' write rate with the rate at which a partition's ISR replicates."""

    def __init__(self, backlog: Backlog, now_ms: int) -> None:
        self._recent = deque([(now_ms, backlog.copied_bytes)])
        """Time and `copied_bytes` of each recent advance of the ISR, going back as far as the
        longest acceptable pause of writes."""
        self._start = backlog
        self._start_ms = now_ms
        self._round_start = backlog
        self._round_start_ms = now_ms
        self.is_end_near = False
        self.fits_long_pause: bool | None = None
        """Whether the ISR should copy its backlog within `LONG_PAUSE_MS`; None at first."""
        self.load = 0.0
        """Bytes that producers wrote per byte that the ISR replicated, in the last interval."""
        self.lost_rounds_count = 0
        """Number of measuring intervals in which the ISR has hardly gained on the producers."""
        self.delay_ms_per_byte = 0.0
        """Delay per produced byte that would let the followers catch up; 0 means no throttle."""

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
