"""Decides when a log needs a checkpoint, and writes it. `checkpoint_format` has the files.

A checkpoint is the state of the log at one moment, which the thread of the log copies. Another
thread then writes these files, in this order:

1. the leader epochs and the aborted transactions, durably, if they have changed;
2. the new entries of the indexes of the active segment;
3. the checkpoint.

It then deletes the checkpoints that neither a recovery nor a truncation will need. The writes must
run in the thread that also truncates the log, so that a later truncation finds their files.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Final

from duolog_runtime.disk.files import Files

from ..log import Log
from ..log_types import Checkpointed
from ..scan import scan_headers
from . import checkpoint_format
from .checkpoint_format import NO_BATCH, LastBatch, LogCheckpoint

MIN_INDEX_INTERVALS: Final = 4
"""Minimum size of the new batches, in units of `index.interval.bytes`. Reading fewer batches costs
less than writing a checkpoint."""
_PRODUCER_BYTES: Final = 80
"""Approximate minimum size of one producer in a checkpoint."""


def can_checkpoint(log: Log) -> bool:
    """Return whether a log may get a checkpoint: it has files, and its state can be trusted."""
    # A recovery that has read damaged batches may have computed a wrong state.
    is_in_doubt = log.damage.was_recovered and bool(log.damage.places)
    return log.has_files and not is_in_doubt


def is_due(log: Log) -> bool:
    """Return whether a log has changed so much that a checkpoint is worth its cost."""
    last, active, producers = log.checkpointed, log.segments.active, log.producers
    if producers.idle_changes_count != last.idle_changes_count:
        return True
    new_bytes = active.size_bytes
    if last.base_offset == active.base_offset:
        new_bytes -= last.size_bytes
    elif last.exists and len(producers):
        return True  # the snapshot of the new segment has no idle times
    min_bytes = MIN_INDEX_INTERVALS * log.config.index_interval_bytes
    return new_bytes > max(min_bytes, _PRODUCER_BYTES * len(producers))


def is_due_with_snapshot(log: Log) -> bool:
    """Return whether a log that has a producer snapshot at its end offset needs a checkpoint.

    Besides the cases of `is_due`, it needs one if its last checkpoint is older than the snapshot,
    because recovery would load the snapshot instead of that checkpoint.
    """
    last = log.checkpointed
    return is_due(log) or (last.exists and last.end_offset != log.log_end_offset)


def unneeded(older: Sequence[int], safe_offset: int) -> list[int]:
    """Return which of the checkpoints at the ascending offsets `older` can be deleted. No I/O.

    Two of them stay. One is the newest at or below `safe_offset`, below which neither a power
    failure nor a normal truncation removes records. The other is the first above `safe_offset`,
    which takes over that role when `safe_offset` rises.
    """
    safe = [each for each in older if each <= safe_offset]
    unsafe = [each for each in older if each > safe_offset]
    return safe[:-1] + unsafe[1:]


class CheckpointWrite:
    """One checkpoint. The constructor copies the state of the log, and `run` writes it."""

    def __init__(self, log: Log) -> None:
        assert can_checkpoint(log), log.directory
        active = log.segments.active
        self._files = log.files
        self._directory = log.directory
        self._offsets = log.checkpoints
        self._segment_path = active.path
        self._index_paths = active.index_paths()
        self._offset_entries = active.offset_index.to_bytes()
        self._time_entries = active.time_index.to_bytes()
        self._indexed_position = active.offset_index.last_position()
        self._last_aborted_offset = log.aborted.last_marker_offset
        self._producers = log.producers.pack()
        self._saves: list[Callable[[], None] | None] = [log.epochs.saving(), log.aborted.saving()]
        self.checkpointed = Checkpointed(
            end_offset=log.log_end_offset,
            base_offset=active.base_offset,
            size_bytes=active.size_bytes,
            idle_changes_count=log.producers.idle_changes_count,
        )
        """The value of `Log.checkpointed` after `run`."""

    def run(self) -> None:
        """Write the checkpoint, unless the end of the segment is damaged. Raises OSError."""
        files, directory, state = self._files, self._directory, self.checkpointed
        last_batch = _last_batch(files, self._segment_path, self._indexed_position, state)
        if last_batch is None:
            return

        # The checkpoint relies on these files and on the indexes, so it is written last.
        for save in self._saves:
            if save is not None:
                save()
        offset_path, time_path = self._index_paths
        checkpoint = LogCheckpoint(
            end_offset=state.end_offset,
            base_offset=state.base_offset,
            size_bytes=state.size_bytes,
            last_batch=last_batch,
            offset_index=checkpoint_format.extend_index(files, offset_path, self._offset_entries),
            time_index=checkpoint_format.extend_index(files, time_path, self._time_entries),
            last_aborted_offset=self._last_aborted_offset,
            producers=self._producers,
        )
        checkpoint_format.write(files, directory, checkpoint)

        # A truncation can still invalidate the checkpoints above `safe_offset`.
        found = checkpoint_format.offsets(files, directory)
        older = [each for each in found if each < state.end_offset]
        safe_offset = min(self._offsets.recovery_point, self._offsets.high_watermark)
        checkpoint_format.delete(files, directory, unneeded(older, safe_offset))


def _last_batch(files: Files, path: str, start: int, state: Checkpointed) -> LastBatch | None:
    """Find the batch at which a checkpoint ends, by scanning from the file position `start`.

    Returns None if a damaged header stops the scan.
    """
    if not state.size_bytes:
        return NO_BATCH
    with closing(files.open(path)) as file:
        for position, header in scan_headers(file, start, state.size_bytes):
            if position + header.size_bytes == state.size_bytes:
                return LastBatch(position, header.crc, header.leader_epoch)
    return None
