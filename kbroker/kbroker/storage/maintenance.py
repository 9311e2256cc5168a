"""Decides which background jobs may work on a log at the same time. No I/O.

Jobs such as retention and compaction pause for their disk calls, so another job could change the
segments under them. A job therefore *claims* the log until it ends. The table `LogJob` says which
claims can coexist, so no job needs to know the others. A job that is refused does not wait: it
tries again in its next round.

Claims do not stop appends, reads or syncs. Only a truncation does, through `Log.is_truncating`.
docs/internals/extending.md has the steps for a new job.
"""

from collections.abc import Sequence
from enum import Enum

from duolog_runtime.disk.steps import Steps, guarded


class JobRow:
    """An entry of `LogJob`: says which of the jobs listed before it may overlap with this job.

    - This job and those in `beside` can run at the same time, whichever starts first.
    - A job in `yields_to` may start while this job runs, and cancels it. This job cannot start
      while that one runs.
    - All other earlier jobs exclude this job, and so does another run of this job.
    """

    def __init__(
        self, text: str, *, beside: Sequence[JobRow] = (), yields_to: Sequence[JobRow] = ()
    ) -> None:
        self.text = text
        """The name of the job in messages."""
        self.beside = beside
        self.yields_to = yields_to


class LogJob(Enum):
    """The kinds of background job that work on a log, and which of them may overlap.

    Add a new job at the end, because each entry refers only to those before it.
    """

    TRUNCATION = JobRow("a truncation")
    """Deletes the newest records of a follower."""
    RETENTION = JobRow("retention")
    """Deletes the oldest segments."""
    PATCH = JobRow("a patch")
    """Overwrites damaged batches with those of another replica."""
    COMPACTION = JobRow("compaction", yields_to=[TRUNCATION])
    """Replaces sealed segments. That can take minutes, for which a follower cannot wait."""
    SEALING = JobRow("sealing", beside=[COMPACTION])
    """Starts a new segment before the active one is full."""
    LABEL_CHECK = JobRow("a label check", beside=[COMPACTION])
    """Takes the log offline if its directory has the label of another partition."""
    SEGMENT_CHECK = JobRow("a segment check")
    """Reports a missing segment file, so no other job may be renaming one."""
    CHECKPOINT = JobRow(
        "a checkpoint",
        beside=[RETENTION, PATCH, COMPACTION, SEALING, LABEL_CHECK, SEGMENT_CHECK],
        yields_to=[TRUNCATION],
    )
    """Writes a copy of the state at the log end."""
    COMPARISON = JobRow(
        "a comparison",
        beside=[RETENTION, PATCH, SEALING, LABEL_CHECK, SEGMENT_CHECK, CHECKPOINT],
        yields_to=[TRUNCATION],
    )
    """Looks for set-aside records in the log. It would miss a segment that is being replaced."""

    def runs_beside(self, other: LogJob) -> bool:
        return other.value in self.value.beside or self.value in other.value.beside

    def yields_to(self, other: LogJob) -> bool:
        return other.value in self.value.yields_to


class Claim:
    """The right of one job to work on one log. The end of a `with` block releases it."""

    def __init__(self, job: LogJob, claims: dict[LogJob, Claim]) -> None:
        self._job = job
        self._claims = claims

    def is_valid(self) -> bool:
        """Return false once the claim is released or preempted, or the log is offline."""
        return self._claims.get(self._job) is self

    def release(self) -> None:
        """End the job's hold on the log, so that conflicting jobs can start. Idempotent."""
        if self.is_valid():
            self._claims.pop(self._job, None)

    def __enter__(self) -> Claim:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.release()


class Maintenance:
    """The claims on one log. Jobs make them in the event loop, never in a disk thread."""

    __slots__ = ("_claims", "_disabled", "_is_closed")

    def __init__(self) -> None:
        self._claims: dict[LogJob, Claim] = {}
        self._disabled: tuple[LogJob, ...] = ()
        self._is_closed = False

    def obstacle(self, job: LogJob) -> str | None:
        """Return why the background job cannot start on this log now; None if it can."""
        if self._is_closed:
            return "the log is offline"
        if job in self._disabled:
            return f"{job.value.text} has failed before"
        for running in list(self._claims):  # a disk thread can close the log meanwhile
            if not (running.runs_beside(job) or running.yields_to(job)):
                return f"{running.value.text} is running"
        return None

    def allows(self, job: LogJob) -> bool:
        """Return whether a job may start now. A job that never pauses needs only this check."""
        return self.obstacle(job) is None

    def claim(self, job: LogJob) -> Claim:
        """Register a background job as running on the log, and cancel those that yield to it.

        `allows` must have just permitted the job.
        """
        assert self.allows(job), (job.name, self.obstacle(job))
        for running, claim in list(self._claims.items()):
            if running.yields_to(job):
                claim.release()
        claim = self._claims[job] = Claim(job, self._claims)
        return claim

    def run[T](self, job: LogJob, steps: Steps[T]) -> Steps[T | None]:
        """Run the generator `steps` as a background job on the log, and return its result.

        Returns None if the job may not start, or is cancelled by another job or by `close`.
        """
        if not self.allows(job):
            return None
        with self.claim(job) as claim:
            result = yield from guarded(steps, claim.is_valid)
            return result if claim.is_valid() else None

    def is_running(self, job: LogJob) -> bool:
        return job in self._claims

    def disable(self, job: LogJob) -> None:
        """Keep a background job that has failed from running again until the log is reopened."""
        if job not in self._disabled:
            self._disabled += (job,)

    def is_disabled(self, job: LogJob) -> bool:
        return job in self._disabled

    def close(self) -> None:
        """Cancel all background jobs on the log and refuse new ones, because it is offline."""
        self._is_closed = True
        self._claims.clear()
