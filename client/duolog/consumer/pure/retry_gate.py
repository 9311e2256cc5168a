"""Decides when a failed job of `Consumer.run` is tried again, and whether a new one may start.

While the gate is open, a job that waits for its retry occupies no worker, so other keys pass it.
While it is closed, a waiting job occupies a worker, so an outage uses the attempts of few records.
The jobs for which no worker is free are *parked*, and their wait begins when they get a worker.

    open    FAILING_COUNT attempts that started in a row have failed    closed
    open    a first attempt raises an exception of `retry_forever`      closed
    open    a job has used all its retries, and none has succeeded      closed
    closed  an attempt succeeds that did not start before that row      open
    closed  nothing has failed for QUIET_MS, and no job is left         open

A closed gate still admits one new job in each period of the backoff, as a *probe*. Otherwise a few
records that always fail would stop all others. This module does no I/O.
"""

import random
from heapq import heapify, heappop, heappush
from typing import Any, Final

from ...backoff import Backoff
from .backlog import Job

FAILING_COUNT: Final = 5
MAX_EXTRA_COUNT: Final = 25
"""Each job that waited during the last success lengthens the row that closes the gate, up to this
number. If half of all records are bad, short rows occur by chance."""
QUIET_MS: Final = 30_000
OUTAGE_MIN_MS: Final = 10
"""Unlimited attempts without any delay would be a busy loop."""
OUTAGE_RETRY_MAX_MS: Final = 5_000
"""Maximum delay after an exception of `retry_forever` while the gate is open."""
OUTAGE_PERIOD_MAX_MS: Final = 1_000
"""The same while the gate is closed, when only the workers and one probe make attempts."""
NEVER_MS: Final = 1 << 61


class RetryGate:
    """The jobs between two attempts, and the number of running ones."""

    def __init__(
        self, concurrency: int, backoff_ms: int, backoff_max_ms: int, rng: random.Random
    ) -> None:
        self._concurrency = concurrency
        self._backoff = Backoff(backoff_ms, backoff_max_ms, rng)
        first_ms = max(backoff_ms, OUTAGE_MIN_MS)
        retry_max_ms = max(first_ms, min(backoff_max_ms, OUTAGE_RETRY_MAX_MS))
        self._outage_backoff = Backoff(first_ms, retry_max_ms, rng)
        period_max_ms = max(first_ms, min(backoff_max_ms, OUTAGE_PERIOD_MAX_MS))
        self._outage_periods = Backoff(first_ms, period_max_ms, rng)
        self.now_ms = 0
        self.running_count = 0
        self.due: list[Any] = []
        """A heap of the jobs whose wait is over, by their age."""
        self._timed: list[Any] = []
        """A heap of the jobs whose wait has begun, by its end."""
        self._parked: list[Any] = []
        """A heap of the jobs without a worker, by their turn."""
        self._turn = 0
        self.is_closed = False
        self.is_outage = False
        """The last failure that counted was an exception of `retry_forever`."""
        self.failed_count = 0
        """Number of jobs that have failed since the last success."""
        self._start_count = 0
        self._last_success = 0
        """The latest start of an attempt that has succeeded."""
        self._failed_starts: set[int] = set()
        self._extra_count = 0
        self._row_start = 0
        """The first start in the row that has closed the gate."""
        self._failed_ms = 0
        self._probe_count = 0
        self._probe_ms = 0

    def waiting_count(self) -> int:
        """Return the number of jobs between two attempts."""
        return len(self.due) + len(self._timed) + len(self._parked)

    def waiting_jobs(self) -> list[Job]:
        """Return the jobs between two attempts, in no order."""
        return [each[-1] for each in self.due + self._timed + self._parked]

    def admits_new_job(self) -> bool:
        """Return whether a job may make its first attempt."""
        return not self.is_closed or self._has_free_worker() or self._probe_ms <= self.now_ms

    def _has_free_worker(self) -> bool:
        return self.running_count + len(self.due) + len(self._timed) < self._concurrency

    def take_due(self) -> Job:
        """Remove the oldest job whose wait is over."""
        job: Job = heappop(self.due)[-1]
        return job

    def on_started(self, job: Job) -> None:
        """Record the start of an attempt."""
        is_new = not job.first_start
        if is_new and self.is_closed and not self._has_free_worker():
            assert self._probe_ms <= self.now_ms, (self._probe_ms, self.now_ms)
            self._plan_probe()
        self.running_count += 1
        if is_new or self._is_evidence(job):
            self._start_count += 1
        job.start = self._start_count
        if is_new:
            job.first_start = job.start

    def _is_evidence(self, job: Job) -> bool:
        """A job that has failed before the success of another one says nothing about an outage."""
        return job.first_start > self._last_success

    def on_succeeded(self, job: Job) -> None:
        """Record that the handler has returned."""
        self._last_success = max(self._last_success, job.start)
        if self.is_closed and job.start < self._row_start:
            return  # the attempt may have begun before the outage
        self.failed_count = 0
        self._extra_count = min(self.waiting_count(), MAX_EXTRA_COUNT)
        if self.is_closed:
            self._open()

    def on_failed(self, job: Job, is_outage: bool, is_last: bool) -> None:
        """Record that the handler has raised an exception. `is_last`: no attempt is left."""
        self._failed_ms = self.now_ms
        if not self._is_evidence(job):
            return
        self.is_outage = is_outage
        is_wide_part = job.is_part and len(job.records) > 1  # its parts will count
        if job.start == job.first_start and not is_wide_part:
            self.failed_count += 1
        if self.is_closed:
            return
        start, end = self._row_around(job.start)
        usual_count = 1 if is_outage else FAILING_COUNT
        is_last_retry = is_last and job.start != job.first_start
        if is_last_retry or end - start >= usual_count + self._extra_count:
            self._close(start)

    def _row_around(self, failed_start: int) -> tuple[int, int]:
        """Note a failure, and return the start and the end of its row.

        The order of the starts counts, because a failure often takes less time than a success.
        """
        if len(self._failed_starts) > 4 * (self._concurrency + MAX_EXTRA_COUNT):
            self._failed_starts = {x for x in self._failed_starts if x > self._last_success}
        self._failed_starts.add(failed_start)
        start, end = failed_start, failed_start + 1
        while start - 1 > self._last_success and start - 1 in self._failed_starts:
            start -= 1
        while end in self._failed_starts:
            end += 1
        return start, end

    def on_stopped(self) -> None:
        """Record that a job has left its worker. Call `wait` before, if it will be tried again."""
        assert self.running_count > 0, self.running_count
        self.running_count -= 1
        if self.is_closed:
            self.fill_workers()

    def wait(self, job: Job) -> None:
        """Plan the next attempt of a job that has failed."""
        if job.outage_count:
            job.delay_ms = self._outage_backoff.delay_ms(job.outage_count)
        else:
            job.delay_ms = self._backoff.delay_ms(job.records[0].failure_count)
        job.due_ms = self.now_ms + job.delay_ms
        if self.is_closed:
            self._park(job)
        else:
            heappush(self._timed, _entry(job.due_ms, job))

    def forget_empty_jobs(self) -> None:
        """Remove the waiting jobs that have lost all their records."""
        for heap in (self.due, self._timed, self._parked):
            heap[:] = [each for each in heap if each[-1].records]
            heapify(heap)
        self.fill_workers()

    def _park(self, job: Job) -> None:
        """The oldest jobs use their attempts first. Those with unlimited attempts take turns."""
        self._turn += 1
        turn = self._turn if job.outage_count else 0
        heappush(self._parked, _entry(turn, job))

    def fill_workers(self) -> None:
        """Give each free worker to a parked job, whose wait then begins."""
        while self._parked and self._has_free_worker():
            job: Job = heappop(self._parked)[-1]
            delay_ms = job.delay_ms
            if job.outage_count:
                delay_ms = self._outage_periods.delay_ms(max(job.outage_count, self._probe_count))
            heappush(self._timed, _entry(self.now_ms + delay_ms, job))

    def _close(self, row_start: int) -> None:
        assert not self._parked, len(self._parked)
        jobs = self.waiting_jobs()
        self.due.clear()
        self._timed.clear()
        for job in jobs:
            self._park(job)
        self.is_closed = True
        self._row_start = row_start
        self._probe_count = 0
        if self.is_outage:
            self._probe_ms = self.now_ms  # one failure alone must not delay the other records
        else:
            self._plan_probe()
        self.fill_workers()

    def _plan_probe(self) -> None:
        self._probe_count += 1
        backoff = self._outage_periods if self.is_outage else self._backoff
        self._probe_ms = self.now_ms + backoff.delay_ms(self._probe_count)

    def _open(self) -> None:
        self.is_closed = False
        self._failed_starts.clear()
        jobs: list[Job] = [each[-1] for each in self._timed + self._parked]
        self._parked.clear()
        self._timed = [_entry(job.due_ms, job) for job in jobs]
        heapify(self._timed)
        self.on_time(self.now_ms)

    def _quiet_end_ms(self) -> int:
        is_idle = not self.running_count and not self.waiting_count()
        return self._failed_ms + QUIET_MS if self.is_closed and is_idle else NEVER_MS

    def on_time(self, now_ms: int) -> None:
        """End the waits that are over. The time never goes back."""
        self.now_ms = max(self.now_ms, now_ms)
        while self._timed and self._timed[0][0] <= self.now_ms:
            job: Job = heappop(self._timed)[-1]
            heappush(self.due, _entry(0, job))
        if self._quiet_end_ms() <= self.now_ms:
            self.failed_count = 0
            self._open()

    def deadline_ms(self) -> int:
        """Return when to call `on_time` if nothing else happens."""
        deadline_ms = self._quiet_end_ms()
        if self._timed:
            deadline_ms = min(deadline_ms, self._timed[0][0])
        if self.is_closed and self._probe_ms > self.now_ms:
            deadline_ms = min(deadline_ms, self._probe_ms)
        return deadline_ms


def _entry(rank: int, job: Job) -> Any:
    """Return the entry for a heap. A job that has lost records can share its number."""
    return rank, job.number, job.first_start, job
