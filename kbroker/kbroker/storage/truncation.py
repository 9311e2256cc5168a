"""Delete the newest records of a log, or all of them, durably.

A truncation syncs several files, and may read the whole active segment to restore the producers.
It therefore runs in steps (`duolog_runtime.steps`). Until the last one, `Log.is_truncating` is set:
the log returns no records, and its owner must neither append nor start a leader epoch.

Source: Kafka `UnifiedLog.truncateTo`, `UnifiedLog.truncateFullyAndStartAt`.
"""

from __future__ import annotations

from bisect import bisect_right

from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.steps import Steps, blocking
from kbroker.storage import producer_snapshot
from kbroker.storage.log import Log
from kbroker.storage.log_types import DeletedSegment
from kbroker.storage.producer_restore import restore_producers
from kbroker.storage.retention import StartOffsetReason
from kbroker.storage.scan import WALK_CHUNK_BYTES, scan_headers
from kbroker.storage.segment import Segment


def truncate(log: Log, offset: int, *, fully: bool = False) -> Steps[list[DeletedSegment]]:
    """Delete all batches that end after `offset`, and return the deleted segments.

    Leader epochs are truncated even if there are no records to delete (KAFKA-10706). With `fully`,
    all batches are deleted and the empty log begins at `offset`. Raises LogOfflineError.
    """
    log.check_online()
    assert offset >= 0, offset
    log.is_truncating = True
    try:
        deleted = list((yield from log.compactor.stop()))
        log.create_files()
        if fully or offset < log.log_start_offset:
            deleted += yield from _restart_at(log, offset)
        else:
            if offset < log.log_end_offset:
                deleted += yield from delete_batches(log, offset)
            yield from blocking(lambda: log.epochs.truncate_from_end(offset))
    except (OSError, CorruptRecordError) as error:
        raise log.go_offline(f"truncation failed: {error}") from error
    log.is_truncating = False
    return deleted


def delete_batches(log: Log, offset: int) -> Steps[list[DeletedSegment]]:
    """Delete the batches that end after `offset`. After an error, the log must go offline."""
    segments = log.segments
    keep = max(1, bisect_right(segments.base_offsets, offset - 1))
    kept, dropped = segments.items[:keep], segments.items[keep:]
    last = kept[-1]
    _forget_positions(log, offset)
    end_offset, has_producers = yield from blocking(lambda: _examine(last, offset))
    if end_offset < log.log_start_offset:
        return (yield from _restart_at(log, log.log_start_offset))

    def change_files() -> list[DeletedSegment]:
        log.unsynced.leave_journal()
        log.checkpoints.lower_recovery_point(min(offset, end_offset))
        deleted = segments.delete(dropped, StartOffsetReason.TRUNCATION)
        last.truncate_to(offset)
        producer_snapshot.delete_outside(log.files, log.directory, first=0, last=last.end_offset)
        log.files.sync_dir(log.directory)
        return deleted

    deleted = yield from blocking(change_files)
    last.name_synced = True
    log.set_segments(kept)
    log.durable_end_offset = min(log.durable_end_offset, log.log_end_offset)
    if has_producers or dropped:
        yield from _restore_producers(log)
    return deleted


def _examine(segment: Segment, offset: int) -> tuple[int, bool]:
    """Return the end offset after a truncation, and whether it deletes batches of producers.

    The end can be below `offset`: the batch that contains `offset` is deleted completely, and
    compaction may have removed the batches before it.
    """
    located = segment.locate(offset)
    if located is None:
        return segment.end_offset, False
    rest = scan_headers(segment.file, located[0], segment.size_bytes, chunk_bytes=WALK_CHUNK_BYTES)
    return segment.end_before(located[0]), any(header.producer_id >= 0 for _, header in rest)


def _restart_at(log: Log, offset: int) -> Steps[list[DeletedSegment]]:
    files, directory, old = log.files, log.directory, log.segments.items
    _forget_positions(log, 0)

    def change_files() -> tuple[list[DeletedSegment], Segment]:
        log.unsynced.leave_journal()
        log.checkpoints.lower_recovery_point(min(offset, log.log_start_offset))
        log.checkpoints.write_log_start_offset(offset)
        deleted = log.segments.delete(old, StartOffsetReason.TRUNCATION)
        limits = log.config.segment_limits
        active = Segment.create(files, directory, offset, limits, created_ms=old[-1].created_ms)
        producer_snapshot.delete_outside(files, directory, first=0, last=offset)
        files.sync_dir(directory)
        log.epochs.clear()
        return deleted, active

    deleted, active = yield from blocking(change_files)
    active.name_synced = True
    active.limits = log.config.segment_limits
    log.set_segments([active])
    log.log_start_offset = log.durable_end_offset = offset
    yield from _restore_producers(log)
    return deleted


def _forget_positions(log: Log, offset: int) -> None:
    log.damage.on_truncated(offset)
    log.unsynced.generation += 1
    log.is_unsynced = log.unsynced.is_new
    log.segments.reader.forget_positions()
    log.tail.clear()


def _restore_producers(log: Log) -> Steps[None]:
    return restore_producers(
        log.files,
        log.directory,
        log.producers,
        log.segments.items,
        aborted=log.aborted,
        end_offset=log.log_end_offset,
    )
