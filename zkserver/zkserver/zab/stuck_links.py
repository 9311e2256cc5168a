"""Detects a leader whose network delivers votes and pings, but drops large messages.

A connection that loses a large packet, as with a wrong MTU, carries nothing further. It times out,
and the follower connects again at once. Such a leader has the longest log, so it would win each
election, and no large write could succeed.

If that has happened to a quorum of followers, the leader ends its term and stays out of the next
election. To the other servers it looks like a stopped server, so no rule of ZAB changes.
"""

from typing import Final

_REMEMBERED_TIMEOUTS: Final = 10


class StuckLinks:
    """Remembers which followers recently timed out and then reconnected, across elections."""

    def __init__(self, sync_limit_ms: int) -> None:
        self._limit_ms = sync_limit_ms
        self._silent_at_ms: dict[int, int] = {}
        self._stuck_at_ms: dict[int, int] = {}

    def on_silence(self, server_id: int, now_ms: int) -> None:
        """Record that the link to a learner is about to time out, at either end."""
        self._silent_at_ms[server_id] = now_ms

    def on_connected(self, server_id: int, now_ms: int, *, is_serving: bool) -> None:
        """Record that a learner has connected, and decide whether its previous link was stuck.

        A reconnect right after a timeout shows that the learner was alive and only the link had
        stopped delivering. A later reconnect is ambiguous, because the learner may have paused. It
        counts only if we don't serve clients (`is_serving`), whom a needless election would
        disturb.
        """
        window_ms = self._limit_ms // 3 if is_serving else 2 * self._limit_ms
        silent_at_ms = self._silent_at_ms.pop(server_id, None)
        if silent_at_ms is not None and now_ms - silent_at_ms <= window_ms:
            self._stuck_at_ms[server_id] = now_ms

    def recent(self, now_ms: int) -> set[int]:
        """Return the ids of the servers that recently timed out and then reconnected."""
        since_ms = now_ms - _REMEMBERED_TIMEOUTS * self._limit_ms
        return {server_id for server_id, at_ms in self._stuck_at_ms.items() if at_ms >= since_ms}

    def clear(self) -> None:
        """Forget the stuck connections, once this leader has stepped down because of them."""
        self._stuck_at_ms.clear()
