"""Keys and values of the records in `__transaction_state`, byte for byte as Kafka writes them.

    key   = version i16 = 0 | transactional_id string
    value = version i16 = 0 | producer_id i64 | producer_epoch i16 | timeout i32 | state i8
            | topics array? | update_timestamp i64 | start_timestamp i64
    topic = name string | partitions array of i32

A record has the whole state of its transactional id; a record without a value deletes the id.
Version 1 of the value, with compact lengths, can be read too.

Source: Kafka `TransactionLogKey.json`, `TransactionLogValue.json`.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, pack
from typing import Final, NamedTuple

from duolog_protocol.group_messages import TopicPartitionName

from ..groups.record_fields import FieldReader, UnreadableRecordError, encode_string

_START: Final = Struct(">hqhibi")
_END: Final = Struct(">qq")
_FLEXIBLE_VERSION: Final = 1


class State(IntEnum):
    """The state of a transactional id, with its number in a record."""

    EMPTY = 0
    ONGOING = 1
    PREPARE_COMMIT = 2
    PREPARE_ABORT = 3
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def label(self) -> str:
        """Kafka's name of the state, such as `PrepareCommit`."""
        return self.name.title().replace("_", "")


class Transaction(NamedTuple):
    """The producer of a transactional id, and its current or last transaction."""

    producer_id: int
    producer_epoch: int
    timeout_ms: int
    state: State
    partitions: frozenset[TopicPartitionName]
    update_timestamp_ms: int
    start_timestamp_ms: int
    """-1 if the producer has not begun a transaction."""


Record = tuple[str, Transaction | None]
"""A transactional id and its state. None deletes the id."""


def encode_record(record: Record) -> tuple[bytes, bytes | None]:
    """Return the key and the value of a record."""
    transactional_id, value = record
    key = b"\0\0" + encode_string(transactional_id)
    if value is None:
        return key, None
    topics: dict[str, list[int]] = {}
    for topic, number in sorted(value.partitions):
        topics.setdefault(topic, []).append(number)
    count = -1 if value.state is State.EMPTY else len(topics)
    pieces = [
        _START.pack(
            0, value.producer_id, value.producer_epoch, value.timeout_ms, value.state, count
        )
    ]
    for topic, numbers in topics.items():
        pieces += (encode_string(topic), pack(f">i{len(numbers)}i", len(numbers), *numbers))
    pieces.append(_END.pack(value.update_timestamp_ms, value.start_timestamp_ms))
    return key, b"".join(pieces)


def decode_record(key: bytes, value: bytes) -> Record | None:
    """Decode a record; None if the version of its key is unknown. Raises UnreadableRecordError."""
    reader = FieldReader(key)
    if reader.i16() != 0:
        return None
    transactional_id = reader.string()
    reader = FieldReader(value)
    reader.version(_FLEXIBLE_VERSION)
    producer_id, epoch, timeout_ms, state = reader.i64(), reader.i16(), reader.i32(), reader.i8()
    if not 0 <= state < len(State):
        raise UnreadableRecordError(f"state {state} of {transactional_id!r} is unknown")
    partitions: list[TopicPartitionName] = []
    for _ in range(reader.array_length(nullable=True)):
        topic = reader.string()
        partitions += [
            TopicPartitionName(topic, reader.i32()) for _ in range(reader.array_length())
        ]
        reader.skip_tagged_fields()
    return transactional_id, Transaction(
        producer_id,
        epoch,
        timeout_ms,
        State(state),
        frozenset(partitions),
        reader.i64(),
        reader.i64(),
    )
