"""Remove records from a batch, as compaction does.

`read_keys` finds the keys without decoding values and headers. `retain_records` then keeps some of
the records. The result has the same base offset, last offset, sequence numbers and codec, and the
same bytes for every remaining record, so offsets, timestamps and producer state do not change. A
batch without any remaining record is a header only (`empty_batch`).

A batch with tombstones also gets a delete horizon: the time from which they may be removed. Kafka
stores it as the base timestamp, so the timestamp delta of each record changes.

Source: Kafka `MemoryRecords.filterTo`, KIP-534.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..checksums import Buffer
from .compression import Codec, compress, decompress
from .records import (
    CONTROL_BIT,
    DELETE_HORIZON_BIT,
    HEADER_BYTES,
    LOG_APPEND_TIME,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_BIT,
    TRANSACTIONAL_BIT,
    BatchHeader,
    CorruptBatchError,
    encode_batch_header,
)
from .varints import decode_varint, encode_varint


class RecordKeys(NamedTuple):
    """The records of a batch, except for values and headers. All lists have the same length."""

    data: bytes
    """The encoded records, uncompressed."""
    ends: list[int]
    """The end of each record in `data`."""
    offsets: list[int]
    timestamps: list[int]
    keys: list[bytes | None]
    tombstones: list[int]
    """Indexes of the records without a value."""


def delete_horizon_ms(header: BatchHeader) -> int | None:
    """Return the time from which the tombstones of a batch may be removed; None if it has none."""
    return header.base_timestamp if header.attributes & DELETE_HORIZON_BIT else None


def read_keys(batch: Buffer, position: int, header: BatchHeader) -> RecordKeys:
    """Return the keys of the batch at `position`. Raises CorruptBatchError."""
    start, end = position + HEADER_BYTES, position + header.size_bytes
    try:
        data = b""
        if header.records_count:
            data = decompress(Codec(header.codec), memoryview(batch)[start:end])
        return _scan(data, header)
    except (IndexError, ValueError) as error:
        raise CorruptBatchError(f"batch with base offset {header.base_offset}: {error}") from error


def retain_records(
    header: BatchHeader,
    records: RecordKeys,
    kept: Sequence[int],
    *,
    new_horizon_ms: int | None = None,
) -> bytes:
    """Return the batch with only the records at the increasing indexes `kept`.

    `new_horizon_ms` sets a delete horizon.
    """
    assert kept, header.base_offset
    data, ends, _, timestamps, _, _ = records
    pieces = [data[ends[index - 1] if index else 0 : ends[index]] for index in kept]
    base_timestamp, attributes = header.base_timestamp, header.attributes
    if new_horizon_ms is not None:
        base_timestamp = new_horizon_ms
        attributes |= DELETE_HORIZON_BIT
        pieces = [
            _with_timestamp_delta(piece, timestamps[index] - new_horizon_ms)
            for piece, index in zip(pieces, kept, strict=True)
        ]
    return encode_batch_header(
        compress(Codec(header.codec), b"".join(pieces)),
        attributes=attributes,
        last_offset_delta=header.last_offset_delta,
        base_timestamp=base_timestamp,
        max_timestamp=max([timestamps[index] for index in kept]),
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        records_count=len(kept),
        base_offset=header.base_offset,
        leader_epoch=header.leader_epoch,
    )


def empty_batch(header: BatchHeader) -> bytes:
    """Return a batch without records that keeps the offsets and the producer state of `header`."""
    return encode_batch_header(
        b"",
        attributes=header.attributes & (TIMESTAMP_TYPE_BIT | TRANSACTIONAL_BIT | CONTROL_BIT),
        last_offset_delta=header.last_offset_delta,
        base_timestamp=NO_TIMESTAMP,
        max_timestamp=header.max_timestamp,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        base_sequence=header.base_sequence,
        records_count=0,
        base_offset=header.base_offset,
        leader_epoch=header.leader_epoch,
    )


def _scan(data: bytes, header: BatchHeader) -> RecordKeys:
    """Read up to the key of each record and skip the rest. Raises IndexError, ValueError.

    Varints of one and two bytes are decoded inline: this runs for every record of a log.
    """
    ends: list[int] = []
    deltas: list[int] = []
    times: list[int] = []
    keys: list[bytes | None] = []
    tombstones: list[int] = []
    position = 0
    for index in range(header.records_count):
        byte = data[position]
        if byte < 0x80:
            size, position = byte >> 1, position + 1
        elif (high := data[position + 1]) < 0x80:
            size, position = (byte & 0x7F | high << 7) >> 1, position + 2
        else:
            size, position = decode_varint(data, position)
        end = position + size

        byte = data[position + 1]  # after the attributes of the record, which are unused
        if byte < 0x80:
            times.append(byte >> 1 ^ -(byte & 1))
            position += 2
        else:
            time, position = decode_varint(data, position + 1, 64)
            times.append(time)

        byte = data[position]
        if byte < 0x80:
            deltas.append(byte >> 1)
            position += 1
        elif (high := data[position + 1]) < 0x80:
            deltas.append((byte & 0x7F | high << 7) >> 1)
            position += 2
        else:
            delta, position = decode_varint(data, position)
            deltas.append(delta)

        byte = data[position]
        if byte == 1:
            keys.append(None)
            position += 1
        else:
            if byte < 0x80:
                size, position = byte >> 1, position + 1
            else:
                size, position = decode_varint(data, position)
            keys.append(data[position : position + size])
            position += size
        if data[position] == 1:
            tombstones.append(index)
        if not position < end <= len(data):
            raise ValueError(f"record {index} does not end where its length says")
        ends.append(end)
        position = end
    if position != len(data) or any(map(int.__ge__, deltas, deltas[1:])):
        raise ValueError("its records do not fill it, or are not in order")
    if deltas and deltas[-1] > header.last_offset_delta:
        raise ValueError("a record is behind its last offset")
    base_offset, base_timestamp = header.base_offset, header.base_timestamp
    if header.timestamp_type == LOG_APPEND_TIME:
        timestamps = [header.max_timestamp] * len(times)
    else:
        timestamps = [base_timestamp + time for time in times]
    offsets = [base_offset + delta for delta in deltas]
    return RecordKeys(data, ends, offsets, timestamps, keys, tombstones)


def _with_timestamp_delta(record: bytes, delta: int) -> bytes:
    """Replace the timestamp delta of an encoded record: it follows the length and a byte."""
    _, attributes_at = decode_varint(record, 0)
    _, rest_at = decode_varint(record, attributes_at + 1, 64)
    body = record[attributes_at : attributes_at + 1] + encode_varint(delta) + record[rest_at:]
    return encode_varint(len(body)) + body
