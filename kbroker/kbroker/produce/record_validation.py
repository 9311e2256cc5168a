"""Validation of the record batch that a producer sends for one partition.

Every record is checked, because one invalid record would stop all consumers of the partition. The
largest timestamp in the header is computed from the records: retention and searches by time rely
on it, and some clients send -1 or the time of the last record.

Source: Kafka `ProduceRequest.validateRecords`, `LogValidator`.
"""

from typing import Final, NoReturn

from duolog_protocol.batches.batch_headers import (
    BATCH_HEADER,
    CODEC_AT,
    CODEC_MASK,
    CRC_START,
    HEADER_BYTES,
    MAGIC,
    TIMESTAMP_TYPE_BIT,
    BatchHeader,
    CorruptBatchError,
    check_batch,
    read_header,
    validate_client_batch,
)
from duolog_protocol.batches.batch_walks import WalkedBatch, WalkSteps, chunks_of, finish
from duolog_protocol.batches.compression import CHUNK_BYTES, check_portable, decompress_small
from duolog_protocol.batches.old_message_sets import (
    MAGIC_AT,
    OldMessages,
    first_message,
    to_batch_in_steps,
)
from duolog_protocol.batches.record_walk import Walk
from duolog_protocol.batches.records import stamp_max_timestamp
from duolog_protocol.checksums import Buffer, crc32c
from duolog_protocol.errors import BrokerError, InvalidRecordError, InvalidTimestampError

NO_LIMIT: Final = (1 << 63) - 1


def walk_ahead(batch: Buffer) -> WalkSteps[WalkedBatch]:
    """Do the long part of `check_client_records` in steps; return its argument `received`.

    `OldMessages` are converted to a batch.
    """
    try:
        if type(batch) is OldMessages:
            batch = yield from to_batch_in_steps(batch)
        result = yield from _walk(batch, _checked_header(batch))
    except (CorruptBatchError, BrokerError) as error:
        walked = WalkedBatch(batch)
        walked.result, walked.error_class = str(error), type(error)
        return walked
    walked = WalkedBatch(batch)
    walked.result = result
    return walked


def walk_small(batch: bytes, max_bytes: int) -> WalkedBatch | None:
    """Do `walk_ahead` at once; None if the batch is invalid, or grows beyond `max_bytes`."""
    try:
        header = _checked_header(batch)
        codec = header.attributes & CODEC_MASK
        stored = batch[HEADER_BYTES:]
        check_portable(codec, stored)
        plain = decompress_small(codec, stored, max_bytes)
        if plain is None:
            return None
        walk = _new_walk(header)
        walk.feed(plain, True)
    except ValueError, BrokerError:
        return None
    walked = WalkedBatch(batch)
    walked.result = walk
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
    if received is not None and type(received) is WalkedBatch:
        if isinstance(received.result, str):
            raise received.error_class(received.result)
        header, walk = read_header(batch), received.result
    else:
        header = _checked_header(batch)
        walk = _walk_now(batch if received is None else received, header)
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
    if batch[CODEC_AT] & TIMESTAMP_TYPE_BIT:  # the topic decides whose clock counts
        batch[CODEC_AT] ^= TIMESTAMP_TYPE_BIT
        header = read_header(batch)
    elif max_timestamp == header.max_timestamp:
        return header
    return stamp_max_timestamp(batch, header, max_timestamp)


def _checked_header(batch: Buffer) -> BatchHeader:
    size_bytes = len(batch)
    if not size_bytes:
        raise InvalidRecordError("the partition has no record batch: send exactly one")
    try:
        header = check_batch(batch, 0, size_bytes)
    except CorruptBatchError as error:
        if size_bytes > MAGIC_AT and batch[MAGIC_AT] < MAGIC:
            _refuse_old_messages(batch)
        if size_bytes >= HEADER_BYTES and batch[MAGIC_AT] == MAGIC:
            header = BatchHeader._make(BATCH_HEADER.unpack_from(batch))
            if header.size_bytes == size_bytes and header.crc == crc32c(batch[CRC_START:]):
                raise _invalid(error) from error
        raise
    if header.attributes & TIMESTAMP_TYPE_BIT:  # `check_client_records` clears it
        header = header._replace(attributes=header.attributes ^ TIMESTAMP_TYPE_BIT)
    validate_client_batch(header, size_bytes)
    if header.base_offset:
        raise InvalidRecordError(f"batch has the base offset {header.base_offset}: send 0")
    return header


def _refuse_old_messages(messages: Buffer) -> NoReturn:
    first_message(messages)  # raises CorruptBatchError if the messages are damaged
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


def _new_walk(header: BatchHeader) -> Walk:
    return Walk(header.records_count, header.last_offset_delta, header.base_timestamp, False)


def _walk_now(batch: Buffer, header: BatchHeader) -> Walk:
    if header.attributes & CODEC_MASK or len(batch) > CHUNK_BYTES:
        finished: Walk = finish(_walk(batch, header))
        return finished
    walk = _new_walk(header)
    try:
        records = batch[HEADER_BYTES:]
        walk.feed(records if type(records) is bytes else bytes(records), True)
    except ValueError as error:
        raise _invalid(error) from error
    return walk


def _walk(batch: Buffer, header: BatchHeader) -> WalkSteps[Walk]:
    walk = _new_walk(header)
    try:
        check_portable(header.codec, memoryview(batch)[HEADER_BYTES:])
        for chunk, is_last in chunks_of(batch, 0, header):
            walk.feed(chunk, is_last)
            yield len(chunk)
    except ValueError as error:
        raise _invalid(error) from error
    return walk


def _invalid(error: ValueError) -> InvalidRecordError:
    # The checksum is correct, so the producer created invalid records: a retry would not help.
    return InvalidRecordError(f"invalid record batch: {error}")
