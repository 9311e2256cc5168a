"""Takes fetched records from a consumer's buffer, from each partition in turn.

The module notes which asyncio task received the records. With these notes, `hand_over.py` can wait
until the program has finished processing them. The build compiles this module.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from typing import Any, Final

from duolog_protocol.types import TopicPartition

from ..clock import Clock
from ..core.fetch_positions import Decoder, PartitionPosition

YIELD_MS: Final = 5
"""Time for which records are returned without a turn of the event loop."""
MAX_YIELDS: Final = 10
"""Maximum number of turns after a slow handler. A heartbeat with its response needs several."""
_MONOTONIC: Final[Any] = time.CLOCK_MONOTONIC
_read_clock_ns: Final = time.clock_gettime_ns
_current_task: Final = asyncio.current_task
_RELEASE_WAITER: Final = getattr(asyncio.tasks, "_release_waiter", object())


class RecordTaker:
    """Gives each partition and the event loop their turns, and tracks the records in progress."""

    def __init__(self, decoder: Decoder, clock: Clock | None) -> None:
        """`clock` is None for the clock of the system."""
        self._decoder = decoder
        self._clock = clock
        self._turn = 0
        """Index of the partition from which the next call returns records first."""
        self._yielded_ms = 0
        self.in_progress: dict[PartitionPosition, list[asyncio.Task[Any]]] = {}
        """The partitions with records in progress, each with the tasks that received them."""
        self._reader: asyncio.Task[Any] | None = None
        """The task that has received the last records."""
        self._loop: Any = None
        self.current: PartitionPosition | None = None
        """The only partition with a record in progress, while `take_next` may continue there."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy that of an unstarted consumer. By itself, `copy` cannot create a compiled object."""
        return RecordTaker, (self._decoder, self._clock)

    def take(
        self, candidates: list[PartitionPosition], limit: int
    ) -> dict[TopicPartition, list[Any]]:
        """Return at most `limit` records, or raise the error of the partition whose turn it is."""
        found: dict[TopicPartition, list[Any]] = {}
        first, count, self.current = self._turn, len(candidates), None
        for turn in range(first, first + count):
            state = candidates[turn % count]
            if state.is_paused or state.is_held or not (state.has_records or state.has_failed):
                continue
            response_count = state.response_count
            self._turn = turn + 1
            records = state.take(limit, self._decoder, may_raise=not found)
            if records:
                found[state.topic_partition] = records
                self.in_progress[state] = callers = calling_tasks()
                self._reader, self._loop = callers[0], callers[0].get_loop()
                limit -= len(records)
            if state.has_failed and found:
                self._turn = turn  # the next call raises it
                break
            if not limit:
                if state.has_records and state.response_count == response_count:
                    self._turn = turn
                    self.current = state if len(self.in_progress) == 1 else None
                break
        return found

    def take_next(self) -> Any:
        """Return the next record of `current` to the same task; None if that needs `take`."""
        state = self.current
        if state is None or _current_task(self._loop) is not self._reader:
            return None
        if self._now_ms() - self._yielded_ms >= YIELD_MS:
            return None
        response_count = state.response_count
        record = state.take_next(self._decoder)
        if state.response_count != response_count:  # only markers were left of a response
            self.current, self._turn = None, self._turn + 1
        return record

    def _now_ms(self) -> int:
        if self._clock is not None:
            return int(self._clock.now_ms())
        now_ns: int = _read_clock_ns(_MONOTONIC)  # faster than `SystemClock.now_ms`
        return now_ns // 1_000_000

    def finish(self, states: Iterable[PartitionPosition] | None = None) -> None:
        """Record that the program has handled the records of these partitions; None means all."""
        self.current = None
        for each in list(self.in_progress if states is None else states):
            each.in_progress_start = None
            self.in_progress.pop(each, None)

    def due_yield_count(self) -> int:
        """Return how often the caller must let other tasks run before it takes records."""
        return min((self._now_ms() - self._yielded_ms) // YIELD_MS, MAX_YIELDS)

    def on_yielded(self) -> None:
        """Record that other tasks have just run."""
        self._yielded_ms = self._now_ms()


def calling_tasks() -> list[asyncio.Task[Any]]:
    """Return the current task, and its caller if `wait_for` of Python 3.11 has started it."""
    task: Any = _current_task()
    for callback, _ in getattr(task, "_callbacks", None) or ():
        if getattr(callback, "func", None) is _RELEASE_WAITER:
            return [task, *[wake.__self__ for wake, _ in callback.args[0]._callbacks or ()]]
    return [task]
