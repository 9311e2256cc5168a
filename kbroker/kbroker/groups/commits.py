"""Turns an OffsetCommit request into records, one change of the state, and a response.

The functions work on the columns of a request. A consumer commits the same partitions again and
again, so their keys and the response are kept for its next request.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Final, NamedTuple

from duolog_protocol.broker.group_messages import (
    OffsetCommitPartition,
    OffsetCommitResponse,
    PartitionResult,
)

from .committed_offsets import PartitionName, TopicIds
from .offsets_topic_records import NO_TOPIC_ID, OffsetValue, encode_offset_key, encode_offset_value

_KEPT_PARTITIONS: Final = 64
_KEPT_NAME_CHARS: Final = 128


class Commit(NamedTuple):
    """The offsets of one request."""

    group_id: str
    values: dict[PartitionName, OffsetValue]


def prepare_commit(
    group_id: str,
    partitions: Sequence[OffsetCommitPartition],
    id_of: TopicIds,
    now_ms: int,
    expire_ms: int,
) -> tuple[Commit, Iterator[tuple[bytes, bytes]], OffsetCommitResponse]:
    """Return the change, its encoded records, and the response for a success."""
    topics, numbers, _, _, _ = zip(*partitions, strict=True)
    is_small = len(topics) <= _KEPT_PARTITIONS and len(group_id) <= _KEPT_NAME_CHARS
    names, keys, response = (_kept_layout if is_small else _layout)(group_id, topics, numbers)
    ids = {topic: id_of(topic) or NO_TOPIC_ID for topic in set(topics)}
    new = tuple.__new__
    values = [
        new(OffsetValue, (offset, epoch, metadata or "", now_ms, expire_ms, ids[topic]))
        for topic, _, offset, epoch, metadata in partitions
    ]
    commit = Commit(group_id, dict(zip(names, values, strict=True)))
    return commit, zip(keys, map(encode_offset_value, values), strict=True), response


def _layout(
    group_id: str, topics: tuple[str, ...], numbers: tuple[int, ...]
) -> tuple[list[PartitionName], list[bytes], OffsetCommitResponse]:
    return (
        list(zip(topics, numbers, strict=True)),
        list(map(encode_offset_key, repeat(group_id), topics, numbers)),
        OffsetCommitResponse(tuple(map(PartitionResult, topics, numbers, repeat(0)))),
    )


_kept_layout: Final = lru_cache(maxsize=256)(_layout)
