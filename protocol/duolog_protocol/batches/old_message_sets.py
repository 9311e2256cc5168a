"""Messages in the formats that Kafka had before record batches: magic 0 (0.8) and magic 1 (0.10).

The lines below give the byte layout of a message set and of a message. `|` separates the fields,
each with its type, and `{ }*` means any number of repetitions.

    set     = { offset i64 | size i32 | message }*            the last message may be cut off
    message = crc u32 | magic i8 | attributes i8 | timestamp i64 (magic 1) | key i32 size, bytes
            | value i32 size, bytes                           size -1 means null

`crc` is the CRC-32 of everything after it. The attributes contain the compression codec and, with
magic 1, the timestamp type (create time or log append time). The value of a compressed message is
another set, whose messages are not compressed.

A broker stores only record batches. The function `to_batch` converts the messages of old producers
to a batch, and `convert_some` converts batches to messages for old consumers. Record headers and
transaction markers are lost in the old formats.

Source: Kafka `LegacyRecord`, `AbstractLegacyRecordBatch`, `LogValidator`, `RecordsUtil`.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Final
from zlib import crc32

from ..checksums import Buffer
from ..errors import InvalidRecordError, UnsupportedCompressionTypeError
from ..tuples import NamedTuple
from .batch_headers import (
    CODEC_MASK,
    HEADER_BYTES,
    LOG_APPEND_TIME,
    MIN_BATCH_LENGTH,
    TIMESTAMP_TYPE_BIT,
    BatchHeader,
    CorruptBatchError,
    iter_headers,
)
from .batch_walks import WalkSteps, chunks_of, finish, new_walk
from .compression import (
    CHUNK_BYTES,
    Codec,
    Compressor,
    DecompressionError,
    decompress_in_chunks,
    repair_lz4_header,
)
from .record_decoding import Columns, decode_columns
from .record_walk import Selection
from .records import NO_TIMESTAMP, BatchBuilder, encode_batch_header

MAGIC_AT: Final = 16
"""Position of the magic byte, the same in all formats."""
MAX_UNPACKED_BYTES: Final = 32 * 1024 * 1024
"""Maximum uncompressed size of an old message, and of a batch for an old consumer."""
MAX_CONVERTED_RECORDS: Final = 1 << 20
"""Maximum number of records in a batch for an old consumer."""
_MESSAGE_COST_BYTES: Final = 1024
"""A walk over so many bytes takes about as long as the conversion of a message."""
_BATCH_COST: Final = 3
"""Opening a batch takes about as long as the conversion of so many messages."""
_ENTRY: Final = struct.Struct(">qi")
_START: Final = struct.Struct(">IBB")
_TIMESTAMP: Final = struct.Struct(">q")
_SIZE: Final = struct.Struct(">i")
_MIN_BYTES: Final = (14, 22)
"""Smallest message, by magic."""


class OldMessages(bytes):
    """A set of messages from a version of Produce that allows them. It is not converted yet."""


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
    return finish(to_batch_in_steps(messages))


def to_batch_in_steps(messages: Buffer) -> WalkSteps[bytes]:
    """As `to_batch`, in steps."""
    first, end = first_message(messages)
    chunks: Iterable[bytes] = [bytes(messages)]
    if first.codec:
        if any(_read_set([bytes(messages[end:])])):
            raise InvalidRecordError("a compressed message must be the only one for its partition")
        chunks = _unpack(first)
    has_own_times = not (first.codec and first.attributes & TIMESTAMP_TYPE_BIT)
    builder, compressor = BatchBuilder(), Compressor(Codec(first.codec))
    for message in _read_set(chunks):
        if message is None:
            records = builder.take_records()
            for at in range(0, len(records) or 1, CHUNK_BYTES):
                compressor.add(records[at : at + CHUNK_BYTES])
                yield CHUNK_BYTES
            continue
        if message.codec or message.magic != first.magic:
            raise InvalidRecordError(_mixture(first, message))
        timestamp = message.timestamp if has_own_times else first.timestamp
        if builder.records_count and abs(timestamp - builder.base_timestamp) >> 63:
            raise InvalidRecordError(f"timestamp {timestamp} is too far from the first one")
        builder.append(timestamp, message.key, message.value)
        yield _MESSAGE_COST_BYTES
    if not builder.records_count:
        raise InvalidRecordError("a compressed message contains no messages")
    return encode_batch_header(
        compressor.finish(),
        attributes=first.codec,
        last_offset_delta=builder.records_count - 1,
        base_timestamp=builder.base_timestamp,
        max_timestamp=builder.max_timestamp,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        records_count=builder.records_count,
    )


def first_message(messages: Buffer) -> tuple[_Message, int]:
    """Return the first message of a set and its end. Raises as `to_batch`."""
    first = next(_read_set([bytes(messages)]))
    if first is None:
        raise CorruptBatchError(f"{len(messages)} bytes do not contain a message")
    if first.codec >= Codec.ZSTD:
        raise UnsupportedCompressionTypeError(f"codec {first.codec} needs record batches (magic 2)")
    return first, _ENTRY.size + _ENTRY.unpack_from(messages)[1]


def _mixture(first: _Message, other: _Message) -> str:
    if first.codec:
        return "a compressed message contains another format or codec"
    if other.codec:
        return "a compressed message must be the only one for its partition"
    return f"messages with magic {first.magic} and {other.magic} in one set"


def convert_some(
    data: Buffer, magic: int, start_offset: int, max_bytes: int, budget: int
) -> tuple[bytes, int]:
    """Convert record batches to uncompressed messages with magic 0 or 1, from `start_offset` on.

    Returns at least one message if there is one, and not more than `max_bytes` otherwise. A
    consumer continues after the last offset that it gets. The work ends after about `budget`
    messages, and the second result is the budget left. Raises CorruptBatchError.
    """
    pieces: list[bytes] = []
    size_bytes, max_count = 0, budget
    for position, header in iter_headers(data):
        if pieces and header.records_count >= budget:
            return b"".join(pieces), 0
        budget -= _BATCH_COST
        if header.is_control or header.last_offset < start_offset:
            continue
        if header.records_count > MAX_CONVERTED_RECORDS:
            raise CorruptBatchError(f"{header.records_count} records are too many to convert")
        budget -= header.records_count
        if header.records_count > max_count:
            columns = _decode_part(data, position, header, start_offset, max_count)
        else:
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
                return b"".join(pieces), budget
            pieces += (_ENTRY.pack(offset, len(message)), message)
    return b"".join(pieces), budget


def _decode_part(
    data: Buffer, position: int, header: BatchHeader, start_offset: int, max_count: int
) -> Columns:
    """Decode up to `max_count` records of a batch, from `start_offset` on."""
    walk, chunks = new_walk(header, has_columns=True), []
    start = end = size_bytes = 0
    try:
        for chunk, is_last in chunks_of(data, position, header):
            size_bytes += len(chunk)
            if size_bytes > MAX_UNPACKED_BYTES:
                raise ValueError(f"it has more than {MAX_UNPACKED_BYTES} bytes")
            walk.feed(chunk, is_last)
            chunks.append((chunk, is_last))
            start += bisect_left(walk.offset_deltas, start_offset - header.base_offset)
            end += len(walk.offset_deltas)
            if end > start + max_count:  # the last listed record can be incomplete
                break
        count = min(end - start, max_count)
        flags = (bytes(start) + b"\1" * count).ljust(header.records_count, b"\0")
        selection = Selection(flags, 0, 0)
        records = b"".join([selection.feed(*each) for each in chunks])
    except (ValueError, IndexError) as error:
        raise CorruptBatchError(f"batch with base offset {header.base_offset}: {error}") from error
    part = header._replace(
        attributes=header.attributes & ~CODEC_MASK,
        batch_length=MIN_BATCH_LENGTH + len(records),
        records_count=count,
    )
    return decode_columns(bytes(HEADER_BYTES) + records, 0, part)


def _read_set(chunks: Iterable[bytes]) -> Iterator[_Message | None]:
    """Yield the messages of a set, and None after each chunk. A cut last message is ignored."""
    rest = bytearray()
    for chunk in chunks:
        rest += chunk
        while len(rest) >= _ENTRY.size:
            _, size_bytes = _ENTRY.unpack_from(rest)
            if size_bytes < _MIN_BYTES[0]:
                raise CorruptBatchError(f"a message has {size_bytes} bytes")
            end = _ENTRY.size + size_bytes
            if end > len(rest):
                break
            yield _read_message(bytes(rest[:end]), _ENTRY.size, end)
            del rest[:end]
        if len(rest) > MAX_UNPACKED_BYTES:
            raise InvalidRecordError(
                f"a message has more than {MAX_UNPACKED_BYTES} bytes: use a client for Kafka 0.11 "
                "or later"
            )
        yield None


def _read_message(data: bytes, position: int, end: int) -> _Message:
    crc, magic, attributes = _START.unpack_from(data, position)
    found_crc = crc32(memoryview(data)[position + 4 : end])
    if found_crc != crc:
        raise CorruptBatchError(f"a message has the CRC {found_crc:#010x}, expected {crc:#010x}")
    if magic > 1 or end - position < _MIN_BYTES[magic]:
        raise InvalidRecordError(f"a message has magic {magic}, {end - position} bytes")
    at = position + _START.size
    timestamp = NO_TIMESTAMP
    if magic:
        (timestamp,) = _TIMESTAMP.unpack_from(data, at)
        at += _TIMESTAMP.size
    key, at = _read_bytes(data, at, end)
    value, at = _read_bytes(data, at, end)
    if at != end:
        raise InvalidRecordError(f"a message has {end - at} bytes after its value")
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


def _unpack(wrapper: _Message) -> Iterator[bytes]:
    """Yield the content of a compressed message in chunks."""
    value = wrapper.value or b""
    if wrapper.codec == Codec.LZ4 and wrapper.magic == 0:
        value = repair_lz4_header(value)
    try:
        yield from decompress_in_chunks(Codec(wrapper.codec), value)
    except DecompressionError as error:
        raise InvalidRecordError(str(error)) from error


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
