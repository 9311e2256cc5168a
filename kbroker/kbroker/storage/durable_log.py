"""State of one log, and its syncs to disk.

`DurableLog` has the segments, the start and end offsets, and the reason why the log is offline.
`CompactedLog` adds compaction, and `Log` appends, reads and deletion. A record counts as durable
only after a sync that began after its append. After a failed sync, the log stays offline.
"""

from __future__ import annotations

from typing import NoReturn

from duolog_protocol.errors import DiskFullError, LogOfflineError, StorageError
from duolog_runtime.files import Files
from kbroker.storage.aborted_index import AbortedIndex
from kbroker.storage.checkpoints import PARTITION_METADATA_FILE, PartitionCheckpoints
from kbroker.storage.flush import FlushTarget
from kbroker.storage.log_types import NO_ROOM, LogConfig, ProducerStates
from kbroker.storage.memory_tail import MemoryTail, TailBudget
from kbroker.storage.segment import Segment
from kbroker.storage.segment_list import SegmentList


class DurableLog:
    """Segments with records in [log_start_offset, log_end_offset)."""

    def __init__(
        self,
        files: Files,
        directory: str,
        *,
        config: LogConfig,
        checkpoints: PartitionCheckpoints,
        producers: ProducerStates,
        aborted: AbortedIndex,
        segments: list[Segment],
        log_start_offset: int,
        tail_budget: TailBudget | None = None,
    ) -> None:
        assert segments, directory
        assert log_start_offset >= 0, log_start_offset
        self.directory = directory
        self.log_start_offset = log_start_offset
        """Inclusive; log_start_offset <= durable_end_offset <= log_end_offset."""
        self.log_end_offset = segments[-1].end_offset
        """Exclusive: the next offset to write."""
        self.durable_end_offset = self.log_end_offset
        """Exclusive: all records below it are on disk. It is checkpointed as recovery point."""
        self.offline: StorageError | None = None
        """The error that took the log offline permanently; None if it is online."""
        self.producers = producers
        self.aborted = aborted
        self._files = files
        self._config = config
        self._checkpoints = checkpoints
        self._segments = SegmentList(files, segments)
        self._generation = 0
        """Number of truncations. A sync that started before a truncation does not cover later
        appends."""
        self._unsynced_paths: list[str] = []
        self.is_unsynced = False
        """The directory and its files may be in the page cache only: see `mark_unsynced`."""
        self._tail = MemoryTail(config.memory_tail_bytes, tail_budget or TailBudget(2**40))
        assert log_start_offset <= self.log_end_offset, (log_start_offset, self.log_end_offset)

    @property
    def config(self) -> LogConfig:
        return self._config

    @config.setter
    def config(self, config: LogConfig) -> None:
        """Apply changed topic settings from the next append on."""
        self._config = config
        self._tail.limit_bytes = config.memory_tail_bytes
        for segment in self._segments:
            segment.limits = config.segment_limits

    @property
    def size_bytes(self) -> int:
        return self._segments.size_bytes

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    @property
    def active_base_offset(self) -> int:
        """The base offset of the active segment. All records below it are in sealed segments."""
        return self._segments.active.base_offset

    # ---- durability ----------------------------------------------------------------------------

    def flush_target(self, *, sealed_only: bool = False) -> FlushTarget | None:
        """Return the files to sync so that the log is durable up to its current end, or None.

        With `sealed_only`, the active segment is left out: this is the flush after a roll. Any
        thread may run `sync()`. Pass the target to `on_flushed` or `on_flush_failed` afterwards.
        """
        self._check_online()
        directories: list[str] = []
        if self.is_unsynced:
            if self.log_end_offset == self._segments.items[0].base_offset:
                return None
            self.is_unsynced = False
            self._unsynced_paths.append(f"{self.directory}/{PARTITION_METADATA_FILE}")
            directories.append(self.directory.rpartition("/")[0] or ".")
        segments = self._segments.items[:-1] if sealed_only else self._segments.items
        end_offset = self.active_base_offset if sealed_only else self.log_end_offset
        dirty: list[Segment] = []
        for segment in reversed(segments):
            if not segment.name_synced or segment.synced_bytes != segment.size_bytes:
                dirty.append(segment)
            elif segment.end_offset <= self.durable_end_offset:
                break
        if not dirty and end_offset <= self.durable_end_offset:
            return None
        unnamed = any(not segment.name_synced for segment in dirty) or bool(self._unsynced_paths)
        if unnamed:
            directories.append(self.directory)
        paths, self._unsynced_paths = self._unsynced_paths, []
        return FlushTarget(
            self._files,
            end_offset=end_offset,
            generation=self._generation,
            segments=dirty,
            other_paths=paths,
            directories=directories,
        )

    def mark_unsynced(self) -> None:
        """Have the next flush sync the directory and all files; an empty log needs no flush.

        If a power failure destroys an empty log, the partition is created again at the next start.
        """
        self.is_unsynced = True
        self._segments.active.name_synced = False

    def on_flushed(self, target: FlushTarget) -> int:
        """Record the sync of a target; return the new `durable_end_offset`."""
        assert target.is_synced, target.end_offset
        if self.offline is None and target.generation == self._generation:
            assert target.end_offset <= self.log_end_offset, (
                target.end_offset,
                self.log_end_offset,
            )
            for segment, size_bytes in zip(target.segments, target.sizes, strict=True):
                segment.name_synced = True
                segment.synced_bytes = max(segment.synced_bytes, size_bytes)
            self.durable_end_offset = max(self.durable_end_offset, target.end_offset)
        return self.durable_end_offset

    def on_flush_failed(self, target: FlushTarget, error: OSError) -> StorageError:
        """Take the log offline after a failed sync: the page cache may differ from the disk."""
        assert not target.is_synced, target.end_offset
        return self._go_offline(f"sync failed: {error}")

    def flush(self) -> int:
        """Sync the log in this thread, for tests and when it closes. Raises LogOfflineError."""
        target = self.flush_target()
        if target is not None:
            try:
                target.sync()
            except OSError as error:
                raise self.on_flush_failed(target, error) from error
            self.on_flushed(target)
        return self.durable_end_offset

    def stage_checkpoints(self) -> None:
        """Set the recovery point and log start offset that the next checkpoint stores."""
        if self.offline is None:
            # A recovery point promises that the directory and its files were synced.
            durable_end_offset = max(self.durable_end_offset, self.log_start_offset)
            self._checkpoints.stage(
                recovery_point=0 if self.is_unsynced else durable_end_offset,
                log_start_offset=self.log_start_offset,
            )

    # ---- failure -------------------------------------------------------------------------------

    def _check_online(self) -> None:
        if self.offline is not None:
            raise self.offline

    def _refuse(self, error: OSError) -> NoReturn:
        """Raise DiskFullError, which is retriable, or take the log offline for other errors."""
        if error.errno in NO_ROOM:
            raise DiskFullError(f"{self.directory}: {error}") from error
        raise self._go_offline(f"write failed: {error}") from error

    def _go_offline(self, why: str) -> StorageError:
        if self.offline is None:
            self.offline = LogOfflineError(f"{self.directory}: {why}")
        return self.offline
