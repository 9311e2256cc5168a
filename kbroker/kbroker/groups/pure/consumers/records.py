"""Values of the records of consumer groups, in Kafka's format; `storage/FORMAT.md` has the layouts.

Source: Kafka `ConsumerGroup*Value.json`.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from struct import pack
from typing import Final

from duolog_protocol.broker.group_messages import JoinGroupProtocol
from duolog_protocol.kafka.wire import LENGTHS, topic_id_bytes, topic_id_text

from ....coordinator.pure.record_fields import FieldReader, UnreadableRecordError
from .member import Classic, MemberState, Partition, Profile, Progress, by_topic

_VERSION: Final = b"\0\0"
_NO_TAGS: Final = b"\0"


class Key(IntEnum):
    """Versions of the keys. Those of members and expressions have a name after the group id."""

    GROUP_EPOCH = 3
    PROFILE = 5
    ASSIGNMENT_EPOCH = 6
    TARGET = 7
    PROGRESS = 8
    REGEX = 16


def _bytes(data: bytes) -> bytes:
    return LENGTHS[len(data) + 1] + data


def _text(text: str | None) -> bytes:
    return b"\0" if text is None else _bytes(text.encode())


def _array(elements: Sequence[bytes]) -> bytes:
    return LENGTHS[len(elements) + 1] + b"".join(elements)


def _numbers(numbers: Sequence[int]) -> bytes:
    return LENGTHS[len(numbers) + 1] + pack(f">{len(numbers)}i", *numbers)


def _tag_zero(data: bytes) -> bytes:
    return b"\1\0" + LENGTHS[len(data)] + data


def _reader(value: bytes) -> FieldReader:
    reader = FieldReader(value)
    reader.version(0)
    return reader


def _read_numbers(reader: FieldReader) -> list[int]:
    return [reader.i32() for _ in range(reader.array_length(nullable=True))]


def _read_texts(reader: FieldReader) -> frozenset[str]:
    return frozenset([reader.string() for _ in range(reader.array_length())])


def encode_epoch(epoch: int, tagged: int) -> bytes:
    """Encode a group epoch with the hash of its topics, or an assignment epoch with its time."""
    return _VERSION + pack(">i", epoch) + (_tag_zero(pack(">q", tagged)) if tagged else _NO_TAGS)


def decode_epoch(value: bytes) -> tuple[int, int]:
    """Decode the result of `encode_epoch`."""
    reader = _reader(value)
    return reader.i32(), int.from_bytes(reader.tagged_fields().get(0, b""), "big", signed=True)


def encode_profile(value: Profile) -> bytes:
    """Encode the subscription and the settings of a member."""
    tags = _NO_TAGS
    if (classic := value.classic) is not None:
        protocols = [_text(name) + _bytes(data) + _NO_TAGS for name, data in classic.protocols]
        tags = _tag_zero(b"\1" + pack(">i", classic.session_timeout_ms) + _array(protocols) + b"\0")
    return b"".join(
        [
            _VERSION,
            *map(_text, value[:4]),
            _array([_text(each) for each in sorted(value.topic_names)]),
            _text(value.regex),
            pack(">i", value.rebalance_timeout_ms),
            _text(value.assignor),
            tags,
        ]
    )


def decode_profile(value: bytes) -> Profile:
    """Decode the result of `encode_profile`."""
    reader = _reader(value)
    found = Profile(
        instance_id=reader.nullable(),
        rack_id=reader.nullable(),
        client_id=reader.string(),
        client_host=reader.string(),
        topic_names=_read_texts(reader),
        regex=reader.nullable() or "",
        rebalance_timeout_ms=reader.i32(),
        assignor=reader.nullable(),
    )
    tagged = reader.tagged_fields().get(0)
    if tagged is None or (reader := _reader(_VERSION + tagged)).i8() != 1:
        return found
    session_timeout_ms, protocols = reader.i32(), []
    for _ in range(reader.array_length()):
        protocols.append(JoinGroupProtocol(reader.string(), reader.blob()))
        reader.tagged_fields()
    if not protocols:
        raise UnreadableRecordError("a classic member has no protocol")
    return found._replace(classic=Classic(session_timeout_ms, tuple(protocols)))


def _partitions(partitions: Iterable[Partition], epochs: Mapping[Partition, int] | None) -> bytes:
    topics = []
    for topic_id, numbers in by_topic(partitions).items():
        tags = _NO_TAGS
        if epochs is not None:
            tags = _tag_zero(_numbers([epochs[topic_id, each] for each in numbers]))
        topics.append(topic_id_bytes(topic_id) + _numbers(numbers) + tags)
    return _array(topics)


def _read_partitions(reader: FieldReader, default_epoch: int) -> dict[Partition, int]:
    found: dict[Partition, int] = {}
    for _ in range(reader.array_length()):
        topic_id = topic_id_text(pack(">qq", reader.i64(), reader.i64()))
        numbers = _read_numbers(reader)
        epochs = _read_numbers(_reader(_VERSION + reader.tagged_fields().get(0, b"\0")))
        if len(epochs) != len(numbers):
            epochs = [default_epoch] * len(numbers)
        found.update(zip([(topic_id, each) for each in numbers], epochs, strict=True))
    return found


def encode_target(target: Iterable[Partition]) -> bytes:
    """Encode the target assignment of a member."""
    return _VERSION + _partitions(target, None) + _NO_TAGS


def decode_target(value: bytes) -> frozenset[Partition]:
    """Decode the result of `encode_target`."""
    return frozenset(_read_partitions(_reader(value), 0))


def encode_progress(value: Progress) -> bytes:
    """Encode the current assignment of a member."""
    partitions = [_partitions(each, each) for each in (value.assigned, value.revoking)]
    return b"".join([_VERSION, pack(">iib", *value[:3]), *partitions, _NO_TAGS])


def decode_progress(value: bytes) -> Progress:
    """Decode the result of `encode_progress`."""
    reader = _reader(value)
    epoch, previous_epoch, code = reader.i32(), reader.i32(), reader.i8()
    # A member in an unknown state takes the next step with its next heartbeat.
    state = MemberState(code) if 0 <= code < len(MemberState) else MemberState.UNRELEASED
    assigned = _read_partitions(reader, max(epoch, 0))
    return Progress(epoch, previous_epoch, state, assigned, _read_partitions(reader, max(epoch, 0)))


def encode_matches(topics: Iterable[str], timestamp_ms: int) -> bytes:
    """Encode the topics that match a regular expression."""
    names = _array([_text(each) for each in sorted(topics)])
    return _VERSION + names + pack(">qq", 0, timestamp_ms) + _NO_TAGS


def decode_matches(value: bytes) -> frozenset[str]:
    """Decode the topics in the result of `encode_matches`."""
    return _read_texts(_reader(value))
