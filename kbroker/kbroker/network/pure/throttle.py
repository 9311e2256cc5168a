"""The replication throttle: limits the rate at which replicas outside the ISR copy records.

The rate is a setting of the broker. It limits the total traffic of the throttled replicas. These
are the replicas in the topic settings `leader.replication.throttled.replicas` and
`follower.replication.throttled.replicas`.

Source: KIP-73.
"""

from functools import lru_cache
from typing import Final

from ...metadata.setting_types import INT64_MAX, elements

SLICE_MS: Final = 200
"""A throttled fetch gets at most the bytes that the rate allows in this time, or one batch."""


class Throttle:
    """The rate limit for a broker's throttled replication, either as leader or as follower."""

    __slots__ = ("_counted_ms", "_debt_bytes", "rate")

    def __init__(self) -> None:
        self.rate = INT64_MAX
        """Maximum bytes per second. A change applies at once."""
        self._debt_bytes = 0.0
        """Copied bytes that the rate had not yet covered at the time `_counted_ms`."""
        self._counted_ms = 0

    def applies_to(self, replicas: str, partition: int, broker_id: int) -> bool:
        """Return whether a rate is set, and the `*.throttled.replicas` list has this replica."""
        if self.rate == INT64_MAX or not replicas:
            return False
        return replicas == "*" or f"{partition}:{broker_id}" in _named(replicas)

    def allowed_bytes(self, now_ms: int) -> int:
        """Return how many bytes may be copied now; 0 means that the replica must wait."""
        earned_bytes = (now_ms - self._counted_ms) * self.rate / 1000
        self._debt_bytes = max(self._debt_bytes - earned_bytes, 0)
        self._counted_ms = now_ms
        return max(int(1 + self.rate * SLICE_MS / 1000 - self._debt_bytes), 0)

    def count(self, size_bytes: int) -> None:
        """Record copied bytes; a negative number corrects an earlier estimate."""
        self._debt_bytes += size_bytes


@lru_cache(maxsize=1024)
def _named(replicas: str) -> frozenset[str]:
    return frozenset(elements(replicas))
