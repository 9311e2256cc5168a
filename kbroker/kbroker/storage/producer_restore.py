"""Restore the producer state and the aborted transactions of a log from a snapshot and the log."""

from __future__ import annotations

from collections.abc import Sequence

from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.records import BatchHeader, CorruptBatchError, check_batch
from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.files import Buffer, Files
from kbroker.storage import producer_snapshot
from kbroker.storage.aborted_index import AbortedIndex
from kbroker.storage.log_types import ProducerStates
from kbroker.storage.scan import WALK_CHUNK_BYTES, scan_headers
from kbroker.storage.segment import Segment


def restore_producers(
    files: Files,
    directory: str,
    producers: ProducerStates,
    segments: Sequence[Segment],
    *,
    aborted: AbortedIndex,
    end_offset: int,
    from_start: bool = False,
) -> None:
    """Load the newest snapshot at or below `end_offset` and replay the headers after it.

    `from_start` replays the whole log. Raises OSError, CorruptRecordError.
    """
    at_most = segments[0].base_offset if from_start else end_offset
    found = producer_snapshot.load_newest(
        files, directory, at_most=at_most, at_least=segments[0].base_offset
    )
    offset, entries = found if found is not None else (segments[0].base_offset, [])
    producers.load(entries)
    aborted.truncate_from_end(offset)
    aborted.truncate_from_start(segments[0].base_offset)
    for segment in segments:
        if segment.end_offset <= offset or segment.base_offset >= end_offset:
            continue
        located = segment.locate(offset) if offset > segment.base_offset else (0, None)
        if located is None:
            continue
        for position, header in scan_headers(
            segment.file, located[0], segment.size_bytes, chunk_bytes=WALK_CHUNK_BYTES
        ):
            if header.producer_id < 0:
                continue
            if not header.is_control:
                producers.replay(header)
                continue
            batch = segment.file.pread(header.size_bytes, position)
            try:
                replay_control_batch(producers, aborted, batch, check_batch(batch))
            except CorruptBatchError as error:
                raise CorruptRecordError(segment.path, position, str(error)) from error


def replay_control_batch(
    producers: ProducerStates, aborted: AbortedIndex, batch: Buffer, header: BatchHeader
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
