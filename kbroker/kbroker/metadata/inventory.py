"""The facts from which `duolog cluster rebuild` restores lost metadata, and their encoding. No I/O.

Each broker keeps a *metadata copy* in its directory. If zkserver is empty, the broker publishes an
*inventory* there: that copy, and the ends of its logs. `storage/FORMAT.md` has both formats.
"""

import json
import zlib
from collections.abc import Mapping, Sequence
from typing import Any, Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.tuples import NamedTuple

from .metadata_image import Assignment, LogEnd, TopicImage

_FORMAT: Final = 1
_PART_BYTES: Final = 32 * 1024


class CopiedPartition(NamedTuple):
    """The lasting part of a partition's state; `PartitionImage` describes the fields."""

    assignment: Assignment
    leader_epoch: int = -1
    was_reassigned: bool = False
    lost_below: int = 0


class CopiedTopic(NamedTuple):
    """One topic of a metadata copy."""

    name: str
    topic_id: str
    configs: Mapping[str, str] | None
    """None if the settings are unknown."""
    partitions: Mapping[int, CopiedPartition]

    @classmethod
    def of(cls, topic: TopicImage) -> CopiedTopic:
        """Return the copy of a topic."""
        partitions = {
            number: CopiedPartition(
                state.assignment, state.leader_epoch, state.was_reassigned, state.lost_below
            )
            for number, state in topic.partitions.items()
        }
        return cls(
            topic.name,
            topic.topic_id,
            dict(topic.configs) if topic.has_settings else None,
            partitions,
        )


class MetadataCopy(NamedTuple):
    """The metadata of the whole cluster, as one broker has last seen it."""

    cluster_id: str
    version: tuple[int, int]
    """The number of rebuilds and a zxid. Of two copies, the newer one has the higher version."""
    features: Mapping[str, int]
    shared_settings: Mapping[str, str]
    """The dynamic settings of all brokers."""
    own_settings: Mapping[str, str]
    group_settings: Mapping[str, Mapping[str, str]]
    topics: Sequence[CopiedTopic]


class FoundLog(NamedTuple):
    """A log in the directory of a broker."""

    topic: str
    partition: int
    topic_id: str
    end: LogEnd
    """`NO_LOG` if the broker cannot open it."""


class Inventory(NamedTuple):
    """The report of one broker that waits for a rebuild."""

    broker_id: int
    cluster_id: str
    directory_id: str
    generation: tuple[int, int]
    """The last directory generation that the lost zkserver has confirmed."""
    last_producer_id: int
    is_open_without_acls: bool
    """The broker has an authorizer and `allow.everyone.if.no.acl.found`."""
    internal_partitions: Mapping[str, int]
    """The configured number of partitions of each internal topic."""
    logs: Sequence[FoundLog]
    copy: MetadataCopy | None


def encode_copy(copy: MetadataCopy) -> bytes:
    """Return the content of the file: one line for each topic, so that other threads can run."""
    lines = [json.dumps(row, separators=(",", ":")) for row in (copy[:-1], *copy.topics)]
    body = "\n".join([*lines, ""]).encode()
    return _head(body) + b"\n" + body


def _head(body: bytes) -> bytes:
    return b"%d %08x" % (_FORMAT, crc32c(body))


def decode_copy(data: bytes) -> MetadataCopy | None:
    """Decode the file; None if it is damaged or has another format."""
    head, _, body = data.partition(b"\n")
    if not body or head != _head(body):
        return None
    first, *topics = map(json.loads, body.splitlines())
    return _copy_of([*first, topics])


def _copy_of(fields: list[Any]) -> MetadataCopy:
    def partition(assignment: list[list[int]], *rest: Any) -> CopiedPartition:
        return CopiedPartition(Assignment(*map(tuple, assignment)), *rest)

    topics = []
    for name, topic_id, configs, rows in fields[-1]:
        partitions = {int(number): partition(*row) for number, row in rows.items()}
        topics.append(CopiedTopic(name, topic_id, configs, partitions))
    return MetadataCopy(*fields)._replace(version=tuple(fields[1]), topics=topics)


def encode_inventory(inventory: Inventory) -> list[bytes]:
    """Return an inventory in parts, each of which fits into a znode."""
    data = zlib.compress(json.dumps([_FORMAT, *inventory]).encode())
    return [data[start : start + _PART_BYTES] for start in range(0, len(data), _PART_BYTES)]


def decode_inventory(parts: Sequence[bytes]) -> Inventory | None:
    """Decode an inventory; None if it is incomplete or has another format."""
    try:
        version, *fields = json.loads(zlib.decompress(b"".join(parts)))
        inventory = Inventory(*fields)._replace(
            generation=tuple(fields[3]),
            logs=[
                FoundLog(name, number, topic_id, LogEnd(*end))
                for name, number, topic_id, end in fields[-2]
            ],
            copy=fields[-1] and _copy_of(fields[-1]),
        )
    except zlib.error, ValueError, TypeError:
        return None
    return inventory if version == _FORMAT else None
