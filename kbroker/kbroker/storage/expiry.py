"""Deletes the oldest segments of a log once they have expired.

The module `retention` decides which segments have expired.

The deletion has two phases. The function `hide_expired` raises the log start offset, and the
function `delete_hidden` removes the segments below it. Between them, the caller writes the
checkpoint of log start offsets, once for many logs.

Both functions are generators that pause at each blocking call (see the module
`duolog_runtime.disk.steps`). During these pauses, the log serves appends and reads. The caller runs
each phase as `LogJob.RETENTION`.
"""

from duolog_runtime.disk.steps import Steps, blocking

from .flush import sync_if_present
from .log import Log
from .log_types import NO_ROOM, DeletedSegment, unless_no_room
from .maintenance import LogJob
from .removal import Reason
from .retention import decide_retention
from .state import producer_snapshot


def hide_expired(log: Log, *, high_watermark: int, wall_ms: int) -> Steps[Reason | None]:
    """Raise the log start offset as the topic's retention requires, up to the high watermark.

    Returns the reason if there are segments to delete. Raises DiskFullError, LogOfflineError.
    """
    log.check_online()
    assert log.maintenance.is_running(LogJob.RETENTION), log.directory
    yield from _prepare_roll(log)
    decision = decide_retention(
        log.segments.infos(),
        log_start_offset=log.log_start_offset,
        high_watermark=high_watermark,
        retention_ms=log.config.retention_ms,
        retention_bytes=log.config.retention_bytes,
        wall_ms=wall_ms,
    )
    if not decision.delete_count:
        return None
    if decision.delete_count == len(log.segments):
        log.roll(wall_ms)
    yield from _sync_snapshot(log, log.segments.base_offsets[decision.delete_count])
    log.advance_log_start_offset(decision.log_start_offset)
    log.stage_checkpoints()
    return decision.reason or Reason.DELETE_RECORDS


def delete_hidden(log: Log, reason: Reason) -> Steps[list[DeletedSegment]]:
    """Rename the segments below the log start offset to `.deleted`.

    The log start offset becomes durable first. Otherwise a restart would take the missing first
    segment for damage. Raises DiskFullError, LogOfflineError.
    """
    log.check_online()
    assert log.maintenance.is_running(LogJob.RETENTION), log.directory
    segments, start_offset = log.segments, log.log_start_offset
    count = segments.count_below(start_offset)
    if not count:
        return []
    yield from _sync_snapshot(log, segments.base_offsets[count])
    if (log.checkpoints.log_start_offset or 0) < start_offset:
        log.stage_checkpoints()
        try:
            yield from blocking(log.checkpoints.write_staged_log_start_offset)
        except OSError as error:
            log.refuse(error)
    # After the log start offset, or a crash could restore records without their epochs.
    log.epochs.truncate_from_start(start_offset)
    count = min(count, segments.count_below(start_offset))  # a failed append can undo a roll
    hidden = segments.items[:count]
    segments.set(segments.items[count:])
    segments.reader.forget_positions()
    first = segments.base_offsets[0]
    log.aborted.truncate_from_start(first)

    def rename() -> list[DeletedSegment]:
        deleted = segments.delete(hidden, reason)
        with unless_no_room():  # the next deletion removes these snapshots too
            producer_snapshot.delete_outside(log.files, log.directory, first=first, last=2**63)
        return deleted

    try:
        return (yield from blocking(rename))
    except OSError as error:
        raise log.go_offline(f"deletion failed: {error}") from error


def _prepare_roll(log: Log) -> Steps[None]:
    """Save the leader epochs and aborted transactions in another thread, ahead of a segment roll.

    The roll would otherwise sync these files in the event loop.
    """
    if not log.segments.active.size_bytes:
        return
    try:
        for part in (log.epochs, log.aborted):
            if (save := part.saving()) is not None:
                yield from blocking(save)
    except OSError as error:
        if error.errno not in NO_ROOM:
            log.refuse(error)


def _sync_snapshot(log: Log, offset: int) -> Steps[None]:
    """Make the producer state below `offset` durable, before its batches are deleted."""
    path = producer_snapshot.snapshot_path(log.directory, offset)

    def sync() -> None:
        sync_if_present(log.files, path)
        log.files.sync_dir(log.directory)

    try:
        yield from blocking(sync)
    except OSError as error:
        log.refuse(error)
