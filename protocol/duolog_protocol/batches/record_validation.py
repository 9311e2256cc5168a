"""Validation of the record batch that a producer sends for one partition.

Usually only the header of the batch is read, so that the cost does not grow with the number of
records. The records are decoded in these cases:

- The topic is compacted, so every record needs a key.
- The topic limits the age of records. The header has only the largest timestamp.
- The largest timestamp in the header is implausible. It is lower than that of the first record (old
  versions of sarama send -1), or more than an hour ahead of the broker's clock. A wrong timestamp
  would disturb retention and searches by time, so it is computed from the records.

Source: Kafka `ProduceRequest.validateRecords`, `LogValidator`.
"""

from __future__ import annotations

from typing import Final, NoReturn

from ..errors import InvalidRecordError, InvalidTimestampError
from .old_message_sets import MAGIC_AT, to_batch
from .record_decoding import Columns, decode_columns
from .records import (
    MAGIC,
    NO_TIMESTAMP,
    BatchHeader,
    CorruptBatchError,
    check_batch,
    stamp_max_timestamp,
    validate_client_batch,
)

NO_LIMIT: Final = (1 << 63) - 1
PLAUSIBLE_AHEAD_MS: Final = 3_600_000
"""Maximum time that the largest timestamp in a header may be ahead of the broker's clock without a
check of the records."""


def check_client_records(
    batch: bytearray,
    *,
    wall_ms: int,
    compacted_partition: str | None = None,
    before_max_ms: int = NO_LIMIT,
    after_max_ms: int = NO_LIMIT,
) -> BatchHeader:
    """Check the batch of one partition in a Produce request, version 3 or later; return its header.

    `compacted_partition` is the name of the partition if its topic is compacted. Timestamps may be
    up to `before_max_ms` before `wall_ms` and up to `after_max_ms` after it; the timestamp -1,
    which means none, is allowed. A wrong largest timestamp in the header is corrected in place.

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
    is_plausible = header.base_timestamp <= header.max_timestamp <= wall_ms + PLAUSIBLE_AHEAD_MS
    if is_plausible and compacted_partition is None and before_max_ms == NO_LIMIT:
        if header.max_timestamp - wall_ms > after_max_ms:
            raise _out_of_range(header.max_timestamp, wall_ms, before_max_ms, after_max_ms)
        return header
    columns = _read(batch, header)
    if compacted_partition is not None and None in columns.keys:
        raise InvalidRecordError(
            "Compacted topic cannot accept message without key in topic partition "
            f"{compacted_partition}"
        )
    max_timestamp = max(columns.timestamps)
    if max_timestamp - wall_ms > after_max_ms:
        raise _out_of_range(max_timestamp, wall_ms, before_max_ms, after_max_ms)
    if before_max_ms != NO_LIMIT:
        known = [each for each in columns.timestamps if each != NO_TIMESTAMP]
        if known and wall_ms - min(known) > before_max_ms:
            raise _out_of_range(min(known), wall_ms, before_max_ms, after_max_ms)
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


def _read(batch: bytearray, header: BatchHeader) -> Columns:
    try:
        return decode_columns(batch, 0, header)
    except CorruptBatchError as error:
        # The checksum is correct, so the producer created invalid records: a retry would not help.
        raise InvalidRecordError(str(error)) from error
