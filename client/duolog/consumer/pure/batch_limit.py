"""Limits the records of `getmany` for a program whose manual commits come too late. No I/O.

Such a program would get the same batch forever. The consumer cannot continue behind that batch,
because the program may have discarded its work after the failed commit.
"""

from typing import Final

RECOVERY_BATCH_COUNT: Final = 20
"""The limit doubles after this number of batches without a late commit."""


class BatchLimit:
    """Halves the batches from the second late one in a row."""

    def __init__(self) -> None:
        self.limit: int | None = None
        self._record_count = 0
        self._batches_since_late = RECOVERY_BATCH_COUNT

    def on_returned(self, record_count: int) -> None:
        """Record that the program has received a batch."""
        self._record_count = record_count
        self._batches_since_late += 1
        if self.limit and self._batches_since_late % RECOVERY_BATCH_COUNT == 0:
            self.limit = 2 * self.limit if record_count == self.limit else None

    def on_late_commit(self) -> None:
        """Record that the program has tried to commit after the loss of its partitions."""
        if self._batches_since_late == 1:
            self.limit = max(self._record_count // 2, 1)
        self._batches_since_late = 0
