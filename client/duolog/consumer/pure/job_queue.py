"""Decides which records `Consumer.run` gives to a handler next, and what a failure means. No I/O.

The oldest record starts first, unless an earlier one with the same ordering key has not ended. A
batch may have several records of one key, in order. A batch that has used its attempts is *split*:
its records return to the queue, and join only batches of half its size. A record is given up only
if it has failed alone.

When a handler returns, the next record of its key may start. Its own record is finished only when
its sends and those of all earlier jobs are stored, so that no record is repeated after a later one
of its key was committed. Source: Confluent's Parallel Consumer.
"""

from collections import deque
from enum import Enum, auto
from heapq import heappop, heappush
from typing import Any, Final, NamedTuple

from duolog_protocol.types import TopicPartition

from ...brokers.pure.handler_sends import HANDLER_SENDS, HandlerSends
from .backlog import Backlog, Job, QueuedRecord
from .fetch_positions import PartitionPosition
from .finished_offsets import FinishedOffsets
from .retry_gate import NEVER_MS, RetryGate

ORDERS: Final = ("key", "partition", "none")
OUTAGE_SPLIT_COUNT: Final = 3
"""Number of attempts after which a batch that waits for the end of an outage is split."""
MIN_FULL_BYTES: Final = 64 * 1024 * 1024
"""Size below which the queue is never full, so that a few large records cannot stop all others."""


class QueueSettings(NamedTuple):
    """The checked arguments of `Consumer.run` that decide what starts."""

    order: str
    max_records: int
    """Maximum length of each backlog."""
    max_bytes: int
    """Maximum size of all backlogs. The partitions have equal shares."""
    retries: int = 0
    batch_size: int = 1
    batch_wait_ms: int = 0
    has_dead_letters: bool = False


class Verdict(Enum):
    """What follows a failed attempt."""

    RETRY = auto()
    SPLIT = auto()
    GIVE_UP = auto()
    """The job keeps its worker, until the caller ends it or puts it back."""


class JobQueue:
    """The queued records of all partitions."""

    def __init__(self, settings: QueueSettings, gate: RetryGate) -> None:
        self._settings = settings
        self._batch_size = settings.batch_size
        self.gate = gate
        self.backlogs: dict[TopicPartition, Backlog] = {}
        self.ready: list[Any] = []
        """A heap of the records that wait for no other record, each behind its number."""
        self.unstored: deque[Job] = deque()
        """The jobs that wait for sends, in the order in which their handlers have returned."""
        self.partition_count = 1
        self._size_bytes = 0
        """Size of all backlogs at the last `measure`, and of the records added since."""
        self.is_draining = False
        self._count = 0
        self._missing_count = 0
        """Number of records that the next batch lacks while it waits to fill."""
        self._fill_end_ms = 0

    # ---- new records -----------------------------------------------------------------------------

    def room(self, state: PartitionPosition) -> int:
        """Return how many more records of a partition may be added."""
        backlog = self.backlogs.get(state.topic_partition)
        return self._settings.max_records if backlog is None else self._room_in(backlog)

    def share_among(self, partition_count: int) -> None:
        """Set the number of partitions that share the limit of bytes."""
        self.partition_count = partition_count

    def measure(self) -> None:
        """Update the size of the queue. Paused partitions do not count: they must stop no other."""
        self._size_bytes = 0
        for backlog in self.backlogs.values():
            if not backlog.state.is_paused:
                self._size_bytes += backlog.size_bytes

    def is_full(self) -> bool:
        """Return whether no partition may add a record, because many exceed their shares."""
        return self._size_bytes >= max(self._settings.max_bytes * 3 // 2, MIN_FULL_BYTES)

    def room_bytes(self, state: PartitionPosition) -> int:
        """Return the size that a partition with `room` may add at once.

        While the queue is less than half full, that can exceed the partition's share. One busy
        partition among many idle ones could otherwise fill no batch.
        """
        backlog = self.backlogs.get(state.topic_partition)
        own_bytes = self._settings.max_bytes // self.partition_count
        if backlog is not None:
            own_bytes -= backlog.size_bytes
        spare_bytes = self._settings.max_bytes // 2 - self._size_bytes
        return max(own_bytes, spare_bytes // 2, 1)

    def _room_in(self, backlog: Backlog) -> int:
        if backlog.size_bytes * self.partition_count >= self._settings.max_bytes:
            return 0
        return self._settings.max_records - len(backlog.records)

    def add(self, state: PartitionPosition, records: list[Any]) -> None:
        """Add the next records of a partition, except those that are finished already."""
        backlog = self.backlogs.setdefault(state.topic_partition, Backlog(state))
        backlog.state = state
        is_by_key = self._settings.order == "key"
        common_key = b"" if self._settings.order == "partition" else None
        finished = _finished_offsets(backlog, records)
        for record in records:
            if not finished.has(record.offset):
                self._add(backlog, record, record.key if is_by_key else common_key)
        self._missing_count -= len(records)
        if not self._room_in(backlog) or self.is_full():
            self._missing_count = 0

    def _add(self, backlog: Backlog, record: Any, key: bytes | None) -> None:
        self._count += 1
        queued = QueuedRecord(backlog, record, self._count, key)
        queued.added_ms = self.gate.now_ms
        queued.max_job_size = self._batch_size
        backlog.records.append(queued)
        backlog.pending_count += 1
        backlog.size_bytes += queued.size_bytes
        self._size_bytes += queued.size_bytes
        previous = None
        if key is not None:
            previous = backlog.last_of_key.get(key)
            backlog.last_of_key[key] = queued
        if previous is None:
            heappush(self.ready, (queued.number, queued))
        else:
            previous.successor = queued
            queued.has_predecessor = True

    # ---- the start of a job ----------------------------------------------------------------------

    def startable_count(self) -> int:
        """Return an upper bound for the number of jobs that `start_next` would return now."""
        may_start_new = self._missing_count <= 0 and self.gate.admits_new_job()
        return len(self.gate.due) + (len(self.ready) if may_start_new else 0)

    def start_next(self) -> Job | None:
        """Start a retry that is due, or else the oldest records that may start."""
        job = self._next_retry() if self.gate.due else None
        if job is None and self._missing_count <= 0 and self.gate.admits_new_job():
            job = self._next_new_job()
        if job is None:
            return None
        self.gate.on_started(job)
        for each in job.records:
            each.is_in_job = each.is_started = True
            backlog = each.backlog
            backlog.running_count += 1
            backlog.last_started = max(backlog.last_started, each.number)
        return job

    def _next_retry(self) -> Job | None:
        while self.gate.due:
            job = self.gate.take_due()
            self._remove_unstartable(job)
            if job.records:
                _count_retrying(job, -1)
                return job
            self.gate.fill_workers()
        return None

    def _next_new_job(self) -> Job | None:
        first = self._oldest_ready()
        if first is None:
            return None
        heappop(self.ready)
        if first.max_job_size == 1:
            return Job([first], False)
        records, limit = self._gather_behind(first)
        if len(records) < limit and self._may_wait(first):
            for each in records:
                self._put_back(each)
            self._missing_count = limit - len(records)
            self._fill_end_ms = first.added_ms + self._settings.batch_wait_ms
            return None
        return Job(records, limit < self._batch_size)

    def _oldest_ready(self) -> QueuedRecord | None:
        """Return the first record of `ready`, after removing those that cannot start."""
        while self.ready:
            oldest: QueuedRecord = self.ready[0][1]
            if not oldest.is_dropped and self._may_start(oldest):
                return oldest
            heappop(self.ready)
            if oldest.is_dropped:
                self._end(oldest)
            else:
                oldest.backlog.deferred.append(oldest)
        return None

    def _gather_behind(self, first: QueuedRecord) -> tuple[list[QueuedRecord], int]:
        """Return the oldest records that may run in one batch, and that batch's maximum size."""
        records = [first]
        limit = first.max_job_size
        successors: list[Any] = []  # like `ready`, but these records may only join this batch
        last = first
        while len(records) < limit:
            successor = last.successor
            if successor is not None and not successor.is_dropped and self._may_start(successor):
                heappush(successors, (successor.number, successor))

            # Take the older of the two heaps' first records.
            heap = successors
            oldest = self._oldest_ready()
            if oldest is not None and (not successors or oldest.number < successors[0][0]):
                heap = self.ready
            if not heap:
                break

            # A record from a failed batch accepts only smaller batches, until the bad one is alone.
            last = heap[0][1]
            if last.max_job_size <= len(records):
                break
            heappop(heap)
            records.append(last)
            limit = min(limit, last.max_job_size)
        return records, limit

    def _may_wait(self, first: QueuedRecord) -> bool:
        """Return whether a batch that is not full waits for more records."""
        if first.added_ms + self._settings.batch_wait_ms <= self.gate.now_ms:
            return False
        is_passed = first.number <= first.backlog.last_started
        return not is_passed and self._room_in(first.backlog) > 0 and not self.is_full()

    def _may_start(self, queued: QueuedRecord) -> bool:
        state = queued.backlog.state
        if state.is_released or (state.is_paused and not queued.is_started):
            return False
        if state.is_held or self.is_draining:
            return queued.number <= queued.backlog.last_started
        return True

    # ---- the end of an attempt -------------------------------------------------------------------

    def watch_sends(self, job: Job) -> None:
        """Count what the current context sends from now on as part of a job's attempt."""
        job.sends = HandlerSends()
        HANDLER_SENDS.set(job.sends)

    def ignore_sends(self, job: Job) -> None:
        """Leave the sends of a failed attempt to the producers' `flush` and `stop`."""
        if job.sends is not None:
            job.sends.is_open = job.sends.is_watched = False

    def on_succeeded(self, job: Job) -> bool:
        """Record that a handler has returned. Returns whether `finish_stored` is due."""
        self.gate.on_succeeded(job)
        sends = job.sends
        if sends is not None:
            sends.is_open = False
        if sends is None or not (sends.producers or self.unstored):
            self._end_job(job)
            return False

        self.gate.on_stopped()
        for queued in job.records:
            self._release_key(queued)
        self.unstored.append(job)
        return len(self.unstored) == 1

    def finish_stored(self, on_done: Any) -> Job | None:
        """Finish the jobs whose sends are stored. Returns the next one if some of its sends failed.

        The producer calls `on_done`, in its own thread, when this method has more to do.
        """
        while self.unstored:
            job = self.unstored[0]
            sends = job.sends
            assert sends is not None
            sends.on_done = on_done  # first, because that thread may end the last batch just now
            if sends.remaining:
                return None
            if sends.has_failures:
                return job

            self.unstored.popleft()
            sends.is_watched = False
            for queued in job.records:
                queued.backlog.running_count -= 1
                self._finish(queued)
        return None

    def hurry_sends(self) -> None:
        """End the linger of the sends for which the first job waits."""
        sends = self.unstored[0].sends if self.unstored else None
        if sends is not None and sends.remaining:
            for producer in sends.producers:
                producer.hurry()

    def on_failed(self, job: Job, is_outage: bool) -> Verdict:
        """Decide what follows an exception of the handler. An outage uses no attempt."""
        first = job.records[0]
        if is_outage:
            job.outage_count += 1
        else:
            job.outage_count = 0
            first.failure_count += 1
        has_attempts = is_outage or first.failure_count <= self._settings.retries
        self.gate.on_failed(job, is_outage, not has_attempts)

        # We don't know which record has failed, so each half gets fresh attempts.
        if self._must_split(job, has_attempts):
            half = (len(job.records) + 1) // 2
            for each in job.records:
                each.max_job_size = half
                each.failure_count = 0
            self.put_back(job)
            return Verdict.SPLIT

        if not has_attempts:
            return Verdict.GIVE_UP
        self.gate.wait(job)
        self._leave_worker(job)
        _count_retrying(job, 1)
        return Verdict.RETRY

    def _must_split(self, job: Job, has_attempts: bool) -> bool:
        """The parts of a batch are tried only once, until a record is alone."""
        if len(job.records) == 1:
            return False
        if job.outage_count:  # one record may cause that exception, and would hold back all others
            return job.is_part or job.outage_count >= OUTAGE_SPLIT_COUNT
        return self._settings.has_dead_letters and (job.is_part or not has_attempts)

    def on_dead_letter(self, job: Job) -> None:
        """Finish a record that the dead-letter topic has stored."""
        assert len(job.records) == 1, len(job.records)
        failure_count = job.records[0].failure_count
        assert failure_count > self._settings.retries, (failure_count, self._settings.retries)
        self._end_job(job)

    def put_back(self, job: Job) -> None:
        """Return the records of a running job to the queue, without the use of an attempt."""
        self._leave_worker(job)
        for each in job.records:
            self._put_back(each)

    def isolate(self, job: Job, records: list[QueuedRecord]) -> None:
        """Put a batch back, and let these records of it run alone."""
        for each in records:
            each.max_job_size = 1
        self.put_back(job)

    def _leave_worker(self, job: Job) -> None:
        for each in job.records:
            each.backlog.running_count -= 1
        self.gate.on_stopped()

    def _end_job(self, job: Job) -> None:
        self._leave_worker(job)
        for each in job.records:
            self._end(each)

    def _put_back(self, queued: QueuedRecord) -> None:
        queued.is_in_job = False
        if not queued.has_predecessor:
            self._make_ready(queued)

    def _make_ready(self, queued: QueuedRecord) -> None:
        heappush(self.ready, (queued.number, queued))
        self._missing_count = 0

    def _end(self, queued: QueuedRecord) -> None:
        self._release_key(queued)
        self._finish(queued)

    def _release_key(self, queued: QueuedRecord) -> None:
        """Let the next record of a key start."""
        assert not queued.has_predecessor, queued.number
        successor = queued.successor
        queued.successor = None
        if successor is not None:
            successor.has_predecessor = False
            if not successor.is_in_job:
                self._make_ready(successor)
        elif queued.key is not None:
            del queued.backlog.last_of_key[queued.key]

    def _finish(self, queued: QueuedRecord) -> None:
        """Finish a record, unless it was abandoned."""
        queued.progress.on_finished(queued.span)
        backlog = queued.backlog
        if not queued.is_dropped and queued is not backlog.records[0]:
            queued.finished.add(queued.record.offset)
        queued.record = None
        backlog.pending_count -= 1
        backlog.size_bytes -= queued.size_bytes
        while backlog.records and backlog.records[0].record is None:
            backlog.records.popleft()

    # ---- partitions and time ---------------------------------------------------------------------

    def resume(self, backlog: Backlog) -> None:
        """Let the deferred records of a partition compete again."""
        while backlog.deferred:
            self._make_ready(backlog.deferred.pop())

    def abandon(self, backlog: Backlog) -> None:
        """Leave the unfinished records of a partition to a later reader."""
        backlog.abandon()
        self.resume(backlog)
        if backlog.retrying_count:
            for job in self.gate.waiting_jobs():
                self._remove_unstartable(job)
            self.gate.forget_empty_jobs()

    def _remove_unstartable(self, job: Job) -> None:
        """Put those records of a waiting job back whose partition has moved or has drained."""
        kept: list[QueuedRecord] = []
        _count_retrying(job, -1)
        for each in job.records:
            if not each.is_dropped and self._may_start(each):
                kept.append(each)
            else:
                self._put_back(each)
        job.records = kept
        _count_retrying(job, 1)

    def drain(self) -> None:
        """From now on, start only the records before the last one that has started."""
        self.is_draining = True

    def on_time(self, now_ms: int) -> None:
        """End the waits for retries and for a full batch that are over."""
        self.gate.on_time(now_ms)
        if self._fill_end_ms <= self.gate.now_ms:
            self._missing_count = 0

    def deadline_ms(self) -> int:
        """Return when to call `on_time` if nothing else happens; NEVER_MS if there is no wait."""
        fill_end_ms = self._fill_end_ms if self._missing_count > 0 else NEVER_MS
        return min(fill_end_ms, self.gate.deadline_ms())


def _count_retrying(job: Job, change: int) -> None:
    for each in job.records:
        each.backlog.retrying_count += change
        if job.outage_count:
            each.backlog.outage_count += change


def _finished_offsets(backlog: Backlog, records: list[Any]) -> FinishedOffsets:
    """Return the finished offsets, without those at which the log now has other records."""
    state = backlog.state
    if state.progress.finished.topic_id != state.topic_id:
        state.progress.forget_finished(state.topic_id)
    finished, start = state.progress.finished, records[0].offset
    if backlog.records:
        start = min(start, backlog.records[0].span.start)
    finished.forget_before(start)
    if state.epoch_before(records[-1].offset + 1) > finished.leader_epoch:
        for record in records:
            if (epoch := state.epoch_before(record.offset + 1)) > finished.leader_epoch:
                finished.on_new_epoch(epoch, record.offset)
    return finished
