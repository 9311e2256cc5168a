"""The leader epochs of one log, with their start offsets, in memory and in a file.

The file `leader-epoch-checkpoint` has Kafka's format: the version `0`, the number of epochs, then
one line `epoch start_offset` for each epoch. A new epoch needs to be in the file only before the
log is rolled, closed or gets a checkpoint, because recovery reads later epochs from the batches. A
leader election therefore needs no sync. A truncation of the log also removes the epochs after its
new end.

Source: KIP-101, KIP-279, Kafka `LeaderEpochFileCache`; KAFKA-7415, KAFKA-10706.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from itertools import pairwise

from duolog_runtime.disk.files import Files

from ..directory.text_files import CheckpointFormatError, StateFile, encode_table, read_table

UNDEFINED_EPOCH = -1
UNDEFINED_OFFSET = -1
_MAX_EPOCH = 2**31 - 1

Entry = tuple[int, int]


def read_entries(files: Files, path: str) -> list[Entry] | None:
    """Return the (epoch, start_offset) lines of the file; None if it is missing or invalid."""
    try:
        rows = read_table(files, path, columns=2)
        entries = [(int(epoch), int(start)) for epoch, start in rows]
    except FileNotFoundError, CheckpointFormatError, ValueError:
        return None
    for (epoch, start), (next_epoch, next_start) in pairwise(entries):
        if next_epoch <= epoch or next_start < start:
            return None
    return entries


class EpochCache:
    """Entries (epoch, start_offset), both increasing."""

    __slots__ = ("_epochs", "_file", "_starts", "latest_epoch")

    def __init__(self, files: Files, path: str, entries: Sequence[Entry] = ()) -> None:
        self._file = StateFile(files, path)
        self._set(entries)

    def _set(self, entries: Sequence[Entry]) -> None:
        self._epochs = [epoch for epoch, _ in entries]
        self._starts = [start for _, start in entries]
        self.latest_epoch = entries[-1][0] if entries else UNDEFINED_EPOCH
        """The newest known epoch, -1 if there is none."""

    @property
    def entries(self) -> list[Entry]:
        return list(zip(self._epochs, self._starts, strict=True))

    @property
    def latest_start_offset(self) -> int:
        """Start offset of the newest known epoch, -1 if there is none."""
        return self._starts[-1] if self._starts else UNDEFINED_OFFSET

    @property
    def is_saved(self) -> bool:
        return self._file.is_current

    def assign(self, epoch: int, start_offset: int) -> bool:
        """Record that `epoch` starts at `start_offset`, in memory.

        Returns False, without a change, if `epoch` is the newest one and starts there or earlier.
        Otherwise removes the entries whose epoch or offset is not smaller than the new one: an
        election that was not followed by an append leaves such entries.
        """
        assert epoch >= 0, epoch
        assert start_offset >= 0, (epoch, start_offset)
        if epoch == self.latest_epoch and self._starts[-1] <= start_offset:
            return False
        keep = min(bisect_left(self._epochs, epoch), bisect_left(self._starts, start_offset))
        self._epochs[keep:] = [epoch]
        self._starts[keep:] = [start_offset]
        self.latest_epoch = epoch
        self._file.on_changed()
        return True

    def end_offset_for(self, epoch: int, log_end_offset: int) -> Entry:
        """Return the largest known epoch up to `epoch`, and its end offset (exclusive).

        As in Kafka, the newest epoch ends at the log end. For an epoch before the first known one,
        the result is (epoch, start offset of the first known one). For an epoch after the newest
        one, or -1, the result is (-1, -1).
        """
        if epoch == UNDEFINED_EPOCH or not self._epochs or epoch > self._epochs[-1]:
            return UNDEFINED_EPOCH, UNDEFINED_OFFSET
        if epoch == self._epochs[-1]:
            return epoch, log_end_offset
        following = bisect_right(self._epochs, epoch)
        if following == 0:
            return epoch, self._starts[0]
        return self._epochs[following - 1], self._starts[following]

    def epoch_for_offset(self, offset: int) -> int:
        """Return the epoch in which the record at `offset` was written, -1 if unknown."""
        at = bisect_right(self._starts, offset) - 1
        return self._epochs[at] if at >= 0 else UNDEFINED_EPOCH

    def epochs_of(self, start_offset: int, end_offset: int) -> tuple[int, int]:
        """Return the lowest and the highest epoch that a batch in this range can have."""
        last = self.epoch_for_offset(end_offset - 1)
        return self.epoch_for_offset(start_offset), last if last >= 0 else _MAX_EPOCH

    def truncate_from_end(self, offset: int) -> None:
        """Remove the epochs that start at `offset` or later, durably."""
        keep = bisect_left(self._starts, offset)
        if keep < len(self._starts):
            self._replace(self.entries[:keep])

    def truncate_from_start(self, offset: int) -> None:
        """Remove the epochs that end at or before `offset`, the new log start offset.

        The epoch that contains `offset` now starts there. The file need not be written at once,
        because recovery makes the same change.
        """
        first = bisect_right(self._starts, offset) - 1
        if first < 0 or (first == 0 and self._starts[0] == offset):
            return
        entries = self.entries[first:]
        entries[0] = (entries[0][0], offset)
        self._set(entries)
        self._file.on_changed()

    def clear(self) -> None:
        """Remove all epochs, durably."""
        if self._epochs:
            self._replace([])

    def mark_unsaved(self) -> None:
        """Note that the file lacks the newest epochs, as it does after `assign`."""
        self._file.on_changed()

    def write(self) -> None:
        """Write all entries to the file, durably. Recovery calls this after it corrected them."""
        self._replace(self.entries)

    def write_new(self, *, durably: bool = True) -> list[str]:
        """Write the file if there are new epochs. Returns its path if it still needs a sync."""
        if self._file.is_current:
            return []
        self._replace(self.entries, durably=durably)
        return [] if durably else [self._file.path]

    def saving(self) -> Callable[[], None] | None:
        """Return a call with which another thread writes the new epochs; None if there are none."""
        return None if self._file.is_current else self._file.writing(encode_table(self.entries))

    def _replace(self, entries: list[Entry], *, durably: bool = True) -> None:
        # The file first: if the write fails, the entries in memory stay as they were.
        self._file.writing(encode_table(entries), durably=durably)()
        self._set(entries)
