"""Overwrites the damaged bytes of a segment with the batches of another replica.

Two replicas have the same bytes for an offset and a leader epoch, unless compaction has changed
only one of them. The class `Patch` compares the segment with the other replica's batches, starting
at a valid batch before the damage. It succeeds only if both agree again after the damage, so it
never overwrites a valid batch with a different one. If the write is interrupted, the batch is
merely still damaged.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from duolog_protocol.batches.batch_headers import (
    HEADER_BYTES,
    BatchHeader,
    CorruptBatchError,
    check_batch,
)
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File

from ..scan import read_batches

MAX_PATCH_BYTES: Final = 64 * 1024 * 1024
"""Maximum size of the batches that one patch keeps in memory."""


class MismatchError(Exception):
    """The batches of the other replica do not fit into the segment."""


class PatchFacts(NamedTuple):
    """The facts from which `refusal_to_patch` decides whether a repair may be written."""

    has_differences: bool
    changes_state: bool
    """See `Patch.changes_state`."""
    was_recovered: bool
    """The recovery of the log has read the damaged batches."""
    first_generation: int
    """`Damage.generation` when the comparison began."""
    generation: int
    has_segment: bool
    """The segment is still part of the log."""
    is_in_use: bool
    """Another job keeps the patch from claiming the log."""


class PatchRefusal(Enum):
    """Why a complete patch must not be written. The value is the text for the broker's log."""

    NO_DIFFERENCE = "the batches are equal, so the cause is elsewhere"
    WRONG_STATE = "the recovery has read a damaged header"
    LOG_CHANGED = "the log was truncated, repaired or compacted during the comparison"
    LOG_IN_USE = "another job, such as a compaction, is working on the log"


def refusal_to_patch(facts: PatchFacts) -> PatchRefusal | None:
    """Return why a patch must not be written; None if it may. No I/O."""
    if not facts.has_differences:
        return PatchRefusal.NO_DIFFERENCE
    if facts.changes_state and facts.was_recovered:
        return PatchRefusal.WRONG_STATE  # producers and transactions would keep that state
    if facts.generation != facts.first_generation or not facts.has_segment:
        return PatchRefusal.LOG_CHANGED
    if facts.is_in_use:
        return PatchRefusal.LOG_IN_USE
    return None


class Patch:
    """The repair of one damaged place. The methods block, and raise OSError."""

    def __init__(
        self,
        file: File,
        *,
        offsets: range,
        size_bytes: int,
        epoch_of: Callable[[int], int],
        damaged_offset: int,
    ) -> None:
        """Prepare the repair of the batch at `damaged_offset` in the segment file `file`.

        `offsets` and `size_bytes` are the segment's offset range and size. `epoch_of` returns the
        leader epoch of an offset.
        """
        self._file = file
        self._end_offset = offsets.stop
        self._size_bytes = size_bytes
        self._epoch_of = epoch_of
        self._damaged_offset = damaged_offset
        self._position = 0
        self._writes: list[tuple[int, bytes]] = []
        self.next_offset = offsets.start
        """The offset from which on `take` needs batches."""
        self.size_bytes = 0
        """Size of the batches that differ."""
        self.changes_state = False
        """Whether the damage can have misled a recovery of producers and transactions."""

    def start_at(self, position: int) -> None:
        """Skip the valid batches before the damage. `position` is that of an earlier batch."""
        for start in (position, 0):
            at = start
            for _, _, header in read_batches(self._file, start, self._size_bytes):
                is_next = self.next_offset <= header.base_offset and self._fits(header)
                if not is_next or header.next_offset > self._damaged_offset:
                    break
                at += header.size_bytes
                self._position, self.next_offset = at, header.next_offset
            if self._position:
                return

    def _fits(self, header: BatchHeader) -> bool:
        is_inside = header.next_offset <= self._end_offset
        return is_inside and header.leader_epoch == self._epoch_of(header.base_offset)

    def take(self, batches: bytes) -> bool:
        """Compare the other replica's next batches with the segment; collect those that differ.

        Returns True once the patch covers the damage and can be written. Raises MismatchError.
        """
        at = 0
        while at < len(batches):
            try:
                header = check_batch(batches, at)
            except CorruptBatchError as error:
                raise MismatchError(str(error)) from error
            if self._take_batch(header, batches[at : at + header.size_bytes]):
                return True
            at += header.size_bytes
        if not batches:
            raise MismatchError(f"the other replica's log ends before offset {self.next_offset}")
        return False

    def _take_batch(self, header: BatchHeader, batch: bytes) -> bool:
        end = self._position + len(batch)
        if (
            header.base_offset < self.next_offset
            or not self._fits(header)
            or end > self._size_bytes
        ):
            raise MismatchError(
                f"the batch at offset {header.base_offset} does not line up with the local log"
            )

        own = self._file.pread(len(batch), self._position)
        if own != batch:
            # An intact batch that differs means another history, which we must not overwrite.
            valid = next(read_batches(self._file, self._position, self._size_bytes), None)
            if valid is not None and valid[2].crc != header.crc:
                raise MismatchError(
                    f"the logs have different batches at offset {header.base_offset}"
                )

            self.size_bytes += len(batch)
            if self.size_bytes > max(MAX_PATCH_BYTES, len(batch)):
                raise MismatchError(
                    f"the log cannot be patched, because more than {MAX_PATCH_BYTES} bytes differ "
                    "from the other replica"
                )
            self._writes.append((self._position, batch))
            self.changes_state |= header.is_control or own[:HEADER_BYTES] != batch[:HEADER_BYTES]

        # The patch ends with the segment, or with the first equal batch after the damage.
        self._position, self.next_offset = end, header.next_offset
        if end == self._size_bytes and header.next_offset == self._end_offset:
            return True
        return own == batch and header.base_offset > self._damaged_offset

    def write(self) -> None:
        """Overwrite the damaged bytes with the batches that `take` has collected, durably."""
        for position, batch in self._writes:
            self._file.pwrite(batch, position)
        self._file.sync()
