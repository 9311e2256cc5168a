"""The records of share groups in `__consumer_offsets`. `storage/FORMAT.md` has their layouts.

The records differ from Kafka's, which keeps a part of this state in `__share_group_state`. Their
keys therefore have version numbers that Kafka does not use.
"""

from itertools import starmap
from struct import Struct
from struct import error as StructError
from typing import Final

from duolog_protocol.broker.share_messages import ShareProgress, StoredRange
from duolog_protocol.tuples import NamedTuple

from ....coordinator.pure.record_fields import FieldReader, UnreadableRecordError, encode_string

GROUP_KEY, MEMBER_KEY, TOPIC_KEY, PARTITION_KEY = KEY_VERSIONS = range(1000, 1004)

_VERSION: Final = bytes(2)
_I32: Final = Struct(">i")
_STATE: Final = Struct(">iqqq")
_RANGE: Final = Struct(">qh?")


class StoredShareMember(NamedTuple):
    """The stored part of a member."""

    client_id: str
    client_host: str
    rack_id: str | None
    topics: tuple[str, ...]


class PartitionState(NamedTuple):
    """The progress of a group in one partition, with the leader that may change it."""

    leader_epoch: int
    claim: int
    """0 if no leader may change it."""
    sequence: int
    progress: ShareProgress


def reader_of(value: bytes) -> FieldReader:
    """Return a reader of the fields after the version. Raises UnreadableRecordError."""
    reader = FieldReader(value)
    if (version := reader.i16()) != 0:
        raise UnreadableRecordError(f"unknown record value version {version}")
    return reader


def encode_epoch(epoch: int) -> bytes:
    """Encode the value of a group."""
    return _VERSION + _I32.pack(epoch)


def encode_topic(name: str, partitions_count: int) -> bytes:
    """Encode the value of a topic."""
    return _VERSION + encode_string(name) + _I32.pack(partitions_count)


def encode_subscriber(member: StoredShareMember) -> bytes:
    """Encode the value of a member."""
    names = map(encode_string, (member.client_id, member.client_host, member.rack_id or ""))
    topics = map(encode_string, member.topics)
    return b"".join((_VERSION, *names, _I32.pack(len(member.topics)), *topics))


def decode_subscriber(reader: FieldReader) -> StoredShareMember:
    """Decode the value of a member. Raises UnreadableRecordError."""
    names = reader.string(), reader.string(), reader.string() or None
    return StoredShareMember(*names, tuple([reader.string() for _ in range(reader.array_length())]))


def encode_state(state: PartitionState) -> bytes:
    """Encode the value of a partition. Raises struct.error if a number does not fit."""
    start = _STATE.pack(*state[:3], state.progress.start_offset)
    return b"".join((_VERSION, start, *starmap(_RANGE.pack, state.progress.ranges)))


def decode_state(reader: FieldReader) -> PartitionState:
    """Decode the value of a partition. Raises UnreadableRecordError."""
    fields = reader.i32(), reader.i64(), reader.i64()
    start_offset = reader.i64()
    try:
        ranges = tuple(starmap(StoredRange, _RANGE.iter_unpack(reader.rest())))
    except StructError as error:
        raise UnreadableRecordError("the last range of a share partition is truncated") from error
    return PartitionState(*fields, ShareProgress(start_offset, ranges))
