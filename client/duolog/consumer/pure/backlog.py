"""The records that `Consumer.run` has taken from a partition, and the jobs that hold them. No I/O.

A *job* is the work for one call of the handler: one record, or a batch. A partition that *drains*
starts only records before its last started one. Its committed offset then covers all finished
records, also for other clients.
"""

from collections import deque
from typing import Any, Final

from ...brokers.pure.handler_sends import HandlerSends
from .fetch_positions import PartitionPosition

RECORD_BYTES: Final = 500
"""Estimated memory of a queued record, without key, value and headers."""


class QueuedRecord:
    """One record on its way through a handler."""

    def __init__(self, backlog: Backlog, record: Any, number: int, key: bytes | None) -> None:
        self.backlog = backlog
        self.record: Any = record
        """The record with its stored bytes; None after it has ended."""
        self.number = number
        self.key = key
        """Records of one partition with equal keys run in order; None waits for no other record."""
        self.successor: QueuedRecord | None = None
        self.progress = backlog.state.progress
        self.finished = self.progress.finished
        offset: int = record.offset
        self.span = self.progress.on_returned(offset, offset + 1)
        self.size_bytes = RECORD_BYTES + len(record.key or b"") + len(record.value or b"")
        for _, value in record.headers:
            self.size_bytes += len(value or b"")
        self.added_ms = 0
        self.max_job_size = 1
        """Maximum number of records in a job with this one. Each split of a batch lowers it."""
        self.failure_count = 0
        """Number of used attempts of the job that begins with this record."""
        self.has_predecessor = False
        self.is_in_job = False
        self.is_started = False
        self.is_dropped = False
        """The record must not start, and its end finishes nothing."""
        self.is_skipped = False
        """`on_deserializer_error` has accepted the record, so no handler gets it."""


class Job:
    """The records for one call of the handler, from the oldest one."""

    def __init__(self, records: list[QueuedRecord], is_part: bool) -> None:
        self.records = records
        self.number = records[0].number
        self.is_part = is_part
        """The job has records of a batch that was split."""
        self.is_deserializing = False
        """The last attempt has not reached the handler."""
        self.is_cancelled = False
        self.sends: HandlerSends | None = None
        """The records that the last attempt has sent."""
        self.first_start = 0
        self.start = 0
        """The places of its first and its latest attempt in the order of all starts."""
        self.outage_count = 0
        """Number of consecutive attempts that have raised an exception of `retry_forever`."""
        self.delay_ms = 0
        self.due_ms = 0
        self.failure_text = ""
        self.logged_types: tuple[type[Exception], ...] = ()
        """The exceptions of `retry_forever` that were logged as warnings for this job."""

    def handled_count(self) -> int:
        """Return the number of records that the handler gets."""
        return sum(not each.is_skipped for each in self.records)

    def is_dropped(self) -> bool:
        """Return whether the result of this job no longer matters."""
        return all(each.is_dropped for each in self.records)


class Backlog:
    """The queued records of one partition, from the first one that has not ended."""

    def __init__(self, state: PartitionPosition) -> None:
        self.state = state
        self.records: deque[QueuedRecord] = deque()
        self.last_of_key: dict[bytes, QueuedRecord] = {}
        self.deferred: list[QueuedRecord] = []
        """Records whose turn came while the partition was paused or moving."""
        self.pending_count = 0
        """Number of records that have not ended."""
        self.running_count = 0
        """Number of records whose handlers run, or whose sends are not stored yet."""
        self.retrying_count = 0
        """Number of records between two attempts."""
        self.outage_count = 0
        """Number of records between two attempts that wait for the end of an outage."""
        self.last_started = 0
        self.size_bytes = 0

    def is_drained(self) -> bool:
        """Return whether all records up to the last started one have ended, or cannot end soon."""
        if not self.records or self.outage_count:
            return True
        return self.records[0].number > self.last_started

    def end_drain(self) -> None:
        """Start no further record while the partition drains."""
        self.last_started = 0

    def abandon(self) -> None:
        """Leave the unfinished records to a later reader."""
        for each in self.records:
            each.is_dropped = True
            each.progress.on_abandoned(each.span)

    def skip_waiting(self) -> None:
        """Drop the records that have not started, because the program has set another position."""
        for each in self.records:
            if not each.is_started:
                each.is_dropped = True
                each.progress.on_finished(each.span)
