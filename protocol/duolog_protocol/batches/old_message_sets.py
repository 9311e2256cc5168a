"""Messages in the formats that Kafka had before record batches: magic 0 (0.8) and magic 1 (0.10).

    set     = { offset i64 | size i32 | message }*            a message is cut at the end, or whole
    message = crc u32 | magic i8 | attributes i8 | timestamp i64 (magic 1) | key i32 size, bytes
            | value i32 size, bytes                           size -1 means null

`crc` is the CRC-32 of everything after it. The attributes contain the codec, and with magic 1 whose
clock the timestamp shows. The value of a compressed message is another set, whose messages are not
compressed.

A broker stores batches only. `to_batch` converts what old producers send, and `from_batches` what
old consumers fetch. Record headers and transaction markers are lost in the old formats.

Source: Kafka `LegacyRecord`, `AbstractLegacyRecordBatch`, `LogValidator`, `RecordsUtil`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple
from zlib import crc32

from ..checksums import Buffer
from ..errors import InvalidRecordError, UnsupportedCompressionTypeError
from .compression import (
    Codec,
    DecompressionError,
    decompress,
    repair_lz4_header,
)
from .record_decoding import decode_columns
from .records import (
    CODEC_MASK,
    LOG_APPEND_TIME,
    NO_TIMESTAMP,
    TIMESTAMP_TYPE_BIT,
    BatchBuilder,
    CorruptBatchError,
    iter_headers,
)

MAGIC_AT: Final = 16
"""Position of the magic byte, the same in all formats."""
MAX_UNPACKED_BYTES: Final = 32 * 1024 * 1024
"""Maximum uncompressed size of a batch that is converted from or to the old formats."""
_ENTRY: Final = struct.Struct(">qi")
_START: Final = struct.Struct(">IBB")
_TIMESTAMP: Final = struct.Struct(">q")
_SIZE: Final = struct.Struct(">i")
_MIN_BYTES: Final = (14, 22)
"""Smallest message, by magic."""


class _Message(NamedTuple):
    magic: int
    attributes: int
    timestamp: int
    key: bytes | None
    value: bytes | None

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK


def to_batch(messages: Buffer) -> bytes:
    """Convert a set of messages from a producer to one record batch with the same codec.

    Raises CorruptBatchError for damage, which a client retries, InvalidRecordError and
    UnsupportedCompressionTypeError.
    """
    found = list(_read_set(bytes(messages)))
    if not found:
        raise CorruptBatchError(f"{len(messages)} bytes do not contain a message")
    codec = found[0].codec
    if any([each.codec for each in found]):
        if len(found) > 1:
            raise InvalidRecordError("a compressed message must be the only one for its partition")
        found = _unpack(found[0])
    magic = found[0].magic
    builder = BatchBuilder()
    for message in found:
        if message.magic != magic:
            raise InvalidRecordError(f"messages with magic {magic} and {message.magic} in one set")
        builder.append(message.timestamp, message.key, message.value)
    return builder.build(Codec(codec))


def from_batches(data: Buffer, magic: int, *, start_offset: int, max_bytes: int) -> bytes:
    """Convert record batches to uncompressed messages with magic 0 or 1, from `start_offset` on.

    Returns at least one message if there is one, and not more than `max_bytes` otherwise. A
    consumer continues after the last offset that it gets. Raises CorruptBatchError.
    """
    pieces: list[bytes] = []
    size_bytes = 0
    for position, header in iter_headers(data):
        if header.is_control or header.last_offset < start_offset:
            continue
        columns = decode_columns(
            data, position, header, start_offset=start_offset, max_bytes=MAX_UNPACKED_BYTES
        )
        attributes = 0
        if magic and header.timestamp_type == LOG_APPEND_TIME:
            attributes = TIMESTAMP_TYPE_BIT
        for offset, timestamp, key, value in zip(*columns[:4], strict=True):
            message = _encode(_Message(magic, attributes, timestamp, key, value))
            size_bytes += _ENTRY.size + len(message)
            if size_bytes > max_bytes and pieces:
                return b"".join(pieces)
            pieces += (_ENTRY.pack(offset, len(message)), message)
    return b"".join(pieces)


def _read_set(data: bytes) -> Iterator[_Message]:
    """Yield the messages of a set; one that is cut at the end is ignored."""
    position = 0
    while position + _ENTRY.size <= len(data):
        _, size_bytes = _ENTRY.unpack_from(data, position)
        position += _ENTRY.size
        if size_bytes < _MIN_BYTES[0]:
            raise CorruptBatchError(f"message at {position} has {size_bytes} bytes")
        end = position + size_bytes
        if end > len(data):
            return
        yield _read_message(data, position, end)
        position = end


def _read_message(data: bytes, position: int, end: int) -> _Message:
    crc, magic, attributes = _START.unpack_from(data, position)
    found_crc = crc32(memoryview(data)[position + 4 : end])
    if found_crc != crc:
        raise CorruptBatchError(
            f"message at {position} has the CRC {found_crc:#010x}, expected {crc:#010x}"
        )
    if magic > 1 or end - position < _MIN_BYTES[magic]:
        raise InvalidRecordError(f"message at {position} has magic {magic}, {end - position} bytes")
    at = position + _START.size
    timestamp = NO_TIMESTAMP
    if magic:
        (timestamp,) = _TIMESTAMP.unpack_from(data, at)
        at += _TIMESTAMP.size
    key, at = _read_bytes(data, at, end)
    value, at = _read_bytes(data, at, end)
    if at != end:
        raise InvalidRecordError(f"message at {position} has {end - at} bytes after its value")
    return _Message(magic, attributes, timestamp, key, value)


def _read_bytes(data: bytes, position: int, end: int) -> tuple[bytes | None, int]:
    if position + _SIZE.size > end:
        raise InvalidRecordError(f"message ends at {end}, before the size at {position}")
    (size,) = _SIZE.unpack_from(data, position)
    position += _SIZE.size
    if size == -1:
        return None, position
    if not 0 <= size <= end - position:
        raise InvalidRecordError(f"message has a field of {size} bytes at {position}")
    return data[position : position + size], position + size


def _unpack(wrapper: _Message) -> list[_Message]:
    """Return the messages inside a compressed one."""
    codec = wrapper.codec
    if codec >= Codec.ZSTD:
        raise UnsupportedCompressionTypeError(f"codec {codec} needs record batches (magic 2)")
    value = wrapper.value or b""
    if codec == Codec.LZ4 and wrapper.magic == 0:
        value = repair_lz4_header(value)
    try:
        data = decompress(Codec(codec), value, MAX_UNPACKED_BYTES)
    except DecompressionError as error:
        raise InvalidRecordError(str(error)) from error
    found = list(_read_set(data))
    if not found:
        raise InvalidRecordError("a compressed message contains no messages")
    if any([each.codec or each.magic != wrapper.magic for each in found]):
        raise InvalidRecordError("a compressed message contains another format or codec")
    if wrapper.attributes & TIMESTAMP_TYPE_BIT:
        return [each._replace(timestamp=wrapper.timestamp) for each in found]
    return found


def _encode(message: _Message) -> bytes:
    magic, attributes, timestamp, key, value = message
    body = b"".join(
        (
            bytes((magic, attributes)),
            _TIMESTAMP.pack(timestamp) if magic else b"",
            _SIZE.pack(-1 if key is None else len(key)),
            key or b"",
            _SIZE.pack(-1 if value is None else len(value)),
            value or b"",
        )
    )
    return crc32(body).to_bytes(4, "big") + body
