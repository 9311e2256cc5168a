"""Encodes all records of a closed batch in one pass.

The result is identical to that of `duolog_protocol.batches.records.BatchBuilder`, in two thirds of
the time, because the pieces of all records are joined once.
"""

from __future__ import annotations

from typing import Final

from duolog_protocol.batches.compression import Codec, compress
from duolog_protocol.batches.records import TRANSACTIONAL_BIT, encode_batch_header
from duolog_protocol.batches.varints import TABLE_END, VARINT, encode_varint

from .producer_batch import Header, ProducerBatch

_NULL: Final = encode_varint(-1)


class BatchEncoder:
    """Encodes batches with one compression codec."""

    __slots__ = ("_attributes", "_codec")

    def __init__(self, codec: int, *, is_transactional: bool = False) -> None:
        self._codec = Codec(codec)
        self._attributes = codec | (TRANSACTIONAL_BIT if is_transactional else 0)

    def __call__(self, batch: ProducerBatch) -> bytes:
        """Return the batch in the wire format, with its producer id and sequence number."""
        pieces: list[bytes] = []
        base_timestamp = max_timestamp = batch.records[0][0]
        table = VARINT
        delta = 0
        for timestamp, key_or_none, value_or_none, headers in batch.records:
            later = timestamp - base_timestamp
            if timestamp > max_timestamp:  # noqa: PLR1730 a call would cost more
                max_timestamp = timestamp
            stamp = table[later] if 0 <= later < TABLE_END else encode_varint(later)
            offset = table[delta] if delta < TABLE_END else encode_varint(delta)
            delta += 1
            size = 1 + len(stamp) + len(offset)
            if key_or_none is None:
                key, key_length = b"", _NULL
            else:
                key = key_or_none
                length = len(key)
                key_length = table[length] if length < TABLE_END else encode_varint(length)
                size += length
            if value_or_none is None:
                value, value_length = b"", _NULL
            else:
                value = value_or_none
                length = len(value)
                value_length = table[length] if length < TABLE_END else encode_varint(length)
                size += length
            rest = _encode_headers(headers) if headers else b"\0"
            size += len(key_length) + len(value_length) + len(rest)
            pieces += (
                table[size] if size < TABLE_END else encode_varint(size),
                b"\0",
                stamp,
                offset,
                key_length,
                key,
                value_length,
                value,
                rest,
            )
        records = b"".join(pieces)
        codec = self._codec
        return encode_batch_header(
            records if codec is Codec.NONE else compress(codec, records),
            attributes=self._attributes,
            last_offset_delta=delta - 1,
            base_timestamp=base_timestamp,
            max_timestamp=max_timestamp,
            producer_id=batch.producer_id,
            producer_epoch=batch.producer_epoch,
            base_sequence=batch.base_sequence,
            records_count=delta,
        )


def _encode_headers(headers: tuple[Header, ...]) -> bytes:
    pieces = [encode_varint(len(headers))]
    for name, value in headers:
        encoded = name.encode()
        pieces += (encode_varint(len(encoded)), encoded)
        pieces += (_NULL,) if value is None else (encode_varint(len(value)), value)
    return b"".join(pieces)
