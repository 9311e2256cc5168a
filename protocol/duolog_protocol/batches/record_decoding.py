"""Decodes the records of a batch for a consumer.

The result is one column for each field. A consumer builds its own values from columns with one
`zip`, and deserializes a column with one `map`. `_walk` decodes varints of one and two bytes
inline; `record_runs` decodes runs of records that have the same layout. Both give the same records
and refuse inconsistent lengths. Time and memory are proportional to the decompressed size, which
the caller can limit.

Source: Kafka `DefaultRecord.readFrom`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from functools import partial
from itertools import repeat
from typing import Any, Final, TypeVar

from ..checksums import Buffer
from ..tuples import NamedTuple
from .compression import MAX_DECOMPRESSED_BYTES, Codec, decompress
from .record_runs import MIN_RUN, read_run
from .records import (
    HEADER_BYTES,
    LOG_APPEND_TIME,
    BatchHeader,
    CorruptBatchError,
    check_batch,
    read_header,
)
from .varints import decode_varint

MAX_HEADERS_PER_BATCH: Final = 1 << 30
"""The limit of the format: a header takes at least 2 bytes."""
MIN_RECORD_BYTES: Final = 7

_MIN_RUN_LIMIT: Final = 64
"""Number of records that a first search for a run may examine."""
_MAX_PAUSE: Final = 64
"""Maximum number of records between two searches for a run."""

Headers = tuple[tuple[str, bytes | None], ...]


class Record(NamedTuple):
    """One record as it is stored in the log."""

    topic: str
    partition: int
    offset: int
    timestamp: int
    """ms since the Unix epoch; `timestamp_type` names the clock."""
    timestamp_type: int
    """0: the producer's clock (CreateTime); 1: the broker's clock (LogAppendTime)."""
    key: bytes | None
    value: bytes | None
    headers: Headers


class Columns(NamedTuple):
    """The records of one batch as one column for each field; all columns have the same length."""

    offsets: list[int]
    """Strictly increasing."""
    timestamps: list[int]
    keys: list[bytes | None]
    values: list[bytes | None]
    headers: list[Headers]


R = TypeVar("R", bound=Record)
T = TypeVar("T", bound=tuple[Any, ...])


def decode_records(
    batch: Buffer,
    position: int = 0,
    *,
    topic: str = "",
    partition: int = -1,
    start_offset: int = 0,
    cls: type[R] | type[Record] = Record,
    check_crc: bool = True,
    max_bytes: int = MAX_DECOMPRESSED_BYTES,
) -> list[Any]:
    """Return the records of the batch at `position` from `start_offset` on as values of `cls`.

    `cls` is `Record` or a subclass without further fields. The result for a control batch is empty.
    Raises CorruptBatchError.
    """
    header = check_batch(batch, position) if check_crc else read_header(batch, position)
    if header.is_control:
        return []
    columns = decode_columns(
        batch, position, header, start_offset=start_offset, max_bytes=max_bytes
    )
    offsets, timestamps, keys, values, headers = columns
    return tuples_of(
        cls,
        repeat(topic),
        repeat(partition),
        offsets,
        timestamps,
        repeat(header.timestamp_type),
        keys,
        values,
        headers,
    )


def tuples_of(cls: type[T], *columns: Iterable[object]) -> list[T]:
    """Return the rows of columns as values of `cls`, a named tuple with a field for each column.

    Unlike a call of `cls` for each row, this runs entirely in C.
    """
    return list(map(partial(tuple.__new__, cls), zip(*columns)))  # noqa: B905 some are infinite


def decode_columns(
    batch: Buffer,
    position: int = 0,
    header: BatchHeader | None = None,
    *,
    start_offset: int = 0,
    max_bytes: int = MAX_DECOMPRESSED_BYTES,
) -> Columns:
    """Return the records of the batch at `position` from `start_offset` on, including markers.

    `header` is the result of `check_batch` or `read_header` for this batch; without it, the batch
    is checked here. Raises CorruptBatchError.
    """
    if header is None:
        header = check_batch(batch, position)
    start, end = position + HEADER_BYTES, position + header.size_bytes
    try:
        if end > len(batch):
            raise ValueError(f"its header declares {header.size_bytes} bytes, got {len(batch)}")
        if header.codec == Codec.NONE and isinstance(batch, bytes):
            columns = _walk(batch, start, end, header)
        elif header.codec == Codec.NONE or header.records_count == 0:
            columns = _walk(bytes(memoryview(batch)[start:end]), 0, end - start, header)
        else:
            view = memoryview(batch)[start:end]
            payload = decompress(Codec(header.codec), view, max_bytes)
            columns = _walk(payload, 0, len(payload), header)
    except IndexError as error:
        raise _corrupt(header, position, "it ends inside a record") from error
    except ValueError as error:
        raise _corrupt(header, position, str(error)) from error
    if start_offset > header.base_offset:
        skipped = bisect_left(columns.offsets, start_offset)
        offsets, timestamps, keys, values, headers = columns
        return Columns(
            offsets[skipped:],
            timestamps[skipped:],
            keys[skipped:],
            values[skipped:],
            headers[skipped:],
        )
    return columns


def control_type(batch: Buffer, position: int = 0) -> int:
    """Return the type of a control batch: 0 abort, 1 commit. Raises CorruptBatchError."""
    header = check_batch(batch, position)
    if not header.is_control:
        raise CorruptBatchError(f"batch at {position} is not a control batch")
    keys = decode_columns(batch, position, header).keys
    if len(keys) != 1 or keys[0] is None or len(keys[0]) < 4:
        raise _corrupt(header, position, "it must have one record with a key of at least 4 bytes")
    return int.from_bytes(keys[0][2:4], "big")


def validate_records(batch: Buffer, position: int = 0) -> Columns:
    """Return all records of a batch, whose offset deltas must be 0, 1, 2, ...

    Raises CorruptBatchError.
    """
    header = check_batch(batch, position)
    columns = decode_columns(batch, position, header)
    if columns.offsets != list(range(header.base_offset, header.next_offset)):
        raise _corrupt(header, position, "the offsets of its records are not consecutive")
    return columns


def _corrupt(header: BatchHeader, position: int, problem: str) -> CorruptBatchError:
    return CorruptBatchError(
        f"batch at {position} with base offset {header.base_offset}: {problem}"
    )


def _walk(data: bytes, position: int, size: int, header: BatchHeader) -> Columns:
    """Decode the records in [position, size). Raises IndexError and ValueError."""
    count, base_timestamp = header.records_count, header.base_timestamp
    if not 0 <= count <= (size - position) // MIN_RECORD_BYTES:
        raise ValueError(f"{count} records in {size - position} bytes")
    timestamps: list[int] = []
    keys: list[bytes | None] = []
    values: list[bytes | None] = []
    add_timestamp, add_key, add_value = timestamps.append, keys.append, values.append
    headers_at: dict[int, Headers] = {}
    # Compaction leaves gaps in the offsets. `excess` is the difference between the offset delta and
    # the index of a record; it grows at each gap.
    excess = 0
    holes: list[tuple[int, int]] = []
    # The next search for a run is at index `attempt`. Each failed search delays the next one.
    attempt = pause = 1
    run_limit = _MIN_RUN_LIMIT
    index = 0
    while index < count:
        model = position
        byte = data[position]
        if byte < 0x80:
            position += 1
        elif (high := data[position + 1]) < 0x80:
            byte = byte & 0x7F | high << 7
            position += 2
        else:
            byte, position = _zigzag(data, position, 32)
        body = position
        # `byte` is still zigzag: twice the length, or odd for a negative length. The comparison
        # below then fails, because `position + position` is even.
        twice_end = position + position + byte

        byte = data[position + 1]  # skip the record's attributes, which are unused
        if byte < 0x80:
            position += 2
        elif (high := data[position + 2]) < 0x80:
            byte = byte & 0x7F | high << 7
            position += 3
        else:
            byte, position = _zigzag(data, position + 1, 64)
        add_timestamp(base_timestamp + (byte >> 1 ^ -(byte & 1)))

        byte = data[position]
        if byte < 0x80:
            position += 1
        elif (high := data[position + 1]) < 0x80:
            byte = byte & 0x7F | high << 7
            position += 2
        else:
            byte, position = _zigzag(data, position, 32)
        if byte != index + excess << 1:
            if byte & 1 or byte >> 1 < index + excess:
                raise ValueError(f"the offset of record {index} is not above the previous offset")
            excess = (byte >> 1) - index
            holes.append((index, excess))

        byte = data[position]
        if byte == 1:
            position += 1
            add_key(None)
        else:
            if byte < 0x80:
                position += 1
            elif (high := data[position + 1]) < 0x80:
                byte = byte & 0x7F | high << 7
                position += 2
            else:
                byte, position = _zigzag(data, position, 32)
            if byte & 1:
                raise ValueError(f"record {index} has a key of negative length")
            end = position + (byte >> 1)
            add_key(data[position:end])
            position = end

        byte = data[position]
        if byte == 1:
            position += 1
            add_value(None)
        else:
            if byte < 0x80:
                position += 1
            elif (high := data[position + 1]) < 0x80:
                byte = byte & 0x7F | high << 7
                position += 2
            else:
                byte, position = _zigzag(data, position, 32)
            if byte & 1:
                raise ValueError(f"record {index} has a value of negative length")
            end = position + (byte >> 1)
            add_value(data[position:end])
            position = end

        if data[position] == 0:
            position += 1
        else:
            headers, position = _headers(data, position, min(twice_end >> 1, size))
            headers_at[index] = headers
        if position + position != twice_end:
            raise ValueError(f"the length of record {index} does not match its fields")
        index += 1

        if index == attempt:
            run = None
            if (
                count - index >= MIN_RUN
                and index - 1 not in headers_at
                and data[model:body] == data[position : position + body - model]
            ):
                limit = min(run_limit, count - index)
                run = read_run(data, model, body, position, limit=limit, end=size)
            if run is None:
                pause = min(2 * pause, _MAX_PAUSE)
                run_limit = _MIN_RUN_LIMIT
                attempt = index + pause
            else:
                got = run.records_count
                timestamps += [base_timestamp + delta for delta in run.timestamp_deltas]
                keys += run.keys
                values += run.values
                position += got * (position - model)
                index += got
                # A search examines at most eight times the records that the last one found.
                run_limit = max(_MIN_RUN_LIMIT, 8 * got)
                pause = 1
                attempt = index + 1
    if position != size:
        raise ValueError(f"its records end {position - size:+} bytes from the end of the batch")
    if count and count - 1 + excess > header.last_offset_delta:
        raise ValueError(f"a record is above its last offset {header.last_offset}")
    if header.timestamp_type == LOG_APPEND_TIME:
        timestamps = [header.max_timestamp] * count
    headers_column: list[Headers] = [()] * count
    for at, headers in headers_at.items():
        headers_column[at] = headers
    return Columns(
        _offsets(header.base_offset, count, holes), timestamps, keys, values, headers_column
    )


def _offsets(base_offset: int, count: int, holes: list[tuple[int, int]]) -> list[int]:
    """Return the offsets of `count` records.

    They are consecutive except at `holes`, pairs (index, difference between offset delta and
    index).
    """
    if not holes:
        return list(range(base_offset, base_offset + count))
    offsets: list[int] = []
    first = base_offset
    for index, excess in holes:
        offsets += range(first, first + index - len(offsets))
        first = base_offset + excess + index
    offsets += range(first, first + count - len(offsets))
    return offsets


def _zigzag(data: bytes, position: int, bits: int) -> tuple[int, int]:
    """Read a varint of at least three bytes; return it with zigzag, and the next position."""
    start = data[position] & 0x7F | (data[position + 1] & 0x7F) << 7
    if (third := data[position + 2]) < 0x80:
        return start | third << 14, position + 3
    if (fourth := data[position + 3]) < 0x80:
        return start | (third & 0x7F) << 14 | fourth << 21, position + 4
    number, position = decode_varint(data, position, bits)
    return (number << 1 if number >= 0 else (-number << 1) - 1), position


def _headers(data: bytes, position: int, end: int) -> tuple[Headers, int]:
    """Decode the headers of a record that ends at `end`.

    As in Kafka, invalid UTF-8 in a key is replaced: no broker checks the key when it is produced,
    and a consumer must be able to continue after it.
    """
    count, position = decode_varint(data, position)
    if not 0 <= count <= end - position >> 1:
        raise ValueError(f"{count} headers in {end - position} bytes")
    found: list[tuple[str, bytes | None]] = []
    for _ in range(count):
        byte = data[position]
        if byte < 0x80 and not byte & 1:
            size = byte >> 1
            position += 1
        else:
            size, position = decode_varint(data, position)
        key_end = position + size
        if not position <= key_end <= end:
            raise ValueError(f"the key of a header, {size} bytes, does not fit")
        name = data[position:key_end].decode("utf-8", "replace")
        byte = data[key_end]
        if byte == 1:
            position = key_end + 1
            found.append((name, None))
            continue
        if byte < 0x80 and not byte & 1:
            size = byte >> 1
            position = key_end + 1
        else:
            size, position = decode_varint(data, key_end)
        value_end = position + size
        if not position <= value_end <= end:
            raise ValueError(f"the value of header {name!r}, {size} bytes, does not fit")
        found.append((name, data[position:value_end]))
        position = value_end
    return tuple(found), position
