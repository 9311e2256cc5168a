"""Find a record by its timestamp, for ListOffsets.

The header of a batch has only the largest timestamp, so the records of the batch are decoded. A
producer can send a wrong header: after `MAX_BATCHES_DECODED` batches without a match, and for
records that cannot be decoded, the search trusts the header. The result can then be before the
record, but never after it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.batches.records import BatchHeader, CorruptBatchError
from duolog_protocol.checksums import Buffer
from kbroker.storage.reader import SegmentReader
from kbroker.storage.segment import NO_TIMESTAMP, Segment

MAX_BATCHES_DECODED: Final = 8
"""Maximum number of batches that a search decodes."""
EARLIEST_LOCAL_TIMESTAMP: Final = -4
"""Requests the first offset on the broker's disk: without tiered storage, the log start offset."""
LATEST_TIERED_TIMESTAMP: Final = -5
"""Requests the last offset in tiered storage. There is none."""


class TimestampAndOffset(NamedTuple):
    """Result of ListOffsets: a record and its leader epoch, -1 if unknown."""

    timestamp_ms: int
    offset: int
    leader_epoch: int = -1


def first_at_or_after(
    segments: Sequence[Segment], reader: SegmentReader, timestamp_ms: int, start_offset: int
) -> TimestampAndOffset | None:
    """Return the first record from `start_offset` on with `timestamp_ms` or later, or None.

    Raises CorruptRecordError, OSError.
    """
    decoded = 0
    for segment in segments:
        if segment.max_timestamp < timestamp_ms or segment.end_offset <= start_offset:
            continue
        reader.note_index_use(segment)
        for position, header in segment.batches_reaching(timestamp_ms, start_offset):
            if decoded < MAX_BATCHES_DECODED:
                decoded += 1
                data = segment.file.pread(header.size_bytes, position)
                try:
                    record = find_in_batch(data, timestamp_ms, start_offset)
                except CorruptBatchError:  # a producer sent invalid records with a valid checksum
                    record = at_header(header, start_offset)
            else:
                record = at_header(header, start_offset)
            if record is not None:
                return record
    return None


def first_with_largest(
    segments: Sequence[Segment], reader: SegmentReader, start_offset: int
) -> TimestampAndOffset | None:
    """Return the first record with the largest timestamp; None if no record has a timestamp."""
    newest = max(
        (segment.max_timestamp for segment in segments if segment.end_offset > start_offset),
        default=NO_TIMESTAMP,
    )
    if newest == NO_TIMESTAMP:
        return None
    return first_at_or_after(segments, reader, newest, start_offset)


def find_in_batch(batch: Buffer, timestamp_ms: int, start_offset: int) -> TimestampAndOffset | None:
    """Return the first record of a batch from `start_offset` on with `timestamp_ms` or later."""
    for record in decode_records(batch):
        if record.timestamp >= timestamp_ms and record.offset >= start_offset:
            return TimestampAndOffset(record.timestamp, record.offset)
    return None


def at_header(header: BatchHeader, start_offset: int) -> TimestampAndOffset:
    """Return a result from the header of a batch, without reading its records."""
    return TimestampAndOffset(header.max_timestamp, max(header.base_offset, start_offset))
