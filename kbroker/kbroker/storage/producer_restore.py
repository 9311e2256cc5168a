"""Restore the producer state and the aborted transactions of a log from a snapshot and the log."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.records import CONTROL_BIT, BatchHeader, CorruptBatchError, check_batch
from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.files import Buffer, Files
from duolog_runtime.steps import Steps, blocking
from kbroker.storage import producer_snapshot
from kbroker.storage.aborted_index import AbortedIndex
from kbroker.storage.log_types import ProducerTracker
from kbroker.storage.scan import WALK_CHUNK_BYTES, scan_headers
from kbroker.storage.segment import Segment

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
    from_start: bool = False,
) -> Steps[None]:
    """Load the newest snapshot at or below `end_offset` and replay the headers after it.

    `from_start` replays the whole log. Raises OSError, CorruptRecordError.
    """
    at_most = segments[0].base_offset if from_start else end_offset
    found = yield from blocking(
        lambda: producer_snapshot.load_newest(
            files, directory, at_most=at_most, at_least=segments[0].base_offset
        )
    )
    offset, entries = found if found is not None else (segments[0].base_offset, [])
    producers.load(entries)
    aborted.truncate_from_end(offset)
    aborted.truncate_from_start(segments[0].base_offset)
    for segment in segments:
        if segment.end_offset <= offset or segment.base_offset >= end_offset:
            continue
        batches = _batches_from(segment, offset)
        while some := (yield from blocking(partial(_next_step, batches))):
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


def _batches_from(segment: Segment, offset: int) -> Iterator[_Batch]:
    located = segment.locate(offset) if offset > segment.base_offset else (0, None)
    if located is not None:
        file, end = segment.file, segment.size_bytes
        for position, header in scan_headers(file, located[0], end, chunk_bytes=WALK_CHUNK_BYTES):
            is_control = header.attributes & CONTROL_BIT
            yield position, header, file.pread(header.size_bytes, position) if is_control else None


def _next_step(batches: Iterator[_Batch]) -> list[_Batch]:
    return list(islice(batches, _STEP_BATCHES))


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
