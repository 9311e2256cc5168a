"""Encodes a producer's batch in one pass. The build compiles this module.

The result is identical to that of `records.BatchBuilder`. It takes less time, because the pieces of
all records are joined once.
"""

from typing import Any, Final

from .batch_headers import TRANSACTIONAL_BIT
from .compression import Codec, compress
from .records import encode_batch_header
from .varints import VARINT, encode_varint

_TABLE: Final[list[bytes]] = list(VARINT)
_NULL: Final[bytes] = encode_varint(-1)


class BatchEncoder:
    """Encodes batches with one compression codec."""

    def __init__(self, codec: int, *, is_transactional: bool = False) -> None:
        self._codec = Codec(codec)
        self._attributes = codec | (TRANSACTIONAL_BIT if is_transactional else 0)

    def __call__(self, batch: Any) -> Any:
        """Return a producer's batch in the wire format, with its id and sequence number."""
        records, max_timestamp = _encode_records(batch.records)
        codec = self._codec
        return encode_batch_header(
            records if codec is Codec.NONE else compress(codec, records),
            attributes=self._attributes,
            last_offset_delta=batch.record_count - 1,
            base_timestamp=batch.records[0][0],
            max_timestamp=max_timestamp,
            producer_id=batch.producer_id,
            producer_epoch=batch.producer_epoch,
            base_sequence=batch.base_sequence,
            records_count=batch.record_count,
        )


def _encode_records(records: list[Any]) -> tuple[bytes, int]:
    """Return the bytes and the largest timestamp of (timestamp, key, value, headers) tuples."""
    pieces: list[bytes] = []
    table, end = _TABLE, len(_TABLE)
    base_timestamp: int = records[0][0]
    max_timestamp = base_timestamp
    timestamp: int
    key: bytes | None
    value: bytes | None
    previous_timestamp = base_timestamp
    stamp = b"\0" + table[0]  # with the attributes
    for delta, record in enumerate(records):
        fields: tuple[int, bytes | None, bytes | None, Any] = record
        timestamp, key, value, headers = fields
        if timestamp != previous_timestamp:
            previous_timestamp = timestamp
            later = timestamp - base_timestamp
            stamp = b"\0" + (table[later] if 0 <= later < end else encode_varint(later))
            if timestamp > max_timestamp:  # noqa: PLR1730 a call would cost more
                max_timestamp = timestamp
        offset: bytes = table[delta] if delta < end else encode_varint(delta)
        if key is None:
            key, key_length = b"", _NULL
        else:
            key_length = table[len(key)] if len(key) < end else encode_varint(len(key))
        if value is None:
            value, value_length = b"", _NULL
        else:
            value_length = table[len(value)] if len(value) < end else encode_varint(len(value))
        rest = _encode_headers(headers) if headers else b"\0"
        size = len(stamp) + len(offset) + len(key_length) + len(key)
        size += len(value_length) + len(value) + len(rest)

        # Compiled, these calls take less time than a list for `extend`.
        pieces.append(table[size] if size < end else encode_varint(size))
        pieces.append(stamp)
        pieces.append(offset)
        pieces.append(key_length)
        if key:
            pieces.append(key)
        pieces.append(value_length)
        pieces.append(value)
        pieces.append(rest)
    return b"".join(pieces), max_timestamp


def _encode_headers(headers: tuple[tuple[str, bytes | None], ...]) -> bytes:
    pieces = [_length(len(headers))]
    for name, value in headers:
        encoded = name.encode()
        pieces.append(_length(len(encoded)))
        pieces.append(encoded)
        if value is None:
            pieces.append(_NULL)
        else:
            pieces.append(_length(len(value)))
            pieces.append(value)
    return b"".join(pieces)


def _length(count: int) -> bytes:
    encoded: bytes = _TABLE[count] if count < len(_TABLE) else encode_varint(count)
    return encoded
