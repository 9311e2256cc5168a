"""Compact the logs of compacted topics in the background, one at a time.

The log with the highest ratio of uncompacted bytes is compacted first. A separate thread does the
work in short slices (see the module `storage.compaction.compaction`), so that neither the event
loop nor other disk work waits for it. That thread competes with the event loop for Python's
interpreter lock. If requests have arrived during a slice, the cleaner therefore pauses for as long
as the slice took, which leaves the requests at least half of the time.
`log.cleaner.io.max.bytes.per.second` can require longer pauses.

A log is also due if another replica cannot remove its tombstones until this log is compacted, or if
this log may now remove tombstones that it had to keep (see the module
`replication.pure.purge_rules`).

A coordinator loads its whole log, so the logs of internal topics are compacted *early*. The cleaner
seals their active segment as soon as a compaction can halve the log, at most once in a round. It
also removes their commit markers without the default `delete.retention.ms`.

If a compaction fails with an error other than a disk failure, the cleaner skips that log until the
broker restarts. It continues to compact the other logs.

Source: Kafka `LogCleaner`, `LogCleanerManager.grabFilthiestCompactedLog`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from duolog_protocol.errors import CorruptRecordError, DiskFullError, LogOfflineError, StorageError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor
from duolog_runtime.logs import Logger

from ..compaction.compaction import Compaction, Slice
from ..compaction.compaction_plan import EARLY_MIN_BYTES, CompactionConfig, CompactionPlan
from ..log import Log
from ..log_types import NO_ROOM
from ..maintenance import LogJob
from .log_manager import LogManager

MEMORY_BYTES: Final = 128 * 1024 * 1024
"""Default maximum memory for the keys of one compaction (`log.cleaner.dedupe.buffer.size`)."""
RETRY_SECONDS: Final = 1.0
"""Delay before a segment swap that lacked disk space or file descriptors is retried."""
_DEFAULT_DELETE_RETENTION_MS: Final = CompactionConfig().delete_retention_ms


class _Candidate(NamedTuple):
    dirty_ratio: float
    key: TopicPartition
    log: Log
    plan: CompactionPlan


class _Run(NamedTuple):
    """The running compaction."""

    key: TopicPartition
    log: Log
    compaction: Compaction
    size_bytes: int
    """Size of the log before the compaction."""


class LogCleaner:
    """Runs compactions. Its methods belong to the event loop; `worker` runs `Compaction.step`."""

    def __init__(
        self,
        logs: LogManager,
        worker: DiskExecutor,
        high_watermarks: Callable[[], Mapping[TopicPartition, int]],
        *,
        call_later: Callable[[float, Callable[[], None]], object],
        clock: Clock,
        log: Logger,
        memory_bytes: int = MEMORY_BYTES,
        max_bytes_per_second: float = float("inf"),
        requests_count: Callable[[], int] = lambda: 0,
    ) -> None:
        """Create an idle cleaner. `call_later(seconds, function)` must schedule a delayed call."""
        self._logs = logs
        self._worker = worker
        self._high_watermarks = high_watermarks
        self._call_later = call_later
        self._clock = clock
        self._log = log
        self.memory_bytes = memory_bytes
        self.max_bytes_per_second = max_bytes_per_second
        self._requests_count = requests_count
        self._is_busy = False
        self._is_closed = self._is_scheduled = False
        self._early: frozenset[TopicPartition] = frozenset()
        self._sealable: list[tuple[TopicPartition, int]] = []
        """The logs that `compact_early` has yet to check, with their high watermarks."""
        self.on_compacted: Callable[[TopicPartition], None] = lambda _key: None
        """Called when the compacted offset of a log is durable."""
        self.finished_count = 0
        """Number of completed compactions."""
        self.read_bytes = 0
        self.written_bytes = 0
        self.work_ms = 0
        """Total time spent on compaction, without the pauses between its slices."""

    @property
    def uncleanable_count(self) -> int:
        """Number of logs that are not compacted because of an error."""
        return sum(
            log.maintenance.is_disabled(LogJob.COMPACTION) for log in self._logs.logs.values()
        )

    @property
    def is_busy(self) -> bool:
        """Whether a compaction is running."""
        return self._is_busy

    def start(self, revisit: TopicPartition | None = None) -> None:
        """Compact all logs that are due, unless a compaction is running.

        The partition `revisit` is due even if it is fully compacted, so that its expired tombstones
        are removed.
        """
        if self._is_busy or self._is_closed:
            return
        found = max(self._due(revisit), key=lambda each: each.dirty_ratio, default=None)
        if found is None:
            return
        try:
            compaction = found.log.start_compaction(
                found.plan, memory_bytes=self.memory_bytes, wall_ms=self._clock.wall_ms()
            )
        except StorageError as error:
            self._logs.failures.halt(error)
            return
        except Exception as error:
            self._exclude(found.key, found.log, error)
            return
        self._is_busy = True
        self._submit(_Run(found.key, found.log, compaction, found.log.size_bytes))

    def compact_early(self, keys: Sequence[TopicPartition]) -> None:
        """Choose the logs that are compacted without waiting for a full active segment.

        Also starts rolling the active segments of those logs, where they have grown enough.
        """
        self._early = frozenset(keys)
        if keys and not self._sealable:
            high_watermarks = self._high_watermarks()
            self._sealable = [(key, high_watermarks[key]) for key in keys if key in high_watermarks]
            self._seal_next()

    def start_soon(self) -> None:
        """Schedule `start` for the next turn of the event loop, unless it is already scheduled."""

        def start() -> None:
            self._is_scheduled = False
            self.start()

        if not self._is_scheduled:
            self._is_scheduled = True
            self._call_later(0, start)

    def close(self) -> None:
        """Stop compacting once the compaction thread has finished its current slice of work.

        This method does not wait for the thread, but closing the logs does.
        """
        self._is_closed = True

    def _due(self, revisit: TopicPartition | None) -> list[_Candidate]:
        wall_ms = self._clock.wall_ms()
        candidates: list[_Candidate] = []
        for key, high_watermark in self._high_watermarks().items():
            log = self._logs.logs.get(key)
            config = None if log is None else log.config.compaction
            if log is None or config is None or not log.maintenance.allows(LogJob.COMPACTION):
                continue

            purge = log.compactor.purge
            if log.active_base_offset < purge.wanted_end <= high_watermark:
                self._seal(log, wall_ms)  # the segments of the replica that waits end elsewhere
            if log.segment_count == 1:
                continue
            plan = self._plan(key, log, high_watermark, wall_ms)
            if plan is None:
                continue
            if key in self._early and config.delete_retention_ms == _DEFAULT_DELETE_RETENTION_MS:
                plan = plan._replace(keeps_commit_markers=False)

            # A transaction counts as open until its marker is durable. With durability=replicated,
            # nothing else may sync an idle log, and the other replicas would wait forever.
            if plan.end_offset < purge.wanted_end and log.durable_end_offset < high_watermark:
                self._logs.syncs.sync_for_upkeep(log)

            is_awaited = plan.dirty_bytes and plan.first_dirty_offset < purge.wanted_end
            # After a restart, the high watermark can still be below the compacted part.
            is_whole = plan.end_offset >= max(purge.held_end, log.checkpoints.cleaned_offset)
            is_revisited = key == revisit and plan.clean_bytes and not plan.dirty_bytes
            has_spare_markers = log.compactor.kept_markers.are_worth_removing(plan, purge.limit)
            may_purge = (purge.is_released or has_spare_markers) and is_whole
            if plan.is_due(config) or is_awaited or is_revisited or may_purge:
                candidates.append(_Candidate(plan.dirty_ratio, key, log, plan))
        return candidates

    def _plan(
        self, key: TopicPartition, log: Log, high_watermark: int, wall_ms: int
    ) -> CompactionPlan | None:
        try:
            return log.plan_compaction(high_watermark=high_watermark, wall_ms=wall_ms)
        except Exception as error:
            if not _lacks_room(error):
                self._exclude(key, log, error)
            return None

    def _seal_next(self) -> None:
        """Roll the next log that is worth an early compaction.

        Only one log rolls in each turn of the event loop, because a roll can wait for the disk.
        """
        wall_ms = self._clock.wall_ms()
        while self._sealable and not self._is_closed:
            key, high_watermark = self._sealable.pop()
            log = self._logs.logs.get(key)
            config = None if log is None else log.config.compaction
            if log is None or config is None or not log.maintenance.allows(LogJob.COMPACTION):
                continue
            if log.size_bytes < EARLY_MIN_BYTES:
                continue
            plan = self._plan(key, log, high_watermark, wall_ms)
            if plan is not None and plan.is_worth_sealing(config, log.segment_infos()[-1]):
                self._seal(log, wall_ms)
                self._call_later(0, self._seal_next)
                return

    def _seal(self, log: Log, wall_ms: int) -> None:
        """Roll the active segment, and look for logs to compact once it is synced."""
        if not log.maintenance.allows(LogJob.SEALING):
            return
        try:
            log.roll(wall_ms)
        except DiskFullError:
            return
        except StorageError as error:
            self._logs.failures.halt(error)
            return
        self._logs.syncs.sync_for_upkeep(log, lambda _end_offset: self.start_soon())

    # ---- one run -------------------------------------------------------------------------------

    def _submit(self, run: _Run) -> None:
        if self._is_closed:
            return
        started_ms, requests_count = self._clock.now_ms(), self._requests_count()

        def done(result: Slice | None, error: BaseException | None) -> None:
            took_ms = self._clock.now_ms() - started_ms
            self.work_ms += took_ms
            is_idle = requests_count == self._requests_count()
            self._on_slice(run, result, error, 0 if is_idle else took_ms)

        self._worker.submit(run.compaction.step, done)

    def _on_slice(
        self, run: _Run, result: Slice | None, error: BaseException | None, pause_ms: int
    ) -> None:
        if isinstance(error, DiskClosedError):
            return
        try:
            replaced = run.log.take_slice(run.compaction, result)
        except Exception as unexpected:
            replaced, error = run.log.stop_compaction(), unexpected
        self._logs.deletions.retire(run.log, replaced)
        if error is not None:
            self._on_failed(run, error)
        elif result is None:
            self._on_finished(run)
        elif result.obstacle is not None:
            self._log.warning("compaction_postponed", partition=run.key, error=str(result.obstacle))
            self._call_later(RETRY_SECONDS, lambda: self._submit(run))
        else:
            self.read_bytes += result.read_bytes
            self.written_bytes += result.written_bytes
            size_bytes = result.read_bytes + result.written_bytes
            delay = max(pause_ms / 1000, size_bytes / self.max_bytes_per_second)
            self._call_later(delay, lambda: self._submit(run))

    def _on_finished(self, run: _Run) -> None:
        if run.compaction.is_done:
            self.finished_count += 1
            self._log.info(
                "log_compacted",
                topic=run.key.topic,
                partition=run.key.partition,
                first_offset=run.compaction.plan.first_dirty_offset,
                end_offset=run.compaction.end_offset,
                size_before_bytes=run.size_bytes,
                size_bytes=run.log.size_bytes,
            )
        if run.compaction.invalid_offset is not None:
            self._log.warning(
                "invalid_batch_kept", partition=run.key, offset=run.compaction.invalid_offset
            )

        def written(_result: None, error: BaseException | None) -> None:
            self._is_busy = False
            if error is None:
                self.on_compacted(run.key)
                self.start()
            elif not isinstance(error, DiskClosedError):
                self._logs.failures.on_background_error("checkpoint_failed", error)

        if not self._is_closed:
            self._worker.submit(self._logs.write_cleaned_offsets, written)

    def _on_failed(self, run: _Run, error: BaseException) -> None:
        """Handle an error that the compaction thread has raised.

        If the disk is full, the compaction starts again later. Any other disk error stops the
        broker. All remaining errors exclude the log from compaction.
        """
        self._is_busy = False
        if _lacks_room(error):
            self._log.warning("compaction_postponed", partition=run.key, error=str(error))
        elif isinstance(error, OSError):
            self._logs.failures.halt_for_good(
                LogOfflineError(f"{run.log.directory}: compaction failed: {error}")
            )
        else:
            self._exclude(run.key, run.log, error)
            self.start()

    def _exclude(self, key: TopicPartition, log: Log, error: BaseException) -> None:
        log.maintenance.disable(LogJob.COMPACTION)
        self._log.error("log_uncleanable", partition=key, error=f"{type(error).__name__}: {error}")
        if isinstance(error, CorruptRecordError):
            log.damage.report(error)


def _lacks_room(error: BaseException) -> bool:
    return isinstance(error, OSError) and error.errno in NO_ROOM
