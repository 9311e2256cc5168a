"""Encodes the batches of a coordinator, whose records have one timestamp and no headers.

The result equals that of `BatchBuilder`, without a call of a Python function for each record.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import count
from operator import add
from typing import Final

from duolog_protocol.batches.records import (
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    TRANSACTIONAL_BIT,
    encode_batch_header,
)
from duolog_protocol.batches.varints import encode_varint

MAX_START_BYTES: Final = 12
"""Maximum size of length, attributes, timestamp delta and offset delta of a record."""

_varint: Final = lru_cache(maxsize=1024)(encode_varint)


def record_ends(records: Iterable[tuple[bytes, bytes | None]]) -> list[bytes]:
    """Encode the part of each record that does not depend on its place in a batch."""
    join = b"".join
    return [
        join((_varint(len(key)), key, _varint(-1), b"\0"))
        if value is None
        else join((_varint(len(key)), key, _varint(len(value)), value, b"\0"))
        for key, value in records
    ]


@lru_cache(maxsize=4096)
def _record_start(offset_delta: int, end_bytes: int) -> bytes:
    fields = b"\0\0" + encode_varint(offset_delta)
    return encode_varint(len(fields) + end_bytes) + fields


def encode_batch(
    ends: Sequence[bytes], timestamp_ms: int, producer: tuple[int, int] | None
) -> bytes:
    """Encode a batch from `record_ends`; with a producer id and its epoch, of a transaction."""
    producer_id, producer_epoch = producer or (NO_PRODUCER_ID, -1)
    return encode_batch_header(
        b"".join(map(add, map(_record_start, count(), map(len, ends)), ends)),
        attributes=TRANSACTIONAL_BIT if producer else 0,
        last_offset_delta=len(ends) - 1,
        base_timestamp=timestamp_ms,
        max_timestamp=timestamp_ms,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=NO_SEQUENCE,
        records_count=len(ends),
        base_offset=0,
        leader_epoch=-1,
    )
