"""Keeps an intact log as a *fallback* while its replica fetches a replacement, and puts it back.

A fallback is a set-aside copy with all files of the log. One more file has the offsets that the
checkpoints of the log directory had for it. Setting the log aside and putting it back each rename
the directory, so a crash never leaves a part of the log. The module
`replication.repair.replacements` decides when either happens.
"""

from collections.abc import Callable

from duolog_protocol.types import TopicPartition

from ..directory.text_files import LogDirCheckpoints, encode_numbers, write_atomically
from ..file_names import FALLBACK_FILE, LEADER_EPOCHS_FILE
from ..flush import sync_if_present
from ..log import Log
from ..state import epoch_cache
from .set_aside import Copy, Fallback, SetAside


def syncing(log: Log) -> Callable[[], None]:
    """Return a blocking function that syncs the records that the log has now.

    The function reads none of the log's changing state, so another thread can run it.
    """
    unsynced = [segment for segment in log.segments if segment.end_offset > log.durable_end_offset]
    paths = [segment.path for segment in unsynced]

    def sync() -> None:
        for path in paths:
            sync_if_present(log.files, path)
        if paths:
            log.files.sync_dir(log.directory)

    return sync


def prepare(log: Log, high_watermark: int) -> None:
    """Sync an idle log and store its offsets in its directory, before it is set aside.

    `put_back` needs these offsets to restore the log. Blocking. Raises OSError.
    """
    log.create_files()
    syncing(log)()
    log.epochs.write_new()

    fallback = Fallback(
        start_offset=log.log_start_offset,
        end_offset=log.log_end_offset,
        last_epoch=log.last_record_epoch,
        # The log isn't closed cleanly, so any later start must check its active segment.
        recovery_point=min(log.checkpoints.recovery_point, log.active_base_offset),
        high_watermark=high_watermark,
        cleaned_offset=log.checkpoints.cleaned_offset,
    )
    write_atomically(log.files, f"{log.directory}/{FALLBACK_FILE}", encode_numbers(fallback))


def put_back(
    set_aside: SetAside, copy: Copy, key: TopicPartition, checkpoints: LogDirCheckpoints
) -> None:
    """Restore a log that was set aside as a fallback, and its checkpointed offsets; blocking.

    The partition must have no directory. Raises OSError.
    """
    fallback = copy.fallback
    assert fallback is not None, copy
    name = f"{key.topic}-{key.partition}"
    offsets = checkpoints.partition(key)
    start_offset = max(fallback.start_offset, copy.deleted_below)

    # Without these two offsets, recovery would take the gaps of the log for lost segments.
    offsets.stage(recovery_point=0, log_start_offset=start_offset)
    offsets.stage_cleaned_offset(fallback.cleaned_offset)
    checkpoints.write()

    set_aside.take_directory(copy.name, name)

    # These two come last, because they would prove a loss while the directory is missing.
    offsets.stage(recovery_point=fallback.recovery_point, log_start_offset=start_offset)
    offsets.stage_high_watermark(fallback.high_watermark)
    checkpoints.write()


def epochs_of(set_aside: SetAside, copy: Copy) -> list[epoch_cache.Entry]:
    """Return the leader epochs of a fallback, with their start offsets; blocking."""
    path = f"{set_aside.path_of(copy.name)}/{LEADER_EPOCHS_FILE}"
    return epoch_cache.read_entries(set_aside.files, path) or []
