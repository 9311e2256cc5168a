"""Sums up the log events about single partitions, of which one operation can cause thousands."""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

BURST_SECONDS: Final = 1.0
FEW_EVENTS: Final = 3
"""A burst of up to this many events needs no summary."""


class PartitionBurst:
    """Counts the events of one second, from the first of them."""

    def __init__(self, report: Callable[[int, dict[str, int]], None]) -> None:
        """`report` gets the number of partitions, and that of each event."""
        self._report = report
        self._events: Counter[str] = Counter()
        self._partitions: set[tuple[str, int]] = set()

    def add(self, event: str, topic: str, partition: int) -> bool:
        """Count an event, and return whether a summary can stand in for it."""
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:  # a disk thread
            return False

        if not self._events:
            loop.call_later(BURST_SECONDS, self.end)
        self._events[event] += 1
        self._partitions.add((topic, partition))
        return self._events.total() > FEW_EVENTS

    def end(self) -> None:
        """Report the burst if it was long. Idempotent."""
        if self._events.total() > FEW_EVENTS:
            self._report(len(self._partitions), dict(self._events))
        self._events.clear()
        self._partitions.clear()
