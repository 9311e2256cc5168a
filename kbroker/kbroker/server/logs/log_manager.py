"""The log directory: lock, `meta.properties`, logs, syncs, checkpoints, retention.

Appends are synced in rounds (group commit). While one round runs in the disk thread, all further
appends wait for the next round, which covers them together. A failed sync stops the broker: a retry
could succeed although the kernel has already dropped the unwritten pages.

Source: Kafka `LogManager`; Rebello et al., "Can Applications Recover from fsync Failures?" (USENIX
ATC 2020).
"""

from __future__ import annotations

import errno
import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from time import perf_counter_ns
from types import MappingProxyType
from typing import Final

from duolog_protocol.errors import (
    DataDirectoryError,
    DiskFullError,
    LogOfflineError,
    StorageError,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk import DiskExecutor
from duolog_runtime.files import DirectoryLockedError, File, Files, make_directory
from duolog_runtime.logs import Logger

from ...partitions.producer_state import ProducerStates
from ...partitions.topic_config import TopicConfig
from ...storage import checkpoints as marks
from ...storage.compaction_plan import CompactionConfig
from ...storage.continuity import Continuity
from ...storage.flush import FlushTarget
from ...storage.log import DeletedSegment, Log, LogConfig
from ...storage.log_types import NO_ROOM
from ...storage.memory_tail import TailBudget
from ...storage.recovery import RecoveryReport, create_log, open_log
from ...storage.retention import UNLIMITED
from ...storage.segment import LOG_SUFFIX
from ..counters import Durations

DELETED_DIR_SUFFIX: Final = "-delete"
STRAY_DIR_SUFFIX: Final = "-stray"
FAILED_SYNC_FILE: Final = "sync-failed"
MAX_NAME_BYTES: Final = 255
"""Maximum length of a file name. A topic name has at most 249 characters, all ASCII."""
MIN_INDEX_BYTES: Final = 64
"""Minimum size of an index. Kafka allows 4 bytes, which are too few for one entry."""
_LOCK_FILE: Final = ".lock"


def log_config(topic: TopicConfig, memory_tail_bytes: int) -> LogConfig:
    """Return the settings of a topic that its logs use."""
    segment_ms = topic.segment_ms
    compaction = None
    if topic.is_compacted:
        # The active segment is never compacted, so it must be closed within the maximum lag.
        segment_ms = min(segment_ms, topic.max_compaction_lag_ms)
        compaction = CompactionConfig(
            min_lag_ms=topic.min_compaction_lag_ms,
            max_lag_ms=topic.max_compaction_lag_ms,
            min_dirty_ratio=topic.min_cleanable_dirty_ratio,
            delete_retention_ms=topic.delete_retention_ms,
        )
    return LogConfig(
        segment_bytes=topic.segment_bytes,
        segment_ms=segment_ms,
        segment_jitter_ms=topic.segment_jitter_ms,
        segment_index_bytes=max(topic.segment_index_bytes, MIN_INDEX_BYTES),
        index_interval_bytes=topic.index_interval_bytes,
        retention_ms=topic.retention_ms if topic.has_retention else UNLIMITED,
        retention_bytes=max(topic.retention_bytes, UNLIMITED) if topic.has_retention else UNLIMITED,
        file_delete_delay_ms=topic.file_delete_delay_ms,
        memory_tail_bytes=memory_tail_bytes,
        compaction=compaction,
    )


class LogManager:
    """All logs of the log directory.

    Methods that are described as blocking run in the disk thread, the others in the event loop.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        disk: DiskExecutor,
        *,
        defer: Callable[[Callable[[], None]], None],
        clock: Clock,
        rng: random.Random,
        log: Logger,
        memory_tail_bytes: int,
        memory_tails_bytes: int,
        max_producer_ids: int,
        halt: Callable[[StorageError], None],
    ) -> None:
        self.directory = directory
        self.logs: dict[TopicPartition, Log] = {}
        self.sync_durations = Durations()
        """Duration of the rounds of syncs."""
        self._files = files
        self._disk = disk
        self._defer = defer
        self._clock = clock
        self._rng = rng
        self._log = log
        self._memory_tail_bytes = memory_tail_bytes
        self._tails = TailBudget(memory_tails_bytes)
        self._max_producer_ids = max_producer_ids
        self._halt = halt
        self._lock: File | None = None
        self._was_clean = False
        self._has_failed_sync = False
        self._checkpoints: marks.LogDirCheckpoints | None = None
        self._dirty: dict[Log, Callable[[int], None]] = {}
        self._sync_running = False
        self._sync_deferred = False
        self._deleted: list[tuple[int, Log, Sequence[DeletedSegment]]] = []
        """(time to unlink in monotonic ms, log, segments)"""
        self._unlinking = False
        self._checkpointing = False
        self._next_checkpoint: dict[TopicPartition, int] | None = None

    # ---- the directory -------------------------------------------------------------------------

    def open_directory(self) -> marks.MetaProperties | None:
        """Lock and open the directory; blocking. Returns its owner, None if it is new.

        Raises DataDirectoryError if another process uses the directory, if a sync of it has failed
        before, or if it does not belong to a broker.
        """
        files = self._files
        with self.marking_failed_syncs():
            make_directory(files, self.directory)
        try:
            self._lock = files.lock(f"{self.directory}/{_LOCK_FILE}")
        except DirectoryLockedError as error:
            raise DataDirectoryError(
                f"{self.directory} is in use by another broker process"
            ) from error
        if files.exists(f"{self.directory}/{FAILED_SYNC_FILE}"):
            self.release()
            raise DataDirectoryError(
                f"a sync of {self.directory} has failed: its files may be readable only from the "
                f"page cache. Check the disk, reboot the machine, then remove {FAILED_SYNC_FILE}"
            )
        owner = marks.read_meta_properties(files, self.directory)
        if owner is None:
            strangers = [
                name for name in files.list(self.directory) if name.startswith(("log.", "zk"))
            ]
            if strangers:
                raise DataDirectoryError(
                    f"{self.directory} contains {strangers[0]!r}, so it is not the directory of a "
                    "broker: choose another one"
                )
        with self.marking_failed_syncs():
            # A process that was killed may have created partition directories without a sync.
            # Without this sync, a power failure could still remove them after the broker has used
            # them.
            files.sync_dir(self.directory)
            self._checkpoints = marks.LogDirCheckpoints(files, self.directory)
            self._was_clean = marks.take_clean_shutdown(files, self.directory) is not None
        for name in files.list(self.directory):
            if name.endswith(DELETED_DIR_SUFFIX):
                self._remove_directory(name)
        return owner

    def read_continuity(self, boot_id: str) -> Continuity:
        """Return since when the open directory has lost no records; blocking."""
        assert self._checkpoints is not None
        synced = {key for key, at in self._checkpoints.recovery_points.written.items() if at > 0}
        lost = sorted(synced.difference(self.partitions_on_disk()))
        with self.marking_failed_syncs():
            found = Continuity(
                self._files, self.directory, boot_id, was_clean=self._was_clean, lost=lost
            )
        self.forget_checkpoints(lost)
        return found

    def claim_directory(self, broker_id: int, cluster_id: str) -> None:
        """Write the owner of a new directory, or check it; blocking. Raises DataDirectoryError."""
        owner = marks.read_meta_properties(self._files, self.directory)
        if owner is None:
            directory_id = f"{self._rng.getrandbits(128):032x}"
            owner = marks.MetaProperties(broker_id, cluster_id, directory_id)
            with self.marking_failed_syncs():
                marks.write_meta_properties(self._files, self.directory, owner)
        marks.check_meta_properties(
            owner, directory=self.directory, broker_id=broker_id, cluster_id=cluster_id
        )

    def partitions_on_disk(self) -> list[TopicPartition]:
        """Return the partitions that have a directory; blocking."""
        found: list[TopicPartition] = []
        for name in self._files.list(self.directory):
            topic, dash, number = name.rpartition("-")
            if dash and number.isdecimal() and self._files.exists(self._path(name)):
                found.append(TopicPartition(topic, int(number)))
        return found

    # ---- logs ----------------------------------------------------------------------------------

    def open_or_create(
        self, key: TopicPartition, topic_id: str, topic: TopicConfig
    ) -> tuple[Log, ProducerStates]:
        """Open or create a partition's log; blocking. Raises StorageError, OSError.

        An existing directory is renamed, never deleted, if it has another topic id (the topic was
        created again while this broker was stopped), or if it has records but no topic id.
        """
        assert key not in self.logs, key
        with self.marking_failed_syncs():
            return self._open_or_create(key, topic_id, topic)

    def _open_or_create(
        self, key: TopicPartition, topic_id: str, topic: TopicConfig
    ) -> tuple[Log, ProducerStates]:
        assert self._checkpoints is not None
        files, name = self._files, f"{key.topic}-{key.partition}"
        path = self._path(name)
        config = log_config(topic, self._memory_tail_bytes)
        producers = ProducerStates(self._max_producer_ids)
        known = self._topic_id_on_disk(key, path) if files.exists(path) else None
        if known is not None and known != topic_id:
            self.put_aside(key)
            known = None
        if known is None:
            if files.exists(path):
                if self._holds_records(name):
                    self.put_aside(key)  # the topic of these records is unknown: keep them
                else:
                    self._remove_directory(name)  # its creation was interrupted
            log = create_log(
                files,
                path,
                config=config,
                checkpoints=self._checkpoints.partition(key),
                producers=producers,
                wall_ms=self._clock.wall_ms(),
                tail_budget=self._tails,
            )
            marks.write_partition_metadata(files, path, topic_id)
            return log, producers
        report = RecoveryReport()
        log = open_log(
            files,
            path,
            config=config,
            checkpoints=self._checkpoints.partition(key),
            producers=producers,
            clean=self._was_clean,
            wall_ms=self._clock.wall_ms(),
            tail_budget=self._tails,
            report=report,
        )
        if not report.clean:
            self._log.info(
                "log_recovered",
                topic=key.topic,
                partition=key.partition,
                log_end_offset=log.log_end_offset,
                scanned_bytes=report.scanned_bytes,
                cut_bytes=report.cut_bytes,
            )
        if self._checkpoints.partition(key).recovery_point == 0:
            log.mark_unsynced()  # the previous process may have ended before the first sync
        # Recovery may have read records that are only in the page cache: sync them before use.
        log.flush()
        return log, producers

    def _topic_id_on_disk(self, key: TopicPartition, path: str) -> str | None:
        """Return the topic id of a partition directory, None if it has no valid one.

        Raises CheckpointFormatError if `partition.metadata` of a synced log is damaged. A log that
        was never synced can lose the file in a power failure.
        """
        assert self._checkpoints is not None
        try:
            return marks.read_partition_metadata(self._files, path)
        except marks.CheckpointFormatError:
            if self._checkpoints.partition(key).recovery_point > 0:
                raise
            return None

    def high_watermark(self, key: TopicPartition) -> int:
        """Return the high watermark of the last checkpoint, 0 if there is none."""
        assert self._checkpoints is not None
        return self._checkpoints.partition(key).high_watermark

    def configure(self, log: Log, topic: TopicConfig) -> None:
        """Apply changed settings of a topic to an open log."""
        log.config = log_config(topic, self._memory_tail_bytes)

    def add(self, key: TopicPartition, log: Log) -> None:
        """Add a log that `open_or_create` has returned."""
        self.logs[key] = log

    def put_aside(self, key: TopicPartition) -> None:
        """Rename a partition directory that belongs to no known topic, and keep it; blocking."""
        name = f"{key.topic}-{key.partition}"
        stray = self._name_aside(key, STRAY_DIR_SUFFIX)
        self._files.rename(self._path(name), self._path(stray))
        with self.marking_failed_syncs():
            self._files.sync_dir(self.directory)
        self._log.warning("partition_put_aside", partition=name, directory=stray)

    def forget(self, key: TopicPartition) -> Log | None:
        """Remove a log from memory and return it. `delete` can then delete its files."""
        log = self.logs.pop(key, None)
        if log is not None:
            self._dirty.pop(log, None)
        return log

    def delete(self, logs: Mapping[TopicPartition, Log | None]) -> None:
        """Delete the directories of partitions that `forget` has removed; blocking.

        The directories are renamed first, so that a crash cannot leave half of a partition.
        """
        doomed: list[str] = []
        for key, log in logs.items():
            assert key not in self.logs, key
            if log is not None:
                log.abandon()
            path = self._path(f"{key.topic}-{key.partition}")
            if self._files.exists(path):
                doomed.append(self._name_aside(key, DELETED_DIR_SUFFIX))
                self._files.rename(path, self._path(doomed[-1]))
        if not doomed:
            return
        with self.marking_failed_syncs():
            self._files.sync_dir(self.directory)
        for name in doomed:
            self._remove_directory(name)  # before the checkpoints, which need space on a full disk
        self.forget_checkpoints(logs)

    def has_topic_id(self, key: TopicPartition, topic_id: str) -> bool:
        """Return whether the directory of a partition belongs to this topic; blocking."""
        with suppress(marks.CheckpointFormatError):
            path = self._path(f"{key.topic}-{key.partition}")
            return marks.read_partition_metadata(self._files, path) == topic_id
        return False

    def forget_checkpoints(self, keys: Iterable[TopicPartition]) -> None:
        """Remove the checkpoints of partitions that have no directory any more; blocking."""
        assert self._checkpoints is not None
        try:
            with self.marking_failed_syncs():
                self._checkpoints.forget(keys)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            # The next checkpoint removes the lines, or a new partition with this name does.
            self._log.warning("checkpoint_failed", error=str(error))

    # ---- group commit --------------------------------------------------------------------------

    @property
    def is_syncing(self) -> bool:
        """Whether a round of syncs is running or scheduled."""
        return self._sync_running or bool(self._dirty)

    def sync_soon(self, log: Log, on_durable: Callable[[int], None]) -> None:
        """Schedule a sync of a log; `on_durable` then gets the new durable end offset.

        A round starts at the end of a turn of the event loop, or when the previous round is
        complete. It covers all appends before its start.
        """
        self._dirty[log] = on_durable
        if not self._sync_running and not self._sync_deferred:
            self._sync_deferred = True
            self._defer(self._start_round)

    def _start_round(self) -> None:
        self._sync_deferred = False
        if self._sync_running or not self._dirty:
            return
        dirty, self._dirty = self._dirty, {}
        round_: list[tuple[Log, FlushTarget | None, Callable[[int], None]]] = []
        for log, on_durable in dirty.items():
            if log.offline is not None:
                continue
            round_.append((log, log.flush_target(), on_durable))
        if not round_:
            return

        def sync_all() -> int:
            start_ns = perf_counter_ns()
            directories: set[str] = set()
            for _, target, _ in round_:
                if target is not None:
                    target.sync(directories)
            return (perf_counter_ns() - start_ns) // 1000

        def synced(duration_us: int | None, error: BaseException | None) -> None:
            self._sync_running = False
            if duration_us is not None:
                self.sync_durations.add(duration_us)
            broken: Exception | None = None
            for each in round_:
                try:
                    self._take_back(*each, error)
                except Exception as failure:  # the results of the other logs must be processed
                    broken = broken or failure
            if self._dirty:
                self._start_round()
            if broken is not None:
                raise broken

        self._sync_running = True
        try:
            self._disk.submit(sync_all, synced)
        except StorageError as error:
            # These appends cannot be synced, so they must never be acknowledged.
            self._sync_running = False
            self.halt(error)

    def _take_back(
        self,
        log: Log,
        target: FlushTarget | None,
        on_durable: Callable[[int], None],
        error: BaseException | None,
    ) -> None:
        """Process the result of a round for one log; without a target it was already durable."""
        if target is None:
            on_durable(log.durable_end_offset)
            return
        if target.is_synced:
            # After a failed sync of the directory, the next one succeeds although names are lost.
            if not self._has_failed_sync:
                on_durable(log.on_flushed(target))
            return
        assert error is not None, log.directory
        cause = error if isinstance(error, OSError) else OSError(str(error))
        self.halt_for_good(log.on_flush_failed(target, cause))

    def halt(self, error: StorageError) -> None:
        """Stop the broker, because a log is no longer reliable."""
        if _is_io_error(error):
            self._mark_failed_sync()
        self._halt(error)

    def halt_for_good(self, error: StorageError) -> None:
        """Stop the broker after a failed sync. The file `sync-failed` prevents the next start."""
        self._mark_failed_sync()
        self._halt(error)

    def on_background_error(self, event: str, error: BaseException) -> None:
        """Log an error of periodic work on the directory; halt the broker if a sync has failed.

        The next sync of the directory succeeds although names were lost, also those of new logs.
        """
        self._log.warning(event, error=str(error))
        if _is_io_error(error):
            self.halt_for_good(LogOfflineError(f"{self.directory}: {error}"))

    @contextmanager
    def marking_failed_syncs(self) -> Iterator[None]:
        """Refuse the next start if an I/O error ends this work, and then the broker."""
        try:
            yield
        except (StorageError, OSError) as error:
            if _is_io_error(error):
                self._mark_failed_sync()
            raise

    def _mark_failed_sync(self) -> None:
        """Create a file that prevents a start of the broker before the machine is rebooted.

        After a failed sync, the page cache can contain data that is not on the disk. The file
        itself needs no sync, because a reboot clears the page cache.
        """
        self._has_failed_sync = True
        path = self._path(FAILED_SYNC_FILE)
        try:
            try:
                self._files.open(path, create=True).close()
            except OSError:
                self._files.rename(self._path(_LOCK_FILE), path)  # needs no space on a full disk
        except OSError as error:
            self._log.error("failed_sync_not_marked", error=str(error))

    # ---- upkeep --------------------------------------------------------------------------------

    def apply_retention(self, high_watermarks: dict[TopicPartition, int]) -> int:
        """Delete segments above the retention limits of their topics; returns how many."""
        count = 0
        wall_ms = self._clock.wall_ms()
        for key, log in self.logs.items():
            if log.offline is not None or key not in high_watermarks:
                continue
            try:
                deleted = log.apply_retention(high_watermark=high_watermarks[key], wall_ms=wall_ms)
            except DiskFullError as error:
                self._log.warning("retention_refused", partition=key, error=str(error))
                continue
            except StorageError as error:
                self.halt(error)
                break
            if deleted:
                count += len(deleted)
                self.retire(log, deleted)
                self._log.info(
                    "segments_deleted",
                    topic=key.topic,
                    partition=key.partition,
                    count=len(deleted),
                    log_start_offset=log.log_start_offset,
                    reason=deleted[0].reason.name,
                )
        return count

    def retire(self, log: Log, deleted: Sequence[DeletedSegment]) -> None:
        """Schedule the removal of segment files, after the topic's `file.delete.delay.ms`."""
        if deleted:
            when_ms = self._clock.now_ms() + log.config.file_delete_delay_ms
            self._deleted.append((when_ms, log, deleted))

    def write_cleaned_offsets(self) -> None:
        """Write the checkpoint of compacted offsets; blocking."""
        assert self._checkpoints is not None
        self._checkpoints.cleaned_offsets.write()

    def unlink_deleted(self) -> None:
        """Remove the segment files whose delay has passed, in the disk thread.

        Does nothing while a previous call is still running there.
        """
        now_ms = self._clock.now_ms()
        due = [(log, deleted) for when_ms, log, deleted in self._deleted if when_ms <= now_ms]
        if self._unlinking or not due:
            return

        def unlink() -> None:
            failed: OSError | None = None
            for log, deleted in due:
                try:
                    log.unlink_deleted(deleted)
                except OSError as error:
                    failed = error
            if failed is not None:
                raise failed

        def unlinked(_result: None, error: BaseException | None) -> None:
            self._unlinking = False
            if error is not None:
                self._log.warning("unlink_failed", error=str(error))

        self._unlinking = True
        self._deleted = [each for each in self._deleted if each[0] > now_ms]
        self._disk.submit(unlink, unlinked)

    def checkpoint(self, high_watermarks: dict[TopicPartition, int]) -> None:
        """Write recovery points, log start offsets and high watermarks, in the disk thread.

        If a previous checkpoint is still being written, the last of the calls made meanwhile
        starts when it is complete.
        """
        assert self._checkpoints is not None
        if self._checkpointing:
            self._next_checkpoint = high_watermarks
            return
        for log in self.logs.values():
            log.stage_checkpoints()
        self._stage_high_watermarks(self._checkpoints, high_watermarks)

        def checkpointed(_result: None, error: BaseException | None) -> None:
            self._checkpointing = False
            following, self._next_checkpoint = self._next_checkpoint, None
            if error is not None:
                self.on_background_error("checkpoint_failed", error)
            elif following is not None:
                with suppress(StorageError):  # raised if the disk thread is already closed
                    self.checkpoint(following)

        self._checkpointing = True
        self._disk.submit(self._checkpoints.write, checkpointed)

    def close(
        self,
        broker_epoch: int,
        high_watermarks: Mapping[TopicPartition, int] = MappingProxyType({}),
    ) -> None:
        """Close every log and write the clean-shutdown file; blocking, after the last append."""
        if self._checkpoints is not None:
            self._stage_high_watermarks(self._checkpoints, high_watermarks)
            with self.marking_failed_syncs():
                self._close_logs(self._checkpoints, broker_epoch)
        self.release()

    def _stage_high_watermarks(
        self, checkpoints: marks.LogDirCheckpoints, high_watermarks: Mapping[TopicPartition, int]
    ) -> None:
        for key, high_watermark in high_watermarks.items():
            if key in self.logs:
                checkpoints.partition(key).stage_high_watermark(high_watermark)

    def _close_logs(self, checkpoints: marks.LogDirCheckpoints, broker_epoch: int) -> None:
        # Logs that this process has not opened are clean if the previous shutdown was clean.
        clean = self._was_clean or all(key in self.logs for key in self.partitions_on_disk())
        for log in self.logs.values():
            if log.offline is None:
                log.close()
            else:
                clean = False
        for _, log, deleted in self._deleted:
            log.unlink_deleted(deleted)
        self._deleted.clear()
        checkpoints.write()
        if clean:
            marks.write_clean_shutdown(self._files, self.directory, broker_epoch)

    def release(self) -> None:
        """Release the lock of the directory without any write. Idempotent."""
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    # ---- directories ---------------------------------------------------------------------------

    def _name_aside(self, key: TopicPartition, suffix: str) -> str:
        """Return a unique new name for a partition directory, shortened to the maximum length."""
        end = f"-{key.partition}.{self._rng.getrandbits(64):016x}{suffix}"
        return key.topic[: MAX_NAME_BYTES - len(end)] + end

    def _path(self, name: str) -> str:
        return f"{self.directory}/{name}"

    def _holds_records(self, name: str) -> bool:
        path = self._path(name)
        for each in self._files.list(path):
            if each.endswith(LOG_SUFFIX):
                file = self._files.open(f"{path}/{each}")
                try:
                    if file.size() > 0:
                        return True
                finally:
                    file.close()
        return False

    def _remove_directory(self, name: str) -> None:
        path = self._path(name)
        for each in self._files.list(path):
            self._files.unlink(f"{path}/{each}")
        self._files.rmdir(path)


def _is_io_error(error: BaseException) -> bool:
    """Whether the disk has reported an I/O error, after which the page cache is unreliable."""
    cause = error if isinstance(error, OSError) else error.__cause__
    return isinstance(cause, OSError) and cause.errno == errno.EIO
