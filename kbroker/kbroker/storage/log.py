"""The log of one partition: appends, reads, truncation and deletion.

A log consists of segments in the order of their offsets. Only the last segment, the active one, is
appended to. After a crash, the log is a prefix of what it was.

The caller assigns offsets and leader epochs, checks the sequence numbers of producers, and computes
the high watermark. All methods belong to one thread, except `FlushTarget.sync`, which runs in the
disk thread.

Source: Kafka `UnifiedLog` and `LocalLog`, KIP-101, KAFKA-10778 (offline after the first I/O error).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from contextlib import closing, suppress

from duolog_protocol.batches.records import CONTROL_BIT, NO_TIMESTAMP, BatchHeader
from duolog_protocol.broker.broker_messages import (
    EARLIEST_TIMESTAMP,
    LATEST_TIMESTAMP,
    MAX_TIMESTAMP,
)
from duolog_protocol.errors import (
    CorruptRecordError,
    LogOfflineError,
    OffsetOutOfRangeError,
    StorageError,
)
from duolog_runtime.files import Buffer, Files
from kbroker.storage import producer_snapshot
from kbroker.storage.aborted_index import AbortedIndex
from kbroker.storage.checkpoints import PartitionCheckpoints
from kbroker.storage.compacted_log import CompactedLog
from kbroker.storage.epoch_cache import EpochCache
from kbroker.storage.log_types import (
    AppendInfo,
    DeletedSegment,
    LogConfig,
    LogSlice,
    OutOfOrderAppendError,
    ProducerStates,
    split_batches,
)
from kbroker.storage.memory_tail import TailBudget
from kbroker.storage.producer_restore import replay_control_batch, restore_producers
from kbroker.storage.retention import SegmentInfo, StartOffsetReason, decide_retention
from kbroker.storage.segment import Segment
from kbroker.storage.timestamps import (
    EARLIEST_LOCAL_TIMESTAMP,
    LATEST_TIERED_TIMESTAMP,
    TimestampAndOffset,
    first_at_or_after,
    first_with_largest,
)

__all__ = ["AppendInfo", "DeletedSegment", "Log", "LogConfig", "LogSlice", "OutOfOrderAppendError"]


class Log(CompactedLog):
    """The log of one partition. `recovery.create_log` and `recovery.open_log` return one."""

    def __init__(
        self,
        files: Files,
        directory: str,
        *,
        config: LogConfig,
        checkpoints: PartitionCheckpoints,
        producers: ProducerStates,
        aborted: AbortedIndex,
        epochs: EpochCache,
        segments: list[Segment],
        log_start_offset: int,
        tail_budget: TailBudget | None = None,
    ) -> None:
        super().__init__(
            files,
            directory,
            config=config,
            checkpoints=checkpoints,
            producers=producers,
            aborted=aborted,
            segments=segments,
            log_start_offset=log_start_offset,
            tail_budget=tail_budget,
        )
        self.epochs = epochs

    # ---- properties ----------------------------------------------------------------------------

    @property
    def latest_epoch(self) -> int:
        return self.epochs.latest_epoch

    @property
    def last_record_epoch(self) -> int:
        """Leader epoch of the last record, -1 if there is none.

        A newer epoch without records can still be replaced.
        """
        entries = self.epochs
        epoch = entries.latest_epoch
        if epoch >= 0 and entries.latest_start_offset >= self.log_end_offset:
            return entries.epoch_for_offset(self.log_end_offset - 1)
        return epoch

    def segment_infos(self) -> list[SegmentInfo]:
        return self._segments.infos()

    # ---- append --------------------------------------------------------------------------------

    def assign_epoch(self, epoch: int) -> None:
        """Record that leader epoch `epoch` starts at the log end (KAFKA-7415)."""
        self._check_online()
        self.epochs.assign(epoch, self.log_end_offset)

    def append(
        self, batches: Sequence[Buffer], headers: Sequence[BatchHeader], *, wall_ms: int
    ) -> AppendInfo:
        """Append complete batches in one write, or in several if they need new segments.

        The batches have their offsets and leader epochs, and are checked. Each buffer contains one
        or more of them; `headers` contains the headers of all buffers in order. The log keeps the
        buffers, so they must not change; memoryviews are copied. The batches are not durable yet
        (`flush_target`).

        Raises OutOfOrderAppendError and DiskFullError, after which the log is as before, and
        LogOfflineError.
        """
        self._check_online()
        base_offset, end_offset, max_timestamp, size_bytes = self._check_order(headers)
        assert size_bytes == sum(map(len, batches)), (size_bytes, list(map(len, batches)))
        before = self._segments.active
        start_offset = self.log_end_offset
        try:
            if size_bytes > self._config.segment_bytes or before.should_roll(
                size_bytes, end_offset - 1, max_timestamp, wall_ms
            ):
                self._append_over_segments(batches, headers, wall_ms)
            else:
                self._assign_epochs(headers)
                self._write(batches, headers, wall_ms)
        except OSError as error:
            self._undo_append(start_offset)
            self._refuse(error)
        self._remember(batches, headers)
        return AppendInfo(base_offset, end_offset, size_bytes, self._segments.active is not before)

    def roll(self, wall_ms: int) -> None:
        """Seal the active segment and start an empty one. Raises DiskFullError, LogOfflineError."""
        self._check_online()
        if self._segments.active.size_bytes == 0:
            return
        try:
            self._roll(self.log_end_offset, wall_ms)
        except OSError as error:
            self._refuse(error)

    # ---- read ----------------------------------------------------------------------------------

    def read(
        self,
        start_offset: int,
        *,
        max_bytes: int,
        end_offset: int,
        min_one_batch: bool = True,
    ) -> LogSlice:
        """Return complete batches in [start_offset, end_offset).

        The first one contains `start_offset`. The result has at most `max_bytes`. With
        `min_one_batch` it has at least one batch if there is one, so that a reader always makes
        progress (KIP-74). It is empty at `end_offset` (the high watermark), and if compaction has
        removed all records up to there.

        Raises OffsetOutOfRangeError outside [log_start_offset, log_end_offset], CorruptRecordError,
        LogOfflineError.
        """
        self._check_online()
        if not self.log_start_offset <= start_offset <= self.log_end_offset:
            raise OffsetOutOfRangeError(
                f"{start_offset} is outside [{self.log_start_offset}, {self.log_end_offset}]"
            )
        end_offset = min(end_offset, self.log_end_offset)
        if start_offset >= end_offset:
            return LogSlice(start_offset, start_offset, 0, (), ())
        if self._tail.holds(start_offset):
            run = self._tail.read(start_offset, max_bytes, end_offset, min_one_batch=min_one_batch)
            return LogSlice(start_offset, *run, ())
        return self._segments.reader.read(
            self._segments.items, start_offset, max_bytes, end_offset, min_one_batch=min_one_batch
        )

    def list_offset(self, timestamp_ms: int, end_offset: int) -> TimestampAndOffset | None:
        """Return the result of ListOffsets for a timestamp or a special value from -1 to -5.

        Returns None if there is no such record below `end_offset`, which the client cannot read.

        Raises CorruptRecordError, LogOfflineError, ValueError for other negative values.
        """
        if timestamp_ms == LATEST_TIMESTAMP:
            return TimestampAndOffset(NO_TIMESTAMP, end_offset, self.latest_epoch)
        if timestamp_ms in {EARLIEST_TIMESTAMP, EARLIEST_LOCAL_TIMESTAMP}:
            start_offset = self.log_start_offset
            epoch = self.epochs.epoch_for_offset(start_offset)
            return TimestampAndOffset(NO_TIMESTAMP, start_offset, epoch)
        if timestamp_ms == LATEST_TIERED_TIMESTAMP:
            return None
        if timestamp_ms == MAX_TIMESTAMP:
            found = self.offset_of_max_timestamp()
        elif timestamp_ms >= 0:
            found = self.offset_for_timestamp(timestamp_ms)
        else:
            raise ValueError(f"{timestamp_ms} is neither a timestamp nor one of -1 ... -5")
        return found if found is not None and found.offset < end_offset else None

    def offset_for_timestamp(self, timestamp_ms: int) -> TimestampAndOffset | None:
        """Return the first visible record with `timestamp_ms` or later, or None.

        Raises CorruptRecordError, LogOfflineError.
        """
        self._check_online()
        segments = self._segments
        return self._with_epoch(
            first_at_or_after(segments.items, segments.reader, timestamp_ms, self.log_start_offset)
        )

    def offset_of_max_timestamp(self) -> TimestampAndOffset | None:
        """Return the first record with the largest timestamp; None if no record has a timestamp."""
        self._check_online()
        segments = self._segments
        return self._with_epoch(
            first_with_largest(segments.items, segments.reader, self.log_start_offset)
        )

    def _with_epoch(self, found: TimestampAndOffset | None) -> TimestampAndOffset | None:
        if found is None:
            return None
        return found._replace(leader_epoch=self.epochs.epoch_for_offset(found.offset))

    def end_offset_for_epoch(self, epoch: int) -> tuple[int, int]:
        """Return (epoch, end offset) as defined by KIP-101; (-1, -1) if the epoch is unknown."""
        found, end_offset = self.epochs.end_offset_for(epoch, self.log_end_offset)
        return found, end_offset if end_offset < 0 else max(end_offset, self.log_start_offset)

    # ---- truncation ----------------------------------------------------------------------------

    def truncate_to(self, offset: int) -> list[DeletedSegment]:
        """Delete all batches that end after `offset`, durably.

        Truncates indexes, leader epochs, producer state and memory tail too, even if there are no
        records to delete (KAFKA-10706). Returns the deleted segments. Raises LogOfflineError.
        """
        self._check_online()
        if offset < self.log_start_offset:
            return self.truncate_fully_and_start_at(offset)
        deleted = list(self.stop_compaction())
        try:
            if offset < self.log_end_offset:
                deleted += self._truncate_data(offset)
            self.epochs.truncate_from_end(offset)
        except (OSError, CorruptRecordError) as error:
            raise self._go_offline(f"truncation failed: {error}") from error
        return deleted

    def truncate_fully_and_start_at(self, offset: int) -> list[DeletedSegment]:
        """Delete all records, durably; the empty log begins at `offset`. Raises LogOfflineError."""
        self._check_online()
        assert offset >= 0, offset
        replaced = self.stop_compaction()
        try:
            self._checkpoints.lower_recovery_point(min(offset, self.log_start_offset))
            self._checkpoints.write_log_start_offset(offset)
            self._forget_positions()
            old = self._segments.items
            deleted = self._segments.delete(old, StartOffsetReason.TRUNCATION)
            active = Segment.create(
                self._files,
                self.directory,
                offset,
                self._config.segment_limits,
                created_ms=old[-1].created_ms,
            )
            self._files.sync_dir(self.directory)
            active.name_synced = True
            self._set_segments([active])
            self.log_start_offset = self.durable_end_offset = offset
            self.epochs.clear()
            self._rerestore_producers()
        except OSError as error:
            raise self._go_offline(f"truncation failed: {error}") from error
        return [*replaced, *deleted]

    # ---- log start, retention, deletion --------------------------------------------------------

    def advance_log_start_offset(self, offset: int) -> bool:
        """Make the records below `offset` invisible. Returns False if they already were.

        This changes the log in memory only. The next checkpoint or `delete_hidden_segments` makes
        it durable. `offset` must not exceed the high watermark. Raises OffsetOutOfRangeError.
        """
        self._check_online()
        if offset > self.log_end_offset:
            raise OffsetOutOfRangeError(f"{offset} is beyond the end {self.log_end_offset}")
        if offset <= self.log_start_offset:
            return False
        self.log_start_offset = offset
        self.durable_end_offset = max(self.durable_end_offset, offset)
        return True

    def apply_retention(self, *, high_watermark: int, wall_ms: int) -> list[DeletedSegment]:
        """Delete the segments that exceed the topic's retention, but none above the high watermark.

        Raises DiskFullError, LogOfflineError.
        """
        self._check_online()
        if self.is_being_compacted:
            return []
        decision = decide_retention(
            self.segment_infos(),
            log_start_offset=self.log_start_offset,
            high_watermark=high_watermark,
            retention_ms=self._config.retention_ms,
            retention_bytes=self._config.retention_bytes,
            wall_ms=wall_ms,
        )
        if not decision.delete_count:
            return []
        if decision.delete_count == len(self._segments):
            self.roll(wall_ms)
        self.advance_log_start_offset(decision.log_start_offset)
        return self.delete_hidden_segments(decision.reason or StartOffsetReason.DELETE_RECORDS)

    def delete_hidden_segments(self, reason: StartOffsetReason) -> list[DeletedSegment]:
        """Rename the segments below the log start offset to `.deleted`.

        The log start offset becomes durable first. Otherwise a restart would take the missing first
        segment for damage. Raises DiskFullError, LogOfflineError.
        """
        self._check_online()
        segments = self._segments
        count = segments.count_below(self.log_start_offset)
        if not count or self.is_being_compacted:
            return []
        try:
            self._sync_snapshot(segments.base_offsets[count])
            if (self._checkpoints.log_start_offset or 0) < self.log_start_offset:
                self._checkpoints.write_log_start_offset(self.log_start_offset)
            # After the log start offset, or a crash could restore records without their epochs.
            self.epochs.truncate_from_start(self.log_start_offset)
        except OSError as error:
            self._refuse(error)
        try:
            deleted = segments.delete(segments.items[:count], reason)
            segments.set(segments.items[count:])
            self.aborted.truncate_from_start(segments.base_offsets[0])
            segments.reader.forget_positions()
            producer_snapshot.delete_outside(
                self._files,
                self.directory,
                first=segments.base_offsets[0],
                last=self.log_end_offset,
            )
        except OSError as error:
            raise self._go_offline(f"deletion failed: {error}") from error
        return deleted

    def _sync_snapshot(self, offset: int) -> None:
        """Make the producer state below `offset` durable, before its batches are deleted."""
        path = producer_snapshot.snapshot_path(self.directory, offset)
        if self._files.exists(path):
            with closing(self._files.open(path)) as file:
                file.sync()
            self._files.sync_dir(self.directory)

    def unlink_deleted(self, deleted: Sequence[DeletedSegment]) -> None:
        """Unlink the files of deleted segments, after `file.delete.delay.ms`. Raises OSError."""
        self._segments.unlink(deleted)

    def close(self) -> None:
        """Make everything durable, indexes and producer state too, and close the files.

        The caller then writes the checkpoints and the clean-shutdown file. Raises LogOfflineError,
        DiskFullError.
        """
        self.unlink_deleted(self.stop_compaction())
        if self.offline is None:
            try:
                active = self._segments.active
                active.write_indexes()
                self._unsynced_paths += active.index_paths()
                self._unsynced_paths += self.epochs.write_new(durably=False)
                active.name_synced = False
                self.save_producers()
            except OSError as error:
                self._refuse(error)
            self.flush()
            self.stage_checkpoints()
        self.abandon()

    def save_producers(self) -> None:
        """Write the producer state at the end of the log, which the next flush makes durable.

        Raises OSError.
        """
        self.aborted.save()
        self._unsynced_paths.append(
            producer_snapshot.write(
                self._files, self.directory, self.log_end_offset, self.producers.snapshot()
            )
        )

    def abandon(self) -> None:
        """Close the files without a sync. The next start recovers the log."""
        with suppress(StorageError, OSError):
            self.unlink_deleted(self.stop_compaction())
        self._tail.clear()
        self._segments.release()
        self.offline = self.offline or LogOfflineError(f"{self.directory} is closed")

    # ---- steps of an append --------------------------------------------------------------------

    def _check_order(self, headers: Sequence[BatchHeader]) -> tuple[int, int, int, int]:
        """Check the order of new batches; return base offset, end, largest timestamp, size."""
        end_offset = self.log_end_offset
        epoch = self.last_record_epoch
        max_timestamp = NO_TIMESTAMP
        size_bytes = 0
        for header in headers:
            if header.base_offset < end_offset:
                raise OutOfOrderAppendError(
                    f"{self.directory}: batch at {header.base_offset}, the log ends at {end_offset}"
                )
            if header.leader_epoch < epoch and header.leader_epoch >= 0:
                raise OutOfOrderAppendError(
                    f"{self.directory}: batch of epoch {header.leader_epoch} after epoch {epoch}"
                )
            epoch = max(epoch, header.leader_epoch)
            end_offset = header.next_offset
            max_timestamp = max(max_timestamp, header.max_timestamp)
            size_bytes += header.size_bytes
        assert headers, self.directory
        return headers[0].base_offset, end_offset, max_timestamp, size_bytes

    def _assign_epochs(self, headers: Sequence[BatchHeader]) -> None:
        """Record the leader epochs of new batches."""
        latest = self.epochs.latest_epoch
        for header in headers:
            epoch = header.leader_epoch
            if epoch != latest and epoch >= 0:
                if epoch < latest:  # this broker has led a newer epoch without any record
                    self.epochs.truncate_from_end(self.log_end_offset)
                self.epochs.assign(epoch, header.base_offset)
                latest = epoch

    def _append_over_segments(
        self, batches: Sequence[Buffer], headers: Sequence[BatchHeader], wall_ms: int
    ) -> None:
        """Append batches to more than one segment."""
        self._assign_epochs(headers)
        buffers = split_batches(batches, headers)
        group: list[Buffer] = []
        group_headers: list[BatchHeader] = []
        group_bytes = 0
        for buffer, header in zip(buffers, headers, strict=True):
            if self._segments.active.should_roll(
                group_bytes + header.size_bytes, header.last_offset, header.max_timestamp, wall_ms
            ) or (group and group_bytes + header.size_bytes > self._config.segment_bytes):
                if group:
                    self._write(group, group_headers, wall_ms)
                    group, group_headers, group_bytes = [], [], 0
                overflow = header.last_offset - self.log_end_offset >= 2**31
                self._roll(header.base_offset if overflow else self.log_end_offset, wall_ms)
            group.append(buffer)
            group_headers.append(header)
            group_bytes += header.size_bytes
        self._write(group, group_headers, wall_ms)

    def _write(
        self, buffers: Sequence[Buffer], headers: Sequence[BatchHeader], wall_ms: int
    ) -> None:
        """Write to the active segment, then update log end and producer state."""
        active = self._segments.active
        active.append(buffers, headers)
        active.modified_ms = wall_ms
        self.log_end_offset = active.end_offset
        replay = self.producers.replay
        batches = None
        for index, header in enumerate(headers):
            if header.attributes & CONTROL_BIT and header.producer_id >= 0:
                batches = batches or split_batches(buffers, headers)
                replay_control_batch(self.producers, self.aborted, batches[index], header)
            elif header.producer_id >= 0:
                replay(header)

    def _roll(self, base_offset: int, wall_ms: int) -> None:
        """Seal the active segment and start a new one. After an OSError, nothing has changed."""
        old = self._segments.active
        assert base_offset > old.base_offset, (base_offset, old.base_offset)
        path = producer_snapshot.snapshot_path(self.directory, base_offset)
        try:
            self.epochs.write_new()
            old.seal()
            self.aborted.save()
            producer_snapshot.write(
                self._files, self.directory, base_offset, self.producers.snapshot()
            )
            new = Segment.create(
                self._files,
                self.directory,
                base_offset,
                self._config.segment_limits,
                created_ms=wall_ms,
            )
        except OSError:
            old.sealed = False
            for leftover in (path, *old.index_paths()):
                with suppress(OSError):
                    self._files.unlink(leftover)
            raise
        self._unsynced_paths += [path, *old.index_paths()]
        self._set_segments([*self._segments, new])
        self._segments.reader.note_index_use(old)

    def _undo_append(self, start_offset: int) -> None:
        """Remove an incomplete append after an error, or take the log offline."""
        try:
            active = self._segments.active
            active.drop_unfinished_write()
            if active.base_offset > start_offset or self.log_end_offset > start_offset:
                self.log_end_offset = active.end_offset
                self.unlink_deleted(self._truncate_data(start_offset))
        except (OSError, CorruptRecordError) as error:
            raise self._go_offline(f"could not undo a failed append: {error}") from error

    def _remember(self, batches: Sequence[Buffer], headers: Sequence[BatchHeader]) -> None:
        """Add the written buffers to the memory tail, each with its headers."""
        if len(batches) == 1:
            self._tail.append(batches[0], headers)
            return
        first = 0
        for buffer in batches:
            last, room = first, len(buffer)
            while room > 0:
                room -= headers[last].size_bytes
                last += 1
            assert room == 0, (len(buffer), first, last)
            self._tail.append(buffer, headers[first:last])
            first = last

    # ---- steps of a truncation -----------------------------------------------------------------

    def _truncate_data(self, offset: int) -> list[DeletedSegment]:
        """Delete the batches that end after `offset`. After an error, the log must go offline."""
        keep = max(1, bisect_right(self._segments.base_offsets, offset - 1))
        kept, dropped = self._segments.items[:keep], self._segments.items[keep:]
        located = kept[-1].locate(offset)
        # The new end can be below `offset`: the batch that contains `offset` is deleted completely,
        # and compaction may have removed the batches before it.
        end_offset = kept[-1].end_offset if located is None else kept[-1].end_before(located[0])
        if end_offset < self.log_start_offset:
            return self.truncate_fully_and_start_at(self.log_start_offset)
        self._checkpoints.lower_recovery_point(min(offset, end_offset))
        self._forget_positions()
        deleted = self._segments.delete(dropped, StartOffsetReason.TRUNCATION)
        kept[-1].truncate_to(offset)
        self._files.sync_dir(self.directory)
        kept[-1].name_synced = True
        self._set_segments(kept)
        self.durable_end_offset = min(self.durable_end_offset, self.log_end_offset)
        self._rerestore_producers()
        return deleted

    def _forget_positions(self) -> None:
        self._generation += 1
        self._segments.reader.forget_positions()
        self._tail.clear()

    def _set_segments(self, segments: list[Segment]) -> None:
        self._segments.set(segments)
        self.log_end_offset = self._segments.active.end_offset

    def _rerestore_producers(self) -> None:
        """Restore the producer state at the log end."""
        end_offset = self.log_end_offset
        producer_snapshot.delete_outside(self._files, self.directory, first=0, last=end_offset)
        restore_producers(
            self._files,
            self.directory,
            self.producers,
            self._segments.items,
            aborted=self.aborted,
            end_offset=end_offset,
        )
