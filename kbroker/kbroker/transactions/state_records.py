"""Keys and values of the records in `__transaction_state`, in Kafka's format.

    key   = version i16 = 0 | transactional_id string
    value = version i16 = 0 | producer_id i64 | producer_epoch i16 | timeout i32 | state i8
            | topics array? | update_timestamp i64 | start_timestamp i64
    topic = name string | partitions array of i32

A record has the whole state of its transactional id; a record without a value deletes the id.
Version 1 of the value has compact lengths and tagged fields. It is written only with the tag 100,
which Kafka does not define: `producer_id i64 | producer_epoch i16` of `Transaction.previous`.

Source: Kafka `TransactionLogKey.json`, `TransactionLogValue.json`.
"""

from __future__ import annotations

from enum import IntEnum
from struct import Struct, pack
from typing import Final, NamedTuple

from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.kafka.wire import LENGTHS, pack_integers, tagged

from ..coordination.record_fields import FieldReader, UnreadableRecordError, encode_string

_START: Final = Struct(">hqhib")
_END: Final = Struct(">qq")
_FLEXIBLE_VERSION: Final = 1
_PREVIOUS_TAG: Final = 100
_PREVIOUS: Final = Struct(">qh")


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
    previous: tuple[int, int] | None = None
    """Producer id and epoch with which the producer has requested this epoch (KIP-360), or whose
    transaction has timed out. They can get this epoch, until the next transaction begins."""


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
    times = _END.pack(value.update_timestamp_ms, value.start_timestamp_ms)
    if value.previous is None:
        pieces = [_START.pack(0, *value[:4]), pack(">i", count)]
        for topic, numbers in topics.items():
            pieces += (encode_string(topic), pack_integers("i", [len(numbers), *numbers]))
        pieces.append(times)
    else:
        pieces = [_START.pack(_FLEXIBLE_VERSION, *value[:4]), LENGTHS[count + 1]]
        for topic, numbers in topics.items():
            name = topic.encode()
            pieces += (LENGTHS[len(name) + 1], name, LENGTHS[len(numbers) + 1])
            pieces += (pack_integers("i", numbers), tagged())
        pieces += (times, tagged((_PREVIOUS_TAG, _PREVIOUS.pack(*value.previous))))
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
        reader.tagged_fields()
    times = (reader.i64(), reader.i64())
    tag = reader.tagged_fields().get(_PREVIOUS_TAG, b"")
    previous = _PREVIOUS.unpack(tag) if len(tag) == _PREVIOUS.size else None
    return transactional_id, Transaction(
        producer_id, epoch, timeout_ms, State(state), frozenset(partitions), *times, previous
    )
