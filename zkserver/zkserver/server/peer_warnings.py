"""Logs problems on the connections between servers, with a limited rate.

The rate is limited separately for each kind of problem and each server. It is not limited by the
text of the message, because an unknown client can influence that text and so evade the limit.
"""

from typing import Final

from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

INTERVAL_MS: Final = 5_000
"""Length of the interval for the rate limit."""
MAX_REASONS: Final = 4
"""Maximum number of different reasons that are logged per interval, event and server."""


class _Interval:
    """The warnings that were logged in the current interval."""

    __slots__ = ("end_ms", "left_out", "reasons")

    def __init__(self, end_ms: int, left_out: int) -> None:
        self.end_ms = end_ms
        self.reasons: set[str] = set()
        self.left_out = left_out


class PeerWarnings:
    """Logs warnings about the other servers."""

    def __init__(self, clock: Clock, log: Logger) -> None:
        self._clock = clock
        self._log = log
        self._intervals: dict[tuple[str, int], _Interval] = {}
        """One entry per event and server."""

    def log(self, event: str, server_id: int, reason: BaseException, **more: str) -> None:
        """Log a problem unless the limit is reached. `server_id`: the server concerned, or 0.

        Each line contains the number of warnings that were left out before it.
        """
        now_ms = self._clock.now_ms()
        interval = self._intervals.get((event, server_id))
        if interval is None or now_ms >= interval.end_ms:
            left_out = 0 if interval is None else interval.left_out
            interval = self._intervals[event, server_id] = _Interval(now_ms + INTERVAL_MS, left_out)
        text = str(reason) or type(reason).__name__
        if text in interval.reasons or len(interval.reasons) >= MAX_REASONS:
            interval.left_out += 1
            return
        interval.reasons.add(text)
        values: dict[str, object] = {**more}
        if server_id:
            values["server"] = server_id
        if interval.left_out:
            values["left_out"] = interval.left_out
            interval.left_out = 0
        self._log.warning(event, reason=text, **values)
