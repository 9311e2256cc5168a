"""Restore the producer state and the aborted transactions of a log from its files."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Final

from duolog_protocol.batches.batch_headers import (
    CONTROL_BIT,
    BatchHeader,
    CorruptBatchError,
    check_batch,
)
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.disk.files import Buffer, Files
from duolog_runtime.disk.steps import Steps, blocking

from ..file_names import LOG_SUFFIX, file_name
from ..flush import sync_if_present
from ..log_types import Checkpointed, ProducerTracker, unless_no_room
from ..scan import WALK_CHUNK_BYTES, ReadProgress, read_batches, scan_headers
from ..segment import Segment
from . import checkpoint_format, producer_snapshot
from .aborted_index import AbortedIndex
from .checkpoint_format import LogCheckpoint
from .producer_snapshot import ProducerEntry

_STEP_BATCHES: Final = 1_000
_Batch = tuple[int, BatchHeader, bytes | None]
"""Position, header, and the whole batch if it is a control batch."""


def restore_producers(
    files: Files,
    directory: str,
    producers: ProducerTracker,
    segments: Sequence[Segment],
    *,
    aborted: AbortedIndex,
    end_offset: int,
    cleaned_offset: int,
    from_start: bool = False,
    progress: ReadProgress | None = None,
    before_segment: Callable[[int], None] = lambda _base_offset: None,
) -> Steps[Checkpointed]:
    """Rebuild a log's producer state and aborted transactions as of `end_offset`.

    Loads the newest checkpoint or snapshot up to that offset, and replays the batch headers after
    it. The whole log is replayed instead if `from_start` is set, or if the loaded state lies below
    `cleaned_offset`, in the compacted part. `before_segment` is called with the base offset of each
    later segment, before that segment is replayed.

    Returns the extent of the loaded checkpoint, if any. Raises OSError, CorruptRecordError.
    """
    at_most = segments[0].base_offset if from_start else end_offset
    offset, stored = yield from blocking(partial(_read_state, files, directory, segments, at_most))
    if offset < cleaned_offset:
        # Compaction may have removed the markers of the transactions that were open at `offset`.
        offset = segments[0].base_offset
        stored = yield from blocking(partial(_read_ended, files, directory, offset))
    checkpointed = Checkpointed(idle_changes_count=producers.idle_changes_count)
    if isinstance(stored, LogCheckpoint):
        slices = producers.unpacking(stored.producers)
        checkpointed = checkpointed._replace(
            end_offset=offset, base_offset=stored.base_offset, size_bytes=stored.size_bytes
        )
    else:
        slices = producers.loading(stored)
    for _ in slices:
        yield from blocking(lambda: None)  # the event loop serves requests meanwhile
    aborted.truncate_from_end(offset)
    aborted.truncate_from_start(segments[0].base_offset)
    later = [x for x in segments if x.end_offset > offset and x.base_offset < end_offset]
    total_bytes = sum(each.size_bytes for each in later)
    if later and later[0].base_offset == checkpointed.base_offset:
        total_bytes -= checkpointed.size_bytes
    progress = progress or ReadProgress()
    progress.begin("producers", total_bytes)
    for segment in later:
        if segment.base_offset > offset:
            before_segment(segment.base_offset)
        batches = _batches_from(segment, offset)
        while some := (yield from blocking(partial(_next_step, batches))):
            progress.read_bytes += some[-1][0] + some[-1][1].size_bytes - some[0][0]
            for position, header, marker in some:
                if header.producer_id < 0:
                    continue
                if marker is None:
                    producers.replay(header)
                    continue
                try:
                    replay_control_batch(producers, aborted, marker, check_batch(marker))
                except CorruptBatchError as error:
                    raise CorruptRecordError(segment.path, position, str(error)) from error
    return checkpointed


def _read_state(
    files: Files, directory: str, segments: Sequence[Segment], at_most: int
) -> tuple[int, LogCheckpoint | list[ProducerEntry]]:
    """Return the offset and the content of the newest checkpoint or snapshot up to `at_most`."""
    first = segments[0].base_offset
    snapshots = [each for each in producer_snapshot.offsets(files, directory) if each <= at_most]
    checkpoint = checkpoint_format.load_newest(
        files, directory, segments, at_least=max([first, *snapshots]), at_most=at_most
    )
    if checkpoint is not None:
        return checkpoint.end_offset, checkpoint
    found = producer_snapshot.load_newest(files, directory, at_most=at_most, at_least=first)
    return found or (first, [])


def _read_ended(files: Files, directory: str, offset: int) -> list[ProducerEntry]:
    """Return the producers in the snapshot at `offset`, as if none had an open transaction."""
    found = producer_snapshot.load_newest(files, directory, at_most=offset, at_least=offset)
    return [] if found is None else [(*entry[:7], -1) for entry in found[1]]


def _batches_from(segment: Segment, offset: int) -> Iterator[_Batch]:
    located = segment.locate(offset) if offset > segment.base_offset else (0, None)
    if located is not None:
        file, end = segment.file, segment.size_bytes
        for position, header in scan_headers(file, located[0], end, chunk_bytes=WALK_CHUNK_BYTES):
            is_control = header.attributes & CONTROL_BIT
            yield position, header, file.pread(header.size_bytes, position) if is_control else None


def _next_step(batches: Iterator[_Batch]) -> list[_Batch]:
    return list(islice(batches, _STEP_BATCHES))


def preserve_producers(
    files: Files, directory: str, producers: ProducerTracker, bases: Sequence[int], end_offset: int
) -> None:
    """Make the snapshot at `end_offset` durable, before recovery deletes the segments below it.

    `bases` are their base offsets. A power failure can keep a new segment and lose its snapshot,
    which is then rebuilt in `producers`. Raises OSError.
    """
    if not producer_snapshot.load_newest(files, directory, at_most=end_offset, at_least=end_offset):
        # After a gap, an outdated sequence number would get the producer's next batch rejected.
        if _replay_valid_batches(files, directory, producers, bases) != end_offset:
            return
        with unless_no_room():
            producer_snapshot.write(files, directory, end_offset, producers.packed_snapshot())
    sync_if_present(files, producer_snapshot.snapshot_path(directory, end_offset))
    files.sync_dir(directory)


def _replay_valid_batches(
    files: Files, directory: str, producers: ProducerTracker, bases: Sequence[int]
) -> int:
    """Replay unchecked segments up to the first gap or damage, and return the offset there."""
    offset = bases[0]
    first = producer_snapshot.load_newest(files, directory, at_most=offset, at_least=offset)
    for _ in producers.loading([] if first is None else first[1]):
        pass

    unused_index = AbortedIndex(files, directory)  # no consumer reads these segments again
    for base in bases:
        with closing(files.open(f"{directory}/{file_name(base, LOG_SUFFIX)}")) as file:
            for data, at, header in read_batches(file, 0, file.size()):
                if header.base_offset != offset:
                    return offset
                if header.producer_id >= 0 and header.attributes & CONTROL_BIT:
                    batch = data[at : at + header.size_bytes]
                    replay_control_batch(producers, unused_index, batch, header)
                elif header.producer_id >= 0:
                    producers.replay(header)
                offset = header.next_offset
    return offset


def replay_control_batch(
    producers: ProducerTracker, aborted: AbortedIndex, batch: Buffer, header: BatchHeader
) -> None:
    """End the transaction of a control batch that is in the log. Raises CorruptBatchError."""
    marker = decode_marker(batch, 0, header)
    if marker is None:
        producers.replay(header)
        return
    first_offset = producers.replay_marker(header, marker.coordinator_epoch)
    if first_offset >= 0 and not marker.is_committed:
        open_offset = producers.first_open_transaction_offset
        stable_offset = header.next_offset if open_offset is None else open_offset
        aborted.add(header.producer_id, first_offset, header.base_offset, stable_offset)
