"""Encodes the record batches that a coordinator appends to its internal topic.

All records of such a batch have the same timestamp and no headers. The bytes equal those that the
general encoder `BatchBuilder` produces. The build compiles this module.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT
from duolog_protocol.batches.records import NO_PRODUCER_ID, NO_SEQUENCE, encode_batch_header
from duolog_protocol.batches.varints import encode_varint

MAX_START_BYTES: Final = 12
"""Maximum size of length, attributes, timestamp delta and offset delta of a record."""

_NO_ATTRIBUTES_OR_DELAY: Final = b"\0\0"
_VARINTS: Final[list[bytes]] = [encode_varint(each) for each in range(256)]
_KEPT_RECORDS: Final = 64
"""Maximum number of records of a batch whose `_record_starts` are cached."""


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


def _record_starts(sizes: tuple[int, ...]) -> list[bytes]:
    """Return the bytes before each of the `record_ends` with these sizes."""
    starts: list[bytes] = []
    for offset_delta, end_bytes in enumerate(sizes):
        fields = _NO_ATTRIBUTES_OR_DELAY + _varint(offset_delta)
        starts.append(_varint(len(fields) + end_bytes) + fields)
    return starts


_kept_starts: Final[Callable[[tuple[int, ...]], list[bytes]]] = lru_cache(128)(_record_starts)


def encode_batch(ends: list[bytes], timestamp_ms: int, producer: tuple[int, int] | None) -> bytes:
    """Encode a batch from `record_ends`; with a producer id and its epoch, of a transaction."""
    producer_id, producer_epoch = producer or (NO_PRODUCER_ID, -1)
    sizes = tuple([len(each) for each in ends])
    pieces = ends + ends
    pieces[::2] = _kept_starts(sizes) if len(ends) <= _KEPT_RECORDS else _record_starts(sizes)
    pieces[1::2] = ends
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
