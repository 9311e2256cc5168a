"""Rate-limits the logging of events that clients can cause at will, such as failed logins.

Only the first events of each period are logged. One further line counts the omitted ones.
"""

import asyncio
from collections import Counter
from typing import Any, Final, Literal

from duolog_runtime.logs import Logger

PERIOD_SECONDS: Final = 10.0
MAX_LINES: Final = 10
"""Maximum number of lines for one event in a period."""
_MAX_CHARS: Final = 300


def one_line(error: BaseException | str) -> str:
    """Return a short text of one line. The message can contain names that a client has sent."""
    return "".join([each if each.isprintable() else "?" for each in str(error)[:_MAX_CHARS]])


class LimitedLog:
    """Writes the first events of each period; a last line has the number of the omitted ones."""

    def __init__(self, loop: asyncio.AbstractEventLoop, log: Logger) -> None:
        self._loop = loop
        self._log = log
        self._counts: Counter[str] = Counter()
        """Number of events in this period, by name."""
        self._timer: asyncio.TimerHandle | None = None
        """Ends the period; None before its first event."""

    def write(self, level: Literal["info", "warning", "error"], event: str, **values: Any) -> None:
        """Write an event, or count it if the period has had too many with this name."""
        if self._timer is None:
            self._timer = self._loop.call_later(PERIOD_SECONDS, self.end_period)
        self._counts[event] += 1
        if self._counts[event] <= MAX_LINES:
            getattr(self._log, level)(event, **values)

    def omits(self, event: str) -> bool:
        """Count an event and return true if `write` would omit it, so that it needs no values."""
        is_omitted = self._counts[event] >= MAX_LINES
        self._counts[event] += is_omitted
        return is_omitted

    def end_period(self) -> None:
        """Write the numbers of omitted events. The next event starts a new period."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        counts, self._counts = self._counts, Counter()
        for event, count in counts.items():
            if count > MAX_LINES:
                self._log.info("events_omitted", omitted=event, count=count - MAX_LINES)
