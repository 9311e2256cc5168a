"""Keys and values of the records in `__consumer_offsets`, in Kafka's format.

Each entry below lists the fields of a key or value in their order, with the name and the type of
each. `?` marks a string that can be null. An offset value has three alternative layouts, one for
each version. "Key of a kind" is the key of a record of a consumer group (KIP-848) or share group.

    offset key    = version i16 = 1 | group string | topic string | partition i32
    offset value  = version i16 = 4 | offset i64 | leader_epoch i32 | metadata compact string
                    | commit_timestamp i64 | tag 0: topic_id uuid
                  | version i16 = 3 | offset i64 | leader_epoch i32 | metadata string
                    | commit_timestamp i64
                  | version i16 = 1 | offset i64 | metadata string | commit_timestamp i64
                    | expire_timestamp i64 | topic_id uuid, which Kafka neither writes nor reads
    group key     = version i16 = 2 | group string
    group value   = version i16 = 3 | protocol_type string | generation i32 | protocol string?
                    | leader string? | state_timestamp i64 | members array
    member        = member_id string | group_instance_id string? | client_id string
                    | client_host string | rebalance_timeout i32 | session_timeout i32
                    | subscription bytes | assignment bytes
    key of a kind = version i16 > 2 | group string | name string, in some versions

A record without a value deletes the offset or group of its key. Older and newer versions of the
values can be read too, because a data directory of Kafka may contain them.

Source: Kafka `OffsetCommitKey.json`, `OffsetCommitValue.json`, `GroupMetadataKey.json`,
`GroupMetadataValue.json`.
"""

from base64 import urlsafe_b64decode
from struct import Struct
from sys import intern
from typing import Final

from duolog_protocol.kafka.wire import LENGTHS
from duolog_protocol.tuples import NamedTuple

from ...coordinator.pure.name_caches import name_cache
from ...coordinator.pure.record_fields import FieldReader, encode_string

NO_TIMESTAMP: Final = -1
NO_LEADER_EPOCH: Final = -1
NO_TOPIC_ID: Final = b""

_I16: Final = Struct(">h")
_I32: Final = Struct(">i")
_I64: Final = Struct(">q")
_TWO_I32: Final = Struct(">ii")
_OFFSET_START: Final = Struct(">hqi")
_OLD_OFFSET_START: Final = Struct(">hq")
_TWO_I64: Final = Struct(">qq")
_OFFSET_KEY: Final = _I16.pack(1)
_GROUP_KEY: Final = _I16.pack(2)
_GROUP_VALUE: Final = _I16.pack(3)
_NULL_STRING: Final = _I16.pack(-1)
_KIND_KEYS: Final = frozenset({*range(3, 9), 16, *range(1000, 1010)})
_FLEXIBLE_VERSION: Final = 4
_ID_BYTES: Final = 16
_ID_TAG: Final = bytes([1, 0, _ID_BYTES])
"""The number of tagged fields, the tag of the topic id, and its size."""
_USUAL_OFFSET: Final = Struct(">hqibq3s16s")
"""Version 4 of an offset without metadata."""


class OffsetKey(NamedTuple):
    """Names the committed offset of one partition."""

    group_id: str
    topic: str
    partition: int


class GroupKey(NamedTuple):
    """Names the metadata of one group."""

    group_id: str


class KindKey(NamedTuple):
    """Names a record of a group that is not classic (`kinds`)."""

    version: int
    group_id: str
    name: str | None = None
    """A member id or a regular expression, if the version has one."""

    def encode(self) -> bytes:
        """Encode the key."""
        name = b"" if self.name is None else encode_string(self.name)
        return _I16.pack(self.version) + encode_string(self.group_id) + name


class OffsetValue(NamedTuple):
    """A committed offset."""

    offset: int
    leader_epoch: int
    """-1: unknown."""
    metadata: str
    commit_timestamp_ms: int
    expire_timestamp_ms: int
    """-1: the retention of the broker applies."""
    topic_id: bytes = NO_TOPIC_ID
    """Id of the topic at the time of the commit. Older records have none."""


class StoredMember(NamedTuple):
    """A member of a generation."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes


class GroupValue(NamedTuple):
    """A generation of a group: its members and their assignments."""

    protocol_type: str
    generation_id: int
    protocol_name: str | None
    leader: str | None
    state_timestamp_ms: int
    """Time when the group entered its state; -1: unknown."""
    members: tuple[StoredMember, ...]


Record = tuple[OffsetKey, OffsetValue | None] | tuple[GroupKey, GroupValue | None]
"""A decoded key and value. The value None deletes the group or offset of the key."""


def encode_record(record: Record) -> tuple[bytes, bytes | None]:
    """Return the key and the value of a record."""
    key, value = record
    if isinstance(key, OffsetKey):
        assert value is None or isinstance(value, OffsetValue)
        return encode_offset_key(*key), None if value is None else encode_offset_value(value)
    assert value is None or isinstance(value, GroupValue)
    return encode_group_key(key.group_id), None if value is None else encode_group_value(value)


def decode_record(encoded_key: bytes, value: bytes) -> Record | tuple[KindKey, bytes] | None:
    """Decode a record; None if the version of its key is unknown. Raises UnreadableRecordError."""
    key = decode_key(encoded_key)
    if isinstance(key, GroupKey):
        return key, decode_group_value(value)
    if isinstance(key, KindKey):
        return key, value
    return None if key is None else (key, decode_offset_value(value))


@name_cache(4096)
def stored_topic_id(topic_id: str) -> bytes:
    """Convert the id of a topic from the text in its znode to the bytes in a record."""
    try:
        return _checked_id(urlsafe_b64decode(topic_id + "=="))
    except ValueError:
        return NO_TOPIC_ID


@name_cache(4096)  # the offsets of a topic then share one object
def _checked_id(data: bytes) -> bytes:
    return data if len(data) == _ID_BYTES and any(data) else NO_TOPIC_ID


@name_cache(1024)
def _offset_key_start(group_id: str, topic: str) -> bytes:
    return _OFFSET_KEY + encode_string(group_id) + encode_string(topic)


def encode_offset_key(group_id: str, topic: str, partition: int) -> bytes:
    """Encode the key of a committed offset."""
    return _offset_key_start(group_id, topic) + _I32.pack(partition)


def encode_offset_value(value: OffsetValue) -> bytes:
    """Encode a committed offset.

    An offset with an expiry time is written in version 1, as in Kafka. This version has no leader
    epoch.
    """
    offset, epoch, metadata, commit_ms, expire_ms, topic_id = value
    if expire_ms != NO_TIMESTAMP:
        times = _TWO_I64.pack(commit_ms, expire_ms)
        return _OLD_OFFSET_START.pack(1, offset) + encode_string(metadata) + times + topic_id
    if not topic_id:
        return _OFFSET_START.pack(3, offset, epoch) + encode_string(metadata) + _I64.pack(commit_ms)
    text, end = metadata.encode(), _I64.pack(commit_ms) + _ID_TAG + topic_id
    return _OFFSET_START.pack(4, offset, epoch) + LENGTHS[len(text) + 1] + text + end


def encode_group_key(group_id: str) -> bytes:
    """Encode the key of a group's metadata."""
    return _GROUP_KEY + encode_string(group_id)


def encode_group_value(value: GroupValue) -> bytes:
    """Encode the metadata of a group."""
    pieces = [
        _GROUP_VALUE,
        encode_string(value.protocol_type),
        _I32.pack(value.generation_id),
        _nullable(value.protocol_name),
        _nullable(value.leader),
        _I64.pack(value.state_timestamp_ms),
        _I32.pack(len(value.members)),
    ]
    for member in value.members:
        pieces += (
            encode_string(member.member_id),
            _nullable(member.group_instance_id),
            encode_string(member.client_id),
            encode_string(member.client_host),
            _TWO_I32.pack(member.rebalance_timeout_ms, member.session_timeout_ms),
            _I32.pack(len(member.subscription)),
            member.subscription,
            _I32.pack(len(member.assignment)),
            member.assignment,
        )
    return b"".join(pieces)


def _nullable(text: str | None) -> bytes:
    return _NULL_STRING if text is None else encode_string(text)


def decode_key(key: bytes) -> OffsetKey | GroupKey | KindKey | None:
    """Decode a key. Returns None for the keys that only later versions of Kafka write.

    Raises UnreadableRecordError.
    """
    reader = FieldReader(key)
    version = reader.i16()
    if version in {0, 1}:
        return OffsetKey(reader.string(), intern(reader.string()), reader.i32())
    if version == 2:
        return GroupKey(reader.string())
    if version in _KIND_KEYS:
        return KindKey(version, reader.string(), None if reader.is_at_end else reader.string())
    return None


def decode_offset_value(value: bytes) -> OffsetValue:
    """Decode a committed offset. Raises UnreadableRecordError."""
    if len(value) == _USUAL_OFFSET.size:
        version, offset, epoch, length, commit_ms, tag, topic_id = _USUAL_OFFSET.unpack(value)
        if (version, length, tag) == (4, 1, _ID_TAG):
            return OffsetValue(offset, epoch, "", commit_ms, NO_TIMESTAMP, _checked_id(topic_id))
    reader = FieldReader(value)
    version = reader.version(_FLEXIBLE_VERSION)
    offset = reader.i64()
    leader_epoch = reader.i32() if version >= 3 else NO_LEADER_EPOCH
    metadata = reader.string()
    commit_ms = reader.i64()
    expire_ms = reader.i64() if version == 1 else NO_TIMESTAMP
    topic_id = reader.rest() if version == 1 else reader.tagged_fields().get(0, NO_TOPIC_ID)
    return OffsetValue(offset, leader_epoch, metadata, commit_ms, expire_ms, _checked_id(topic_id))


def decode_group_value(value: bytes) -> GroupValue:
    """Decode the metadata of a group. Raises UnreadableRecordError."""
    reader = FieldReader(value)
    version = reader.version(_FLEXIBLE_VERSION)
    protocol_type = reader.string()
    generation_id = reader.i32()
    protocol_name, leader = reader.nullable(), reader.nullable()
    state_timestamp_ms = reader.i64() if version >= 2 else NO_TIMESTAMP
    members = tuple([_member(reader, version) for _ in range(reader.array_length())])
    return GroupValue(
        protocol_type, generation_id, protocol_name, leader, state_timestamp_ms, members
    )


def _member(reader: FieldReader, version: int) -> StoredMember:
    member_id = reader.string()
    group_instance_id = reader.nullable() if version >= 3 else None
    client_id, client_host = reader.string(), reader.string()
    rebalance_timeout_ms = reader.i32() if version >= 1 else -1
    session_timeout_ms = reader.i32()
    member = StoredMember(
        member_id,
        group_instance_id,
        client_id,
        client_host,
        rebalance_timeout_ms if version >= 1 else session_timeout_ms,
        session_timeout_ms,
        reader.blob(),
        reader.blob(),
    )
    reader.tagged_fields()
    return member
