"""Runs retention and truncation of logs in the background, and unlinks the deleted segment files.

Such a job alternates between the event loop, which decides, and a thread, which does the blocking
file operations.
"""

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from duolog_protocol.errors import CorruptRecordError, DiskFullError, StorageError
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.steps import Steps, blocking, guarded, start_steps
from duolog_runtime.logs import Logger

from .. import expiry
from ..log import Log
from ..log_types import DeletedSegment
from ..maintenance import LogJob
from ..removal import Reason, is_refusal
from .failures import Failures

_STEP_SEGMENTS: Final = 150
"""Number of segments that retention examines in one step."""


class Deletions:
    """Runs the retention and truncation jobs of all logs.

    All methods run in the event loop, except those that are described as blocking.
    """

    def __init__(
        self,
        logs: Mapping[TopicPartition, Log],
        worker: DiskExecutor,
        failures: Failures,
        *,
        clock: Clock,
        log: Logger,
    ) -> None:
        self._logs = logs
        self._worker = worker
        self._failures = failures
        self._clock = clock
        self._log = log
        self.retention_failed: set[Log] = set()
        """Logs whose last retention ended with an unexpected error. Each check tries again."""
        self.moved_starts: set[TopicPartition] = set()
        """Followed partitions whose log start offset has risen since the last `follow_leaders`."""
        self._after_truncation: dict[Log, Callable[[], None]] = {}
        self._retired: list[tuple[int, Log, Sequence[DeletedSegment]]] = []
        """(time to unlink in monotonic ms, log, segments)"""
        self._is_checking = False
        self._is_unlinking = False
        self.is_stopped = False

    def stop(self) -> None:
        """End all jobs after their current step."""
        self.is_stopped = True

    def _until_stopped[T](self, log: Log, steps: Steps[T]) -> Steps[T | None]:
        """Run a retention or truncation; abort with None if the log or the broker stops."""
        return guarded(steps, lambda: not (self.is_stopped or log.offline))

    # ---- truncation ----------------------------------------------------------------------------

    def truncate(
        self, log: Log, steps: Steps[Sequence[DeletedSegment]], done: Callable[[], None]
    ) -> None:
        """Start a truncation, and call `done` when it completes or is delayed by a full disk.

        The caller checks that the log allows a truncation. After any other error, `done` is not
        called: damage is reported for repair if possible, and otherwise the broker stops.
        """
        assert log.maintenance.allows(LogJob.TRUNCATION), log.directory

        def job() -> Steps[None]:
            try:
                deleted = yield from self._until_stopped(log, steps)
            except DiskFullError as error:
                self._log.warning("truncation_delayed", directory=log.directory, error=str(error))
                deleted = ()
            except StorageError as error:
                if isinstance(error.__cause__, CorruptRecordError) and log.damage.on_found:
                    log.damage.report(error.__cause__)
                else:
                    self._failures.halt(error)
                return
            finally:
                waiting = self._after_truncation.pop(log, None)
            if deleted is not None:
                self.retire(log, deleted)
                done()
                if waiting is not None:
                    waiting()

        start_steps(job(), self._worker)

    def after_truncation(self, log: Log, call: Callable[[], None]) -> None:
        """Call `call` when the log's running truncation is complete.

        A log has only one such callback, so this replaces any earlier one.
        """
        assert log.is_truncating, log.directory
        self._after_truncation[log] = call

    # ---- retention -----------------------------------------------------------------------------

    @property
    def is_checking(self) -> bool:
        """Whether `apply_retention` is running."""
        return self._is_checking

    def apply_retention(self, limits: Mapping[TopicPartition, int]) -> None:
        """Start to delete the segments that retention has expired, unless a check is running.

        `limits` has an offset for each log to check, usually its high watermark. No record at or
        above that offset is deleted.
        """
        if not self._is_checking:
            due = [
                (key, log, limits[key], log.unsynced.generation)
                for key, log in self._logs.items()
                if key in limits and log.is_available
            ]
            self._is_checking = True
            start_steps(self._check_all(due), self._worker)

    def follow_leaders(self) -> None:
        """Start deleting the segments of follower logs below their leader's log start offset.

        This must happen soon, before new records are appended to those segments.
        """
        if self.moved_starts and not self._is_checking:
            keys, self.moved_starts = self.moved_starts & self._logs.keys(), set()
            self.apply_retention({key: self._logs[key].log_start_offset for key in keys})

    def _check_all(self, due: Iterable[tuple[TopicPartition, Log, int, int]]) -> Steps[None]:
        hidden: list[tuple[TopicPartition, Log, Reason]] = []
        wall_ms, examined_count = self._clock.wall_ms(), 0
        try:
            for key, log, high_watermark, generation in due:
                if log.unsynced.generation != generation:
                    continue  # a truncation has reduced the high watermark
                steps = expiry.hide_expired(log, high_watermark=high_watermark, wall_ms=wall_ms)
                if reason := (yield from self._check(key, log, steps)):
                    hidden.append((key, log, reason))
                examined_count += log.segment_count
                if examined_count >= _STEP_SEGMENTS:
                    examined_count = 0
                    yield from blocking(lambda: None)
            for key, log, reason in hidden:
                if deleted := (yield from self._check(key, log, expiry.delete_hidden(log, reason))):
                    self.retire(log, deleted)
                    self._log.info(
                        "segments_deleted",
                        topic=key.topic,
                        partition=key.partition,
                        count=len(deleted),
                        log_start_offset=log.log_start_offset,
                        reason=reason.name,
                    )
        finally:
            self._is_checking = False

    def _check[T](self, key: TopicPartition, log: Log, steps: Steps[T]) -> Steps[T | None]:
        """Run a phase of retention on one log, and handle its errors.

        Returns the result of `steps`; None if they fail, or if the log does not allow retention
        now.
        """
        if not log.maintenance.allows(LogJob.RETENTION):
            return None
        try:
            with log.maintenance.claim(LogJob.RETENTION):
                result = yield from self._until_stopped(log, steps)
        except DiskFullError as error:
            self._log.warning("retention_refused", partition=key, error=str(error))
        except Exception as error:  # one log must not stop the retention of the others
            if log.offline is not None:
                self.stop()
                self._failures.halt(error if isinstance(error, StorageError) else log.offline)
            else:
                self.retention_failed.add(log)
                self._log.error("retention_failed", partition=key, error=repr(error))
        else:
            self.retention_failed.discard(log)
            return result
        return None

    # ---- files ---------------------------------------------------------------------------------

    def retire(self, log: Log, deleted: Sequence[DeletedSegment]) -> None:
        """Schedule the removal of segment files, after the topic's `file.delete.delay.ms`."""
        if deleted:
            when_ms = self._clock.now_ms() + log.config.file_delete_delay_ms
            self._retired.append((when_ms, log, deleted))

    def unlink_all(self) -> None:
        """Unlink the files of all deleted segments, ignoring `file.delete.delay.ms`; blocking."""
        for _, log, deleted in self._retired:
            try:
                log.unlink_deleted(deleted)
            except OSError as error:
                if not is_refusal(error):
                    raise
                self._failures.on_background_error("unlink_failed", error)
        self._retired.clear()

    def unlink_due(self, *, without_delay: bool = False) -> None:
        """Start to remove the segment files whose delay has passed, unless this is running."""
        now_ms = math.inf if without_delay else self._clock.now_ms()
        due = [(log, deleted) for when_ms, log, deleted in self._retired if when_ms <= now_ms]
        if self._is_unlinking or not due:
            return

        def job() -> Steps[None]:
            for log, deleted in due:
                try:
                    yield from blocking(partial(log.unlink_deleted, deleted))
                except (OSError, StorageError) as error:
                    self._failures.on_background_error("unlink_failed", error)
                    if isinstance(error, OSError):
                        self.retire(log, deleted)
                if self.is_stopped:
                    break
            self._is_unlinking = False

        self._is_unlinking = True
        self._retired = [each for each in self._retired if each[0] > now_ms]
        start_steps(job(), self._worker)
