"""Lets a copy that changes nothing in its records work on whole batches. No I/O.

The plan needs only a summary of each batch, and the target gets its bytes as they are. A batch for
which that would give another result is decoded, and encoded again.
"""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Final, NamedTuple

from duolog.admin.batches import MAX_BATCH_BYTES
from duolog.producer.encoded_batches import EncodedRecords
from duolog_protocol.batches.batch_headers import (
    CODEC_MASK,
    HEADER_BYTES,
    TRANSACTIONAL_BIT,
    read_header,
)
from duolog_protocol.batches.compression import Codec, compress, decompress
from duolog_protocol.batches.record_columns import MIN_RECORD_BYTES
from duolog_protocol.batches.record_encoding import BatchEncoder
from duolog_protocol.batches.record_walk import Walk
from duolog_protocol.batches.records import RECORD_OVERHEAD_BYTES

from .tables import RecordTable
from .windows import Batch

_MIN_PLAIN_BYTES: Final = 64 << 10
_MIN_COMPRESSED_BYTES: Final = 4 << 10
"""Smaller batches are joined, because a request for each would cost more than encoding them."""
_TIME_SHIFT_MS: Final = 1 << 61
"""A `Walk` ignores the timestamp -1, so it gets all timestamps shifted by this much."""


class Summary(NamedTuple):
    """What the plan of a copy must know about the records of a batch."""

    oldest_ms: int
    newest_ms: int
    lacks_key: bool
    largest_bytes: int
    """No record needs more, in an uncompressed batch of its own."""


def _has_producers_form(batch: Batch) -> bool:
    """Return whether neither the range, nor compaction, nor a broker's clock has changed it."""
    return batch.is_whole and not batch.header.attributes & ~(CODEC_MASK | TRANSACTIONAL_BIT)


def _stored_records(batch: Batch) -> memoryview:
    start = batch.position
    return memoryview(batch.data)[start + HEADER_BYTES : start + batch.header.size_bytes]


def summary_of(batch: Batch) -> Summary | None:
    """Check and summarize a batch, without an object for a record. None if it must be decoded."""
    header = batch.header
    if not _has_producers_form(batch) or abs(header.base_timestamp) > _TIME_SHIFT_MS:
        return None
    base_ms = header.base_timestamp + _TIME_SHIFT_MS
    walk = Walk(header.records_count, header.last_offset_delta, base_ms, False)
    try:
        data = decompress(Codec(header.codec), _stored_records(batch), MAX_BATCH_BYTES)
        walk.feed(data, True)
    except ValueError:
        return None
    oldest_ms, newest_ms = walk.min_timestamp - _TIME_SHIFT_MS, walk.max_timestamp - _TIME_SHIFT_MS
    others_bytes = MIN_RECORD_BYTES * (header.records_count - 1)
    largest_bytes = HEADER_BYTES + RECORD_OVERHEAD_BYTES + len(data) - others_bytes
    return Summary(oldest_ms, newest_ms, walk.lacks_key, largest_bytes) if oldest_ms >= 0 else None


def passed_on(batch: Batch, codec: Codec, max_bytes: int) -> EncodedRecords | None:
    """Return the records of a batch for the target. None if they must be encoded again."""
    header = batch.header
    is_small = header.size_bytes < (_MIN_COMPRESSED_BYTES if header.codec else _MIN_PLAIN_BYTES)
    has_gaps = header.records_count <= header.last_offset_delta
    if is_small or has_gaps or not _has_producers_form(batch):
        return None

    data = bytes(_stored_records(batch))
    if header.codec != codec:
        data = compress(codec, decompress(Codec(header.codec), data, MAX_BATCH_BYTES))
    if HEADER_BYTES + len(data) > max_bytes:
        return None
    return EncodedRecords(
        header.base_timestamp, header.max_timestamp, header.records_count, codec, data
    )


def encoded(table: RecordTable, codec: Codec, max_bytes: int) -> Iterator[EncodedRecords]:
    """Encode records as batches of up to `max_bytes`. A larger record gets a batch of its own."""
    rows = list(zip(table.timestamps, table.keys, table.values, table.headers, strict=True))
    encode = BatchEncoder(codec)

    def batches(start: int, end: int) -> Iterator[EncodedRecords]:
        unnumbered = SimpleNamespace(producer_id=-1, producer_epoch=-1, base_sequence=-1)
        unnumbered.records, unnumbered.record_count = rows[start:end], end - start
        data = encode(unnumbered)
        if len(data) > max_bytes and end - start > 1:
            yield from batches(start, (start + end) // 2)
            yield from batches((start + end) // 2, end)
        else:
            header = read_header(data)
            times = header.base_timestamp, header.max_timestamp
            yield EncodedRecords(*times, end - start, codec, data[HEADER_BYTES:])

    # The estimate is above the encoded size, so a batch rarely has to be halved.
    pieces_count = -(-table.memory_bytes() // max_bytes)
    step = max(table.size // max(pieces_count, 1), 1)
    for start in range(0, table.size, step):
        yield from batches(start, min(start + step, table.size))
