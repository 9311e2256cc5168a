"""Decodes runs of records that have the same layout with one call of `struct`.

Many producers send records whose lengths are all equal. Such records follow each other at a fixed
stride. Some bytes must be the same in all of them, such as a length or the number of headers. One
Python slice with that stride as its step collects such a byte from all records. This slice is
called a *column*, and comparing it needs no loop in Python. After the columns of all length bytes
are compared, the layout is verified and one `struct.iter_unpack` returns the keys and values. This
takes a third of the time of decoding each varint.

A run is only an optimization: at the first record with another layout, the function `read_run`
stops or returns None, and the module `record_columns` continues record by record. Source: the
layout of Kafka's `DefaultRecord`.
"""

import struct
from itertools import chain
from typing import Any, Final

from ..tuples import NamedTuple
from .varints import decode_varint

MIN_RUN: Final = 8
"""Minimum length of a run; shorter ones are not faster."""

_MAX_DELTA_BYTES: Final = 3
_MAX_TIMESTAMP_BYTES: Final = 9
"""A varint of ten bytes could exceed 64 bits; only `decode_varint` checks that."""
_CONTINUATION_BYTES: Final = bytes(range(0x80, 0x100))
_LOW_GROUPS: Final = bytes(range(0x80, 0x100, 2))
"""First bytes of the varints of 64 consecutive natural numbers that take two bytes or more."""


class Run(NamedTuple):
    """Columns of consecutive records, whose offset deltas are consecutive, too."""

    records_count: int
    timestamp_deltas: list[int]
    keys: list[bytes | None]
    values: list[bytes | None]


def read_run(data: bytes, model: int, body: int, start: int, *, limit: int, end: int) -> Run | None:
    """Decode the records from `start` on that have the layout of the record before them.

    That record, the model, is valid, has no headers and takes [`model`, `start`); its length field
    ends at `body`. At most `limit` records before `end` are examined, and the cost is proportional
    to that number. Returns None if fewer than `MIN_RUN` records match.
    """
    stride = start - model
    timestamp_at = body + 1
    first_timestamp, delta_at = decode_varint(data, timestamp_at, 64)
    delta, key_length_at = decode_varint(data, delta_at)
    key_length, key_at = decode_varint(data, key_length_at)
    value_length_at = key_at + max(key_length, 0)
    value_length, value_at = decode_varint(data, value_length_at)
    headers_at = value_at + max(value_length, 0)
    delta_bytes = key_length_at - delta_at
    if delta_bytes > _MAX_DELTA_BYTES or delta_at - timestamp_at > _MAX_TIMESTAMP_BYTES:
        return None
    count = min(limit, (end - start) // stride, (1 << 7 * delta_bytes - 1) - delta - 1)
    for at in (
        *range(model, body),
        *range(key_length_at, key_at),
        *range(value_length_at, value_at),
        headers_at,
    ):
        if count < MIN_RUN:
            return None
        column = data[at + stride : at + stride * count + 1 : stride]
        count -= len(column.lstrip(data[at : at + 1]))
    if count < MIN_RUN:
        return None
    columns = [
        data[at + stride : at + stride * count + 1 : stride]
        for at in range(timestamp_at, key_length_at)
    ]
    timestamps_end = delta_at - timestamp_at
    if columns[timestamps_end:] != _delta_columns(delta + 1, count, delta_bytes):
        return None
    timestamps = _timestamps(columns[:timestamps_end], first_timestamp, data, timestamp_at)
    if timestamps is None:
        return None

    cut = f"{key_at - model}x" + (f"{key_length}s" if key_length > 0 else "")
    cut += f"{value_at - value_length_at}x" + (f"{value_length}s" if value_length > 0 else "")
    fields = struct.iter_unpack(cut + "x", memoryview(data)[start : start + count * stride])
    keys = [None if key_length < 0 else b""] * count
    values = [None if value_length < 0 else b""] * count
    if key_length > 0 and value_length > 0:
        both: list[Any] = list(chain.from_iterable(fields))
        return Run(count, timestamps, both[0::2], both[1::2])
    if key_length > 0:
        return Run(count, timestamps, list(chain.from_iterable(fields)), values)
    if value_length > 0:
        return Run(count, timestamps, keys, list(chain.from_iterable(fields)))
    return Run(count, timestamps, keys, values)


def _delta_columns(first: int, count: int, width: int) -> list[bytes]:
    """Return the varints of `count` consecutive natural numbers as `width` columns."""
    if width == 1:
        return [bytes(range(first << 1, first + count << 1, 2))]
    block, skip = divmod(first, 64)
    blocks = range(block, (first + count - 1 >> 6) + 1)
    columns = [_LOW_GROUPS * len(blocks)]
    if width == 2:
        columns.append(b"".join([bytes((each,)) * 64 for each in blocks]))
    else:
        columns.append(b"".join([bytes((each & 0x7F | 0x80,)) * 64 for each in blocks]))
        columns.append(b"".join([bytes((each >> 7,)) * 64 for each in blocks]))
    return [column[skip : skip + count] for column in columns]


def _timestamps(columns: list[bytes], first: int, data: bytes, at: int) -> list[int] | None:
    """Return the timestamp deltas of a run; None if their varints differ in length."""
    count = len(columns[0])
    if all(column.count(data[at + each]) == count for each, column in enumerate(columns)):
        return [first] * count
    if not columns[-1].isascii():
        return None
    if any(column.translate(None, _CONTINUATION_BYTES) for column in columns[:-1]):
        return None
    zigzags = list(columns[-1])
    for column in reversed(columns[:-1]):
        zigzags = [zigzag << 7 | low & 0x7F for zigzag, low in zip(zigzags, column, strict=True)]
    return [zigzag >> 1 ^ -(zigzag & 1) for zigzag in zigzags]
