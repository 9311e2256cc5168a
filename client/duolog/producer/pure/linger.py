"""Decides when the open batches of a producer stop waiting for further records. No I/O.

A batch usually waits for `linger_ms`. But each batch costs the producer and the broker as much as
dozens of records. A program that sends quickly to many partitions would spend its time on batches
of one record. So while the producer cannot keep up, batches that are not full have a budget. While
it is used up, they wait longer, as long as the program keeps sending.
"""

from collections import deque
from typing import Any, Final

from .partition_queue import PartitionQueue

NEVER_MS: Final = 1 << 61
BATCHES_PER_MS: Final = 5
"""The budget for batches that are not full."""
CREDIT_MS: Final = 50
"""An unused budget accumulates for this long."""
MAX_HOLD_MS: Final = 200
MIN_CHARGED_COUNT: Final = 8
"""Fewer batches at a time would not become larger through a longer wait."""
MIN_PAUSE_MS: Final = 2
LOAD_WINDOW_MS: Final = 100
MAX_LOAD: Final = 0.15
"""Share of the time that sending may take. Opening batches and handling their results take about
three times as long, and the program needs the rest."""
HOLDING_FACTOR: Final = 3
"""While batches wait, window and limit are larger by this factor. A window must then span a whole
wait, and the fuller batches make the estimate too high."""


class SenderLoad:
    """Estimates whether the producer could keep up if each record had a batch of its own."""

    def __init__(self) -> None:
        self._since_ms = 0
        self._spent_ms = 0
        self._batch_count = 0
        self._record_count = 0
        self._keeps_up = False  # a program that begins with a burst loses no time

    def on_sent(self, batch_count: int, record_count: int, start_ms: int, end_ms: int) -> None:
        """Record the time in which the sender has encoded and written batches."""
        if not self._batch_count:
            self._since_ms = start_ms
        self._batch_count += batch_count
        self._record_count += record_count
        self._spent_ms += end_ms - start_ms

    def keeps_up(self, now_ms: int) -> bool:
        """Return whether the recent load is low enough."""
        window_ms = now_ms - self._since_ms
        factor = 1 if self._keeps_up else HOLDING_FACTOR
        if self._batch_count and window_ms >= factor * LOAD_WINDOW_MS:
            needed_ms = self._record_count * self._spent_ms / self._batch_count
            self._keeps_up = needed_ms < factor * MAX_LOAD * window_ms
            self._spent_ms = self._batch_count = self._record_count = 0
        return self._keeps_up


class Linger:
    """The open batches that wait, in the order of their starts."""

    def __init__(self, linger_ms: int, load: SenderLoad) -> None:
        self._load = load
        self.entries: deque[Any] = deque()
        """The end of each wait, with the batch and its queue. The batch may be closed by now."""
        self._pause_ms = max(linger_ms, MIN_PAUSE_MS)
        """The program has paused if it sends nothing for this long."""
        self._hold_end_ms = -NEVER_MS
        """The budget is used up until this time. A time in the past stands for unused budget."""
        self._check_ms = 0
        """Time of the next check for a pause."""
        self._seen_activity = -1
        """The argument `activity` of `take_due` at the last check for a pause."""

    def take_due(self, now_ms: int, activity: int) -> list[PartitionQueue]:
        """Return the queues whose open batch has waited enough.

        `activity` is a number that stays the same only while the program has paused.
        """
        due: list[PartitionQueue] = []
        if not self.entries or self.entries[0][0] > now_ms:
            return due
        is_over_budget = now_ms < self._hold_end_ms
        if is_over_budget and not self._has_paused(now_ms, activity):
            return due
        while self.entries and self.entries[0][0] <= now_ms:
            _, batch, queue = self.entries.popleft()
            if batch is queue.open and not batch.due:
                due.append(queue)
        if is_over_budget:
            self._hold_end_ms = -NEVER_MS  # the program may wait for these records
        elif len(due) >= MIN_CHARGED_COUNT and not self._load.keeps_up(now_ms):
            start_ms = max(self._hold_end_ms, now_ms - CREDIT_MS)
            self._hold_end_ms = min(start_ms + len(due) // BATCHES_PER_MS, now_ms + MAX_HOLD_MS)
        return due

    def _has_paused(self, now_ms: int, activity: int) -> bool:
        if now_ms < self._check_ms:
            return False
        if activity == self._seen_activity:
            return True
        self._seen_activity = activity
        self._check_ms = now_ms + self._pause_ms
        return False

    def deadline_ms(self) -> int:
        """Return when to call `take_due`."""
        if not self.entries:
            return NEVER_MS
        end_ms: int = self.entries[0][0]
        return max(end_ms, min(self._hold_end_ms, self._check_ms))
