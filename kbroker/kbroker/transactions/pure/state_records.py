"""Keys and values of the records in `__transaction_state`, in Kafka's format.

Each entry below lists its fields in their order, with the name and the type of each. `?` marks an
array that can be null.

    key   = version i16 = 0 | transactional_id string
    value = version i16 = 0 | producer_id i64 | producer_epoch i16 | timeout i32 | state i8
            | topics array? | update_timestamp i64 | start_timestamp i64
    topic = name string | partitions array of i32

A record has the whole state of its transactional id; a record without a value deletes the id.
Version 1 of the value has compact lengths and tagged fields. The broker writes version 1 only if
the value needs one of the following tagged fields, which are listed with their tag numbers:

    1    next_producer_id i64
    2    transaction_version i16
    100  producer_id i64 | producer_epoch i16 (see below)

Kafka does not define tag 100. That tag holds the field `Transaction.previous`: the id and epoch
that the producer had before its current epoch.

Source: Kafka `TransactionLogKey.json`, `TransactionLogValue.json`.
"""

from enum import IntEnum
from struct import Struct, pack
from typing import Final

from duolog_protocol.broker.group_messages import TopicPartitionName
from duolog_protocol.kafka.wire import LENGTHS, pack_integers, tagged
from duolog_protocol.tuples import NamedTuple

from ...coordinator.pure.record_fields import FieldReader, UnreadableRecordError, encode_string

_START: Final = Struct(">hqhib")
_END: Final = Struct(">qq")
_FLEXIBLE_VERSION: Final = 1
_NEXT_ID_TAG: Final = 1
_VERSION_TAG: Final = 2
_PREVIOUS_TAG: Final = 100
_TAGS: Final = {
    _NEXT_ID_TAG: Struct(">q"),
    _VERSION_TAG: Struct(">h"),
    _PREVIOUS_TAG: Struct(">qh"),
}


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
    transaction has timed out or has ended with version 2. They can get this epoch, until the next
    transaction begins."""
    version: int = 0
    """2 if the decision has raised the epoch under `transaction.version` 2, else 0."""
    next_producer_id: int = -1
    """The producer id after the markers, if they use the last epoch; else -1."""

    @property
    def producer(self) -> tuple[int, int]:
        """The producer id and the epoch that may write next."""
        if self.next_producer_id >= 0:
            return self.next_producer_id, 0
        return self.producer_id, self.producer_epoch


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
    tags: dict[int, tuple[int, ...]] = {}
    if value.next_producer_id >= 0:
        tags[_NEXT_ID_TAG] = (value.next_producer_id,)
    if value.version:
        tags[_VERSION_TAG] = (value.version,)
    if value.previous is not None:
        tags[_PREVIOUS_TAG] = value.previous
    if not tags:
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
        pieces += (times, tagged(*[(tag, _TAGS[tag].pack(*each)) for tag, each in tags.items()]))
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
        raise UnreadableRecordError(
            f"transactional id {transactional_id!r} has an unknown state: {state}"
        )
    partitions: list[TopicPartitionName] = []
    for _ in range(reader.array_length(nullable=True)):
        topic = reader.string()
        partitions += [
            TopicPartitionName(topic, reader.i32()) for _ in range(reader.array_length())
        ]
        reader.tagged_fields()
    times = (reader.i64(), reader.i64())
    tags = {
        tag: _TAGS[tag].unpack(data)
        for tag, data in reader.tagged_fields().items()
        if tag in _TAGS and len(data) == _TAGS[tag].size
    }
    return transactional_id, Transaction(
        producer_id,
        epoch,
        timeout_ms,
        State(state),
        frozenset(partitions),
        *times,
        previous=tags.get(_PREVIOUS_TAG),
        version=tags.get(_VERSION_TAG, (0,))[0],
        next_producer_id=tags.get(_NEXT_ID_TAG, (-1,))[0],
    )
