"""Encodes and decodes the subscription and the assignment of a consumer group's member.

The lines below give the byte layout of both. `|` separates the fields, `?` marks a field that may
be null, and `v1:` marks a field that exists from version 1 on.

    subscription = version i16 | topics array of string | user data bytes?
                   | v1: owned array of (topic string, partitions array of i32)
                   | v2: generation i32 | v3: rack string?
    assignment   = version i16 | array of (topic string, partitions array of i32) | user data bytes?

Members send these bytes in JoinGroup and SyncGroup. The broker needs to decode them only in one
case: when a group has the protocol of KIP-848, and some of its members still send these two
requests. The format is that of Kafka's clients, so the members of one group can use different
client libraries. Each version adds fields at the end. Data of a later version than 3 is read as if
it had version 3.

Source: Kafka's `ConsumerProtocolSubscription.json`, `ConsumerProtocolAssignment.json` and
`ConsumerProtocol`.
"""

import struct
from collections.abc import Iterable
from typing import Final

from ..tuples import NamedTuple
from ..types import TopicPartition
from .fields import FieldReader

PROTOCOL_TYPE: Final = "consumer"
SUBSCRIPTION_VERSION: Final = 3
ASSIGNMENT_VERSION: Final = 3
NO_GENERATION: Final = -1


class Subscription(NamedTuple):
    """The data that a member sends with JoinGroup, for the member that assigns the partitions."""

    topics: tuple[str, ...]
    user_data: bytes | None = None
    """Additional data for the assignor, for example that of the sticky assignor."""
    owned: tuple[TopicPartition, ...] = ()
    """Partitions that are assigned to the member when it joins."""
    generation_id: int = NO_GENERATION
    """Generation of the group in which the member received `owned`."""
    rack_id: str | None = None


class Assignment(NamedTuple):
    """The partitions that a member receives in a rebalance."""

    partitions: tuple[TopicPartition, ...]
    user_data: bytes | None = None


def encode_subscription(value: Subscription) -> bytes:
    """Encode a subscription. Equal subscriptions have equal bytes."""
    return b"".join(
        [
            struct.pack(">hi", SUBSCRIPTION_VERSION, len(value.topics)),
            *[_string(each) for each in sorted(value.topics)],
            _data(value.user_data),
            encode_partitions(value.owned),
            struct.pack(">i", value.generation_id),
            b"\xff\xff" if value.rack_id is None else _string(value.rack_id),
        ]
    )


def decode_subscription(data: bytes) -> Subscription:
    """Decode a subscription of any version. Raises DecodeError."""
    reader = SubscriptionReader(data)
    version = reader.int16()
    topics = tuple([reader.string() for _ in range(reader.count())])
    user_data = reader.data()
    owned = reader.partitions() if version >= 1 else ()
    generation_id = reader.int32() if version >= 2 else NO_GENERATION
    rack_id = reader.nullable_string() if version >= 3 else None
    return Subscription(topics, user_data, owned, generation_id, rack_id)


def encode_assignment(value: Assignment) -> bytes:
    """Encode an assignment."""
    version = struct.pack(">h", ASSIGNMENT_VERSION)
    return version + encode_partitions(value.partitions) + _data(value.user_data)


def decode_assignment(data: bytes) -> Assignment:
    """Decode an assignment of any version. Empty data means no partitions. Raises DecodeError."""
    if not data:
        return Assignment(())
    reader = SubscriptionReader(data)
    reader.int16()
    return Assignment(reader.partitions(), reader.data())


def encode_partitions(partitions: Iterable[TopicPartition]) -> bytes:
    """Encode partitions as an array of topics with their partition numbers."""
    by_topic: dict[str, list[int]] = {}
    for topic, partition in sorted(partitions):
        by_topic.setdefault(topic, []).append(partition)
    pieces = [struct.pack(">i", len(by_topic))]
    for topic, numbers in by_topic.items():
        pieces += [_string(topic), struct.pack(f">i{len(numbers)}i", len(numbers), *numbers)]
    return b"".join(pieces)


def _string(text: str) -> bytes:
    encoded = text.encode()
    return struct.pack(">h", len(encoded)) + encoded


def _data(value: bytes | None) -> bytes:
    return b"\xff\xff\xff\xff" if value is None else struct.pack(">i", len(value)) + value


class SubscriptionReader(FieldReader):
    """Reads a subscription or an assignment. Every method raises DecodeError."""

    __slots__ = ()

    int16, int32 = FieldReader.i16, FieldReader.i32
    nullable_string, data = FieldReader.nullable, FieldReader.nullable_blob

    def count(self, _element_bytes: int = 1) -> int:
        """Read the length of an array."""
        return self.array_length()

    def partitions(self) -> tuple[TopicPartition, ...]:
        """Read an array of topics with their partition numbers."""
        found: list[TopicPartition] = []
        for _ in range(self.count()):
            topic = self.string()
            found += [TopicPartition(topic, self.i32()) for _ in range(self.count())]
        return tuple(found)
