"""Validation of the record batch that a producer sends for one partition.

Every record is checked, because one invalid record would stop all consumers of the partition. The
largest timestamp in the header is computed from the records: retention and searches by time rely
on it, and some clients send -1 or the time of the last record.

Source: Kafka `ProduceRequest.validateRecords`, `LogValidator`.
"""

from __future__ import annotations

from typing import Final, NoReturn

from ..checksums import Buffer
from ..errors import BrokerError, InvalidRecordError, InvalidTimestampError
from .batch_walks import Steps, chunks_of, finish, new_walk
from .compression import CHUNK_BYTES, check_portable
from .old_message_sets import MAGIC_AT, to_batch
from .records import (
    CODEC_MASK,
    HEADER_BYTES,
    MAGIC,
    BatchHeader,
    CorruptBatchError,
    check_batch,
    stamp_max_timestamp,
    validate_client_batch,
)
from .walk_form import Walk

NO_LIMIT: Final = (1 << 63) - 1
PLAUSIBLE_AHEAD_MS: Final = 3_600_000
"""Kafka 4's default of `message.timestamp.after.max.ms`."""


class WalkedBatch(bytes):
    """A batch with the result of `walk_ahead`."""

    result: Walk | str
    """The completed walk, or the reason why the records are invalid."""


def walk_ahead(batch: Buffer) -> Steps[Buffer]:
    """Do the long part of `check_client_records` in steps; return its argument `received`."""
    try:
        header = check_batch(batch)
        validate_client_batch(header, len(batch))
    except (CorruptBatchError, BrokerError):
        return batch
    result = yield from _walk(batch, header)
    walked = WalkedBatch(batch)
    walked.result = result
    return walked


def check_client_records(
    batch: bytearray,
    *,
    wall_ms: int,
    compacted_partition: str | None = None,
    before_max_ms: int = NO_LIMIT,
    after_max_ms: int = NO_LIMIT,
    received: Buffer | None = None,
) -> BatchHeader:
    """Check the batch of one partition in a Produce request, version 3 or later; return its header.

    `compacted_partition` is the name of the partition if its topic is compacted. Timestamps may be
    up to `before_max_ms` before `wall_ms` and up to `after_max_ms` after it; the timestamp -1,
    which means none, is allowed. A wrong largest timestamp in the header is corrected in place.
    `batch` is a copy of `received`; the records of a `WalkedBatch` are not walked again.

    Raises CorruptBatchError for a damaged batch, which the client sends again, InvalidRecordError,
    InvalidTimestampError and UnsupportedCompressionTypeError.
    """
    size_bytes = len(batch)
    if not size_bytes:
        raise InvalidRecordError("the partition has no record batch: send exactly one")
    try:
        header = check_batch(batch, 0, size_bytes)
    except CorruptBatchError:
        if size_bytes > MAGIC_AT and batch[MAGIC_AT] < MAGIC:
            _refuse_old_messages(batch)
        raise
    validate_client_batch(header, size_bytes)
    walk: Walk | str
    if type(received) is WalkedBatch:
        walk = received.result
    elif size_bytes > CHUNK_BYTES or header.attributes & CODEC_MASK:
        walk = finish(_walk(batch, header))
    else:  # a generator would cost more than the walk of a small batch
        walk = Walk(header.records_count, header.last_offset_delta, header.base_timestamp, False)
        try:
            walk.feed(bytes(batch[HEADER_BYTES:]), True)
        except ValueError as error:
            walk = str(error)
    if isinstance(walk, str):
        # The checksum is correct, so the producer created invalid records: a retry would not help.
        raise InvalidRecordError(f"invalid record batch: {walk}")
    if compacted_partition is not None and walk.lacks_key:
        raise InvalidRecordError(
            "Compacted topic cannot accept message without key in topic partition "
            f"{compacted_partition}"
        )
    max_timestamp = walk.max_timestamp
    if max_timestamp - wall_ms > after_max_ms:
        raise _out_of_range(max_timestamp, wall_ms, before_max_ms, after_max_ms)
    if before_max_ms != NO_LIMIT and wall_ms - walk.min_timestamp > before_max_ms:
        raise _out_of_range(walk.min_timestamp, wall_ms, before_max_ms, after_max_ms)
    if max_timestamp == header.max_timestamp:
        return header
    return stamp_max_timestamp(batch, header, max_timestamp)


def _refuse_old_messages(messages: bytearray) -> NoReturn:
    to_batch(messages)  # raises CorruptBatchError if the messages are damaged
    raise InvalidRecordError(
        f"messages have magic {messages[MAGIC_AT]}, but this version of Produce requires magic "
        f"{MAGIC}"
    )


def _out_of_range(
    timestamp: int, wall_ms: int, before_max_ms: int, after_max_ms: int
) -> InvalidTimestampError:
    return InvalidTimestampError(
        f"timestamp {timestamp} is too far from the broker's time {wall_ms}: the topic "
        f"allows {before_max_ms} ms before and {after_max_ms} ms after it"
    )


def _walk(batch: Buffer, header: BatchHeader) -> Steps[Walk | str]:
    walk = new_walk(header)
    try:
        check_portable(header.codec, memoryview(batch)[HEADER_BYTES:])
        for chunk, is_last in chunks_of(batch, 0, header):
            walk.feed(chunk, is_last)
            yield len(chunk)
    except ValueError as error:
        return str(error)
    return walk
