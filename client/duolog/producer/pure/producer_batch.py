"""A producer's batch of records for one partition, until it is acknowledged or has failed.

A batch is first open (records are added), then closed, then sent once or several times. Whenever
the batch gets a new sequence number, it is encoded once, into immutable `bytes` that are never
pooled or reused. A request that is still being sent therefore cannot contain records of another
batch (CVE-2026-35554).
"""

from typing import Any, Final

from duolog_protocol.errors import Error

from ...brokers.pure.handler_sends import HandlerSends

NO_SEQUENCE: Final = -1
NO_TASK: Final[Any] = object()

ESTIMATED_RECORD_OVERHEAD_BYTES: Final = 12
"""Size of the lengths and deltas of a record of some hundred bytes. Because this is an estimate, a
batch can be slightly larger than batch_size."""
MAX_RECORD_OVERHEAD_BYTES: Final = 21
BATCH_HEADER_BYTES: Final = 61

Header = tuple[str, bytes | None]
PendingRecord = tuple[int, bytes | None, bytes | None, tuple[Header, ...]]
"""(timestamp_ms, key, value, headers)"""


class PendingFlush:
    """Counts the batches that a flush waits for and calls `on_done` when all have a result."""

    __slots__ = ("on_done", "remaining")

    def __init__(self, on_done: Any) -> None:
        self.remaining = 0
        self.on_done = on_done

    def batch_done(self) -> None:
        """Count a batch that has its result."""
        self.remaining -= 1
        assert self.remaining >= 0, self.remaining
        if self.remaining == 0:
            self.on_done()


class ProducerBatch:
    """Records of one partition that are sent together and have one result."""

    __slots__ = (
        "attempts",
        "base_sequence",
        "caller_starts",
        "callers",
        "deadline_ms",
        "done",
        "due",
        "encoded",
        "flushes",
        "follows_gap",
        "handles",
        "in_flight",
        "last_error",
        "last_task",
        "partition",
        "producer_epoch",
        "producer_id",
        "records",
        "reserved_bytes",
        "retry_at_ms",
        "sent_as_head",
        "size_bytes",
        "target_bytes",
        "topic",
        "unanswered_count",
    )

    def __init__(self, topic: str, partition: int, deadline_ms: int, reserved_bytes: int) -> None:
        self.topic = topic
        self.partition = partition
        self.deadline_ms = deadline_ms
        """Time in ms at which delivery fails if the batch has no result."""
        self.reserved_bytes = reserved_bytes
        """Number of bytes reserved in buffer_memory until the batch has a result."""
        self.target_bytes = reserved_bytes
        """Size up to which the open batch takes further records."""
        self.records: list[Any] = []
        """Each record as a `PendingRecord`. That annotation would make compiled code copy them."""
        self.handles: list[Any] = []
        """The future of each record; None if the program has dropped it. See also `append_run`."""
        self.callers: list[Any] = []
        """Who has sent each run of records: a task, a thread or a `HandlerSends`."""
        self.caller_starts: list[int] = []
        """The index of each run's first record."""
        self.last_task: Any = NO_TASK
        """A task whose next record continues the last run."""
        self.size_bytes = BATCH_HEADER_BYTES
        """Estimated size before compression."""
        self.encoded: bytes | None = None
        self.producer_id = -1
        self.producer_epoch = -1
        self.base_sequence = NO_SEQUENCE
        self.attempts = 0
        self.unanswered_count = 0
        """Number of attempts that may have stored the records: without a response or without a
        clear one."""
        self.in_flight = False
        self.sent_as_head = False
        """When this batch was last sent, all numbered batches before it had a result."""
        self.follows_gap = False
        """An earlier batch was certainly never stored. The broker therefore cannot have stored this
        one under its current sequence number."""
        self.retry_at_ms = 0
        self.last_error: Error | None = None
        self.done = False
        self.due = False
        """The linger time is over, or a caller waits for the result."""
        self.flushes: list[PendingFlush | HandlerSends] = []

    @property
    def record_count(self) -> int:
        """Number of records in the batch."""
        return len(self.records)

    def handles_by_caller(self) -> list[tuple[Any, list[Any]]]:
        """Return each run of `handles` with its caller. That of the first run may be None."""
        runs: list[tuple[Any, list[Any]]] = []
        caller: Any = None
        start = 0
        for next_caller, end in zip(self.callers, self.caller_starts, strict=False):
            runs.append((caller, self.handles[start:end]))
            caller = next_caller
            start = end
        runs.append((caller, self.handles[start:]))
        return runs

    def number(self, producer_id: int, producer_epoch: int, base_sequence: int) -> None:
        """Assign the producer id, the epoch and the first sequence number."""
        assert self.base_sequence == NO_SEQUENCE, self.base_sequence
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.base_sequence = base_sequence
        self.encoded = None

    def unnumber(self) -> None:
        """Remove the sequence number. The batch was not stored under it and never will be."""
        assert not self.in_flight, (self.topic, self.partition, self.base_sequence)
        self.producer_id = self.producer_epoch = self.base_sequence = NO_SEQUENCE
        self.encoded = None
        self.follows_gap = False

    def split(self) -> tuple[ProducerBatch, ProducerBatch]:
        """Split a batch that the broker rejected as too large; the halves keep its numbering."""
        middle = len(self.records) // 2
        assert middle > 0, "a batch of one record cannot be split"
        share = self.reserved_bytes // 2
        first = self._part(0, middle, self.reserved_bytes - share)
        second = self._part(middle, len(self.records), share)
        for flush in self.flushes:
            flush.remaining += 1  # a flush now waits for two batches instead of one
        self.done = True
        self.records, self.handles, self.encoded = [], [], None
        return first, second

    def _part(self, start: int, end: int, reserved_bytes: int) -> ProducerBatch:
        part = ProducerBatch(self.topic, self.partition, self.deadline_ms, reserved_bytes)
        part.records = self.records[start:end]
        part.handles = self.handles[start:end]
        part.callers = self.callers
        part.caller_starts = [max(index - start, 0) for index in self.caller_starts]
        part.size_bytes = BATCH_HEADER_BYTES + sum(map(estimated_size, part.records))
        if self.base_sequence != NO_SEQUENCE:
            base_sequence = (self.base_sequence + start) & 0x7FFF_FFFF
            part.number(self.producer_id, self.producer_epoch, base_sequence)
        part.attempts = self.attempts
        part.unanswered_count = self.unanswered_count
        part.follows_gap = self.follows_gap
        part.last_error = self.last_error
        part.flushes = list(self.flushes)
        return part


def estimated_size(record: PendingRecord) -> int:
    """Return the estimated size of a record inside a batch, in bytes."""
    _, key, value, headers = record
    size = ESTIMATED_RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
    return size + headers_size(headers) if headers else size


def headers_size(headers: tuple[Header, ...]) -> int:
    """Return an upper bound for the encoded size of headers, in bytes."""
    size_bytes = 0
    for name, value in headers:
        size_bytes += 10 + len(name.encode())
        if value is not None:
            size_bytes += len(value)
    return size_bytes
