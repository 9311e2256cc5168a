"""The loop that decodes the records of a batch for a consumer.

The build compiles this module with mypyc.

The loop returns one list (a column) for each field of the records. It decodes varints of one and
two bytes inline. If this module is not compiled, the loop passes each run of records with the same
layout to the module `record_runs`, which is faster in that case. Both ways give the same records,
and both refuse inconsistent lengths.

Source: Kafka `DefaultRecord.readFrom`.
"""

from typing import Any, Final

from .batch_headers import TIMESTAMP_TYPE_BIT, BatchHeader
from .record_runs import MIN_RUN
from .varints import decode_varint

MIN_RECORD_BYTES: Final = 7

_MIN_RUN_LIMIT: Final = 64
"""Number of records that a first search for a run may examine."""
_MAX_PAUSE: Final = 64
"""Maximum number of records between two searches for a run."""

Headers = tuple[tuple[str, bytes | None], ...]


def read_columns(
    data: bytes,
    position: int,
    size: int,
    header: BatchHeader,
    read_run: Any,
    skips_headers: bool = False,
) -> tuple[list[Any], list[Any], list[Any], list[Any], list[Any]]:
    """Return the fields of `Columns` for the records in [position, size).

    `read_run` is the function of `record_runs`, or None. With `skips_headers`, a record's headers
    are only checked, and stay in the form that `read_headers` takes. Raises IndexError and
    ValueError.
    """
    count: int = header.records_count
    base_timestamp: int = header.base_timestamp
    if not 0 <= count <= (size - position) // MIN_RECORD_BYTES:
        raise ValueError(f"{count} records in {size - position} bytes")
    timestamps: list[Any] = []
    timestamp: object = base_timestamp
    last_delta = 0
    keys: list[bytes | None] = []
    values: list[bytes | None] = []
    headers_column: list[Any] = [b"" if skips_headers else ()] * count
    # Compaction leaves gaps in the offsets. `excess` is the difference between the offset delta and
    # the index of a record; it grows at each gap.
    excess = 0
    holes: list[tuple[int, int]] = []
    # The next search for a run is at index `attempt`. Each failed search delays the next one.
    attempt, pause = -1 if read_run is None else 1, 1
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
        if byte != last_delta:  # neighbours usually share one object
            last_delta, timestamp = byte, base_timestamp + (byte >> 1 ^ -(byte & 1))
        timestamps.append(timestamp)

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
            keys.append(None)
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
            keys.append(data[position:end])
            position = end

        byte = data[position]
        if byte == 1:
            position += 1
            values.append(None)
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
            values.append(data[position:end])
            position = end

        if data[position] == 0:
            position += 1
        else:
            headers, end = _headers(data, position, min(twice_end >> 1, size), skips_headers)
            headers_column[index] = data[position:end] if skips_headers else headers
            position = end
        if position + position != twice_end:
            raise ValueError(f"the length of record {index} does not match its fields")
        index += 1

        if index == attempt:
            run: Any = None
            if (
                count - index >= MIN_RUN
                and not headers_column[index - 1]
                and data[model:body] == data[position : position + body - model]
            ):
                limit = min(run_limit, count - index)
                run = read_run(data, model, body, position, limit=limit, end=size)
            if run is None:
                pause = min(2 * pause, _MAX_PAUSE)
                run_limit = _MIN_RUN_LIMIT
                attempt = index + pause
            else:
                got: int = run.records_count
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
    if header.attributes & TIMESTAMP_TYPE_BIT:
        timestamps = [header.max_timestamp] * count
    return _offsets(header.base_offset, count, holes), timestamps, keys, values, headers_column


def _offsets(base_offset: int, count: int, holes: list[tuple[int, int]]) -> list[int]:
    """Return the offsets of `count` records.

    They are consecutive except at `holes`, pairs (index, difference between offset delta and
    index).
    """
    if count == 1 and not holes:
        return [base_offset]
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


def read_headers(data: bytes) -> Headers:
    """Decode the headers of a record that `read_columns` has skipped."""
    return _headers(data, 0, len(data), False)[0] if data else ()


def _headers(data: bytes, position: int, end: int, only_checks: bool) -> tuple[Headers, int]:
    """Decode the headers of a record that ends at `end`.

    As in Kafka, invalid UTF-8 in a key is replaced: no broker checks the key when it is produced,
    and a consumer must be able to continue after it.
    """
    count: int = data[position]
    if count < 0x80 and not count & 1:
        count >>= 1
        position += 1
    else:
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
        name = "" if only_checks else data[position:key_end].decode("utf-8", "replace")
        byte = data[key_end]
        if byte == 1:
            position = key_end + 1
            if not only_checks:
                found.append((name, None))
            continue
        if byte < 0x80 and not byte & 1:
            size = byte >> 1
            position = key_end + 1
        else:
            size, position = decode_varint(data, key_end)
        value_end = position + size
        if not position <= value_end <= end:
            raise ValueError(f"the value of a header, {size} bytes, does not fit")
        if not only_checks:
            found.append((name, data[position:value_end]))
        position = value_end
    return tuple(found), position
