"""Encodes the record batches that a coordinator appends to its internal topic.

All records of such a batch have the same timestamp and no headers. The bytes equal those that the
general encoder `BatchBuilder` produces. The build compiles this module.
"""

from __future__ import annotations

from collections.abc import Iterable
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

_NO_ATTRIBUTES_OR_DELAY: Final = b"\0\0"
_VARINTS: Final[list[bytes]] = [encode_varint(each) for each in range(256)]
_MAX_STARTS: Final = 1024
_record_starts: Final[dict[int, bytes]] = {}
"""The bytes before each of `record_ends`, which repeat with each commit."""


def _varint(number: int) -> bytes:
    if 0 <= number < len(_VARINTS):
        return _VARINTS[number]
    encoded: bytes = encode_varint(number)
    return encoded


def record_ends(records: Iterable[tuple[bytes, bytes | None]]) -> list[bytes]:
    """Encode the part of each record that does not depend on its place in a batch."""
    join = b"".join
    return [
        join((_varint(len(key)), key, _varint(-1), b"\0"))
        if value is None
        else join((_varint(len(key)), key, _varint(len(value)), value, b"\0"))
        for key, value in records
    ]


def _record_start(offset_delta: int, end_bytes: int) -> bytes:
    key = end_bytes << 32 | offset_delta
    found = _record_starts.get(key)
    if found is None:
        if len(_record_starts) >= _MAX_STARTS:
            _record_starts.clear()
        fields = _NO_ATTRIBUTES_OR_DELAY + _varint(offset_delta)
        found = _record_starts[key] = _varint(len(fields) + end_bytes) + fields
    return found


def encode_batch(ends: list[bytes], timestamp_ms: int, producer: tuple[int, int] | None) -> bytes:
    """Encode a batch from `record_ends`; with a producer id and its epoch, of a transaction."""
    producer_id, producer_epoch = producer or (NO_PRODUCER_ID, -1)
    pieces: list[bytes] = []
    for offset_delta, end in enumerate(ends):
        pieces.append(_record_start(offset_delta, len(end)))
        pieces.append(end)
    return encode_batch_header(
        b"".join(pieces),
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
