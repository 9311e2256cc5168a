"""Tells a connection whether other connections use the event loop too. The build compiles this."""

from typing import Final

RECENT_SECONDS: Final = 0.05
SETUP_REQUESTS: Final = 16
"""The first requests of a connection do not count, because a lone client opens several."""


class Neighbours:
    """Remembers the last requests of the last two connections."""

    def __init__(self) -> None:
        self.slow_readers: set[object] = set()
        """The connections with large responses that have not proved quick."""
        self._last_link = 0
        self._last_s = -1.0
        self._other_s = -1.0

    def on_request(self, link: int, now_s: float) -> None:
        """Record a request on the connection with this id."""
        if link != self._last_link:
            self._last_link, self._other_s = link, self._last_s
        self._last_s = now_s

    def are_active(self, link: int, now_s: float) -> bool:
        """Return whether another connection than this one has just sent a request."""
        other_s = self._other_s if link == self._last_link else self._last_s
        return now_s - other_s < RECENT_SECONDS
