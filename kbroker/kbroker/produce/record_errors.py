"""The errors of single records in a refused batch (KIP-467).

The usual validation, the function `check_client_records`, refuses a batch at its first invalid
record. This module then finds all invalid records of that batch, so that a producer can report
which records are invalid. Source: Kafka `LogValidator`.
"""

from itertools import islice
from typing import Final

from duolog_protocol.batches.batch_headers import CorruptBatchError, read_header
from duolog_protocol.batches.batch_walks import chunks_of, new_walk, walk_in_steps
from duolog_protocol.batches.records import NO_TIMESTAMP
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.kafka.conversions import RecordError
from duolog_protocol.types import TopicPartition

from ..metadata.topic_rules.topic_config import TimestampType, TopicConfig

RECORD_ERROR_CODES: Final = frozenset(
    (KafkaErrorCode.INVALID_RECORD, KafkaErrorCode.INVALID_TIMESTAMP)
)
MAX_RECORD_ERRORS: Final = 10_000
"""Maximum number of errors in a response: a compressed batch can have a million records."""
_MAX_RECORDS: Final = 20_000
_MAX_CHUNKS: Final = 64
"""The search runs in the event loop, so it reads only the start of a very large batch."""


def record_errors(
    batch: bytes | bytearray | memoryview, key: TopicPartition, config: TopicConfig, wall_ms: int
) -> tuple[int, tuple[RecordError, ...]]:
    """Find the invalid records of a refused batch, so the producer can report them (KIP-467).

    Returns an error code for the batch, and the errors of its records. The code is 0 if no single
    record is found at fault, and the caller then keeps its original error.
    """
    # Only the start of a large batch is decoded, because this runs in the event loop. After each
    # step, `walk` has the keys and timestamps of the next chunk of records.
    records: list[tuple[bytes | None, int]] = []
    try:
        header = read_header(batch, 0)
        walk = new_walk(header, has_columns=True)
        for _ in islice(walk_in_steps(walk, chunks_of(batch, 0, header)), _MAX_CHUNKS):
            records += zip(walk.keys, walk.timestamps, strict=True)
            if len(records) >= _MAX_RECORDS:
                break
    except CorruptBatchError:
        return 0, ()

    no_key = (
        "Compacted topic cannot accept message without key in topic partition "
        f"{key.topic}-{key.partition}"
    )
    first_ms = wall_ms - config.message_timestamp_before_max_ms
    last_ms = wall_ms + config.message_timestamp_after_max_ms
    has_limits = config.message_timestamp_type is TimestampType.CREATE_TIME

    # As in Kafka, an invalid timestamp takes precedence in the batch's error code.
    code = 0
    errors: list[RecordError] = []
    for index, (record_key, timestamp) in enumerate(records):
        if record_key is None and config.is_compacted:
            code = code or KafkaErrorCode.INVALID_RECORD
            errors.append(RecordError(index, no_key))
        elif has_limits and timestamp != NO_TIMESTAMP and not first_ms <= timestamp <= last_ms:
            code = KafkaErrorCode.INVALID_TIMESTAMP
            text = f"timestamp {timestamp} is not between {first_ms} and {last_ms}"
            errors.append(RecordError(index, text))
        if len(errors) == MAX_RECORD_ERRORS:
            break
    return code, tuple(errors)
