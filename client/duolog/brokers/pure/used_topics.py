"""The topics whose metadata a client refreshes, and when it forgets one. No I/O.

Source: Kafka's `ProducerMetadata`, with its `metadata.max.idle.ms`.
"""

from collections.abc import Callable, Iterable
from typing import Final

IDLE_MS: Final = 300_000
"""Time without a use after which a topic is forgotten although it exists."""


class UsedTopics:
    """The names of these topics, with the time of their last use."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._used_ms: dict[str, int] = {}
        self._recent: set[str] = set()
        """The topics that were used since the last call of `remove_unused`."""
        self.names = self._used_ms.keys()

    def use(self, names: Iterable[str]) -> None:
        """Record that a call needs these topics now."""
        now_ms = self._now_ms()
        for name in names:
            self._used_ms[name] = now_ms
            self._recent.add(name)

    def remove(self, names: Iterable[str]) -> None:
        """Refresh these topics no longer."""
        for name in names:
            self._used_ms.pop(name, None)

    def remove_unused(self, kept: set[str], is_absent: Callable[[str], bool]) -> set[str]:
        """Remove and return the topics that are idle or deleted, except the `kept` ones."""
        candidates, self._recent = self.names - kept - self._recent, set()
        oldest_ms = self._now_ms() - IDLE_MS
        unused = {name for name in candidates if self._used_ms[name] < oldest_ms or is_absent(name)}
        self.remove(unused)
        return unused
