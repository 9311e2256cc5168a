"""Shows the groups of this broker where the logs of its replicas start, after each deletion.

A group then remembers the records that were deleted before it had committed them. The search starts
from the deletion, so that commits need no check. It covers only partitions with a replica here.
"""

import asyncio
from collections.abc import Iterator
from typing import Final

from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock

from .group_coordinator import GroupCoordinator
from .pure.partition_names import PartitionName

STEP_COST: Final = 1_000
"""Number of groups and offsets that one turn of the event loop visits."""
_PAUSE_SECONDS_PER_COST: Final = 50e-6
"""A visit takes about 1 µs, so frequent deletions cost a few percent of a core at most."""


class DeletionWatch:
    """Runs one search at a time. Deletions during a search wait for the next one."""

    def __init__(self, groups: GroupCoordinator, clock: Clock) -> None:
        self._groups = groups
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self._starts: dict[PartitionName, int] = {}
        """The log starts that have moved since the last search began."""
        self._is_busy = False

    def on_start_moved(self, key: TopicPartition, log_start_offset: int) -> None:
        """Schedule a search for the groups whose commit is below this offset."""
        self._starts[key.topic, key.partition] = log_start_offset
        if not self._is_busy:
            self._is_busy = True
            self._loop.call_soon(self._begin)

    def _begin(self) -> None:
        starts, self._starts = self._starts, {}
        self._is_busy = bool(starts)
        if starts:
            self._continue(self._search(starts), total_cost=0)

    def _search(self, starts: dict[PartitionName, int]) -> Iterator[int]:
        now_ms = self._clock.wall_ms()
        for coordinator in self._groups.coordinators:
            for group in list(coordinator.groups.values()):
                yield 1 + group.offsets.note_log_starts(starts, now_ms)

    def _continue(self, search: Iterator[int], total_cost: int) -> None:
        if self._groups.is_stopped:
            return
        step_cost = 0
        for cost in search:
            step_cost += cost
            if step_cost >= STEP_COST:
                self._loop.call_soon(self._continue, search, total_cost + step_cost)
                return
        self._loop.call_later((total_cost + step_cost) * _PAUSE_SECONDS_PER_COST, self._begin)
