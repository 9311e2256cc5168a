"""The compression codecs of record batches, with a bound on the decompressed size.

Codec libraries are imported at first use. Decompression neither yields nor allocates much more than
the bound that the caller gives; sizes that the data declares are not trusted. Source: KIP-110 and
the stream formats that the Java client and librdkafka write.
"""

from __future__ import annotations

import zlib
from enum import IntEnum
from typing import Any, Final

from ..checksums import Buffer

MAX_DECOMPRESSED_BYTES: Final = 32 * 1024 * 1024
_FIRST_BUFFER_BYTES: Final = 64 * 1024
_SNAPPY_JAVA_MAGIC: Final = b"\x82SNAPPY\x00"
_SNAPPY_JAVA_HEADER: Final = _SNAPPY_JAVA_MAGIC + (1).to_bytes(4, "big") * 2
_SNAPPY_BLOCK_BYTES: Final = 32 * 1024
_SNAPPY_MAX_RATIO: Final = 64
_LZ4_HEADER: Final = bytes.fromhex("04224d18 60 40 82")
"""The frame header: magic; version 1 with independent blocks and no checksums; blocks of 64 KiB;
the checksum of the header."""
_LZ4_BLOCK_BYTES: Final = 64 * 1024
_LZ4_STORED: Final = 1 << 31
"""Flag in the size of a block: the block is stored uncompressed."""
_ZSTD_MAGIC: Final = bytes.fromhex("28b52ffd")
_GZIP_WINDOW: Final = 16 + zlib.MAX_WBITS


class Codec(IntEnum):
    """Codec number in the attributes of a batch."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


class DecompressionError(ValueError):
    """The data is not valid for the codec, or its decompressed size exceeds the limit."""


def compress(codec: Codec, data: bytes) -> bytes:
    """Compress the records of a batch."""
    match codec:
        case Codec.NONE:
            return data
        case Codec.GZIP:
            packer = zlib.compressobj(6, zlib.DEFLATED, _GZIP_WINDOW)
            return packer.compress(data) + packer.flush()
        case Codec.SNAPPY:
            snappy = _cramjam().snappy
            pieces = [_SNAPPY_JAVA_HEADER]
            for at in range(0, len(data), _SNAPPY_BLOCK_BYTES):
                block = bytes(snappy.compress_raw(data[at : at + _SNAPPY_BLOCK_BYTES]))
                pieces += (len(block).to_bytes(4, "big"), block)
            return b"".join(pieces)
        case Codec.LZ4:
            return _compress_lz4(data)
        case Codec.ZSTD:
            return bytes(_cramjam().zstd.compress(data, 3))


def decompress(codec: Codec, data: Buffer, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> bytes:
    """Decompress the records of a batch. Raises DecompressionError."""
    match codec:
        case Codec.NONE:
            return bytes(data)
        case Codec.GZIP:
            return _gunzip(data, max_bytes)
        case Codec.SNAPPY:
            return _decompress_snappy(bytes(data), max_bytes)
        case Codec.LZ4:
            return _decompress_into_buffer(
                _cramjam().lz4.decompress_into, "lz4", bytes(data), 0, max_bytes
            )
        case Codec.ZSTD:
            source = bytes(data)
            expected = _zstd_content_bytes(source)
            return _decompress_into_buffer(
                _cramjam().zstd.decompress_into, "zstd", source, expected, max_bytes
            )


def repair_lz4_header(frame: bytes) -> bytes:
    """Correct the checksum of the frame header, which Java's producer got wrong with magic 0.

    It included the four magic bytes of the frame (KAFKA-3160).
    """
    if len(frame) < 7:
        return frame
    flags = frame[4]
    end = 6 + (8 if flags & 8 else 0) + (4 if flags & 1 else 0)
    checksum = _short_xxh32(frame[4:end]) >> 8 & 0xFF
    return frame[:end] + bytes((checksum,)) + frame[end + 1 :]


def _short_xxh32(data: bytes) -> int:
    """Compute the XXH32 hash of less than 16 bytes, with the seed 0."""
    assert len(data) < 16, len(data)
    mask = 0xFFFFFFFF
    value = 0x165667B1 + len(data)
    words_end = len(data) & ~3
    for at in range(0, words_end, 4):
        value = value + int.from_bytes(data[at : at + 4], "little") * 0xC2B2AE3D & mask
        value = (value << 17 | value >> 15) * 0x27D4EB2F & mask
    for byte in data[words_end:]:
        value = value + byte * 0x165667B1 & mask
        value = (value << 11 | value >> 21) * 0x9E3779B1 & mask
    value = (value ^ value >> 15) * 0x85EBCA77 & mask
    value = (value ^ value >> 13) * 0xC2B2AE3D & mask
    return value ^ value >> 16


def _cramjam() -> Any:
    import cramjam

    return cramjam


def _too_large(codec: str, max_bytes: int) -> DecompressionError:
    return DecompressionError(f"{codec} data yields more than {max_bytes} bytes")


def _compress_lz4(data: bytes) -> bytes:
    """Encode an LZ4 frame of independent blocks: Java's consumer cannot read linked blocks."""
    compress_block = _cramjam().lz4.compress_block
    pieces = [_LZ4_HEADER]
    for at in range(0, len(data), _LZ4_BLOCK_BYTES):
        plain = data[at : at + _LZ4_BLOCK_BYTES]
        block = bytes(compress_block(plain, store_size=False))
        if len(block) < len(plain):
            pieces += (len(block).to_bytes(4, "little"), block)
        else:
            pieces += ((len(plain) | _LZ4_STORED).to_bytes(4, "little"), plain)
    pieces.append(bytes(4))
    return b"".join(pieces)


def _gunzip(data: Buffer, max_bytes: int) -> bytes:
    unpacker = zlib.decompressobj(_GZIP_WINDOW)
    try:
        found = unpacker.decompress(data, max_bytes + 1)
    except zlib.error as error:
        raise DecompressionError(f"gzip data is damaged: {error}") from error
    if len(found) > max_bytes:
        raise _too_large("gzip", max_bytes)
    if not unpacker.eof or unpacker.unused_data:
        raise DecompressionError("gzip data is cut or has bytes after its end")
    return found


def _decompress_snappy(data: bytes, max_bytes: int) -> bytes:
    if not data.startswith(_SNAPPY_JAVA_MAGIC):
        return _decompress_snappy_block(data, max_bytes, max_bytes)
    position = len(_SNAPPY_JAVA_HEADER)
    pieces: list[bytes] = []
    left = max_bytes
    while position < len(data):
        size = int.from_bytes(data[position : position + 4], "big")
        position += 4
        if size == 0 or position + size > len(data):
            raise DecompressionError(f"snappy block of {size} bytes at {position} is cut")
        piece = _decompress_snappy_block(data[position : position + size], left, max_bytes)
        left -= len(piece)
        pieces.append(piece)
        position += size
    return b"".join(pieces)


def _decompress_snappy_block(block: bytes, left: int, max_bytes: int) -> bytes:
    """Decompress one block. `left` is the unused part of `max_bytes`, the limit for all blocks.

    A block starts with its decompressed size, which can be at most 64 times the compressed size.
    """
    claimed = shift = 0
    for byte in block[:5]:
        claimed |= (byte & 0x7F) << shift
        if byte < 0x80:
            break
        shift += 7
    if claimed > left:
        raise _too_large("snappy", max_bytes)
    if claimed > _SNAPPY_MAX_RATIO * len(block) + 64:
        raise DecompressionError(f"snappy block of {len(block)} bytes claims {claimed} bytes")
    cramjam = _cramjam()
    try:
        found = bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise DecompressionError(f"snappy data is damaged: {error}") from error
    if len(found) != claimed:
        raise DecompressionError(f"snappy block claims {claimed} bytes, yields {len(found)}")
    return found


def _zstd_content_bytes(frame: bytes) -> int:
    """Return the size that a frame declares, 0 if it declares none (RFC 8878, 3.1.1.1)."""
    if len(frame) < 18 or not frame.startswith(_ZSTD_MAGIC):
        return 0
    descriptor = frame[4]
    single_segment = descriptor >> 5 & 1
    size = (single_segment, 2, 4, 8)[descriptor >> 6]
    at = 5 + (1 - single_segment) + (0, 1, 2, 4)[descriptor & 3]
    return int.from_bytes(frame[at : at + size], "little") + (256 if size == 2 else 0)


def _decompress_into_buffer(
    decompress_into: Any, codec: str, source: bytes, expected_bytes: int, max_bytes: int
) -> bytes:
    """Decompress into a buffer that is enlarged step by step up to `max_bytes`.

    The first buffer has `expected_bytes`, the size that the data declares, or an estimate if that
    is 0. A wrong declaration is harmless: the buffer never exceeds `max_bytes`.
    """
    error_class = _cramjam().DecompressionError
    buffer_bytes = min(max_bytes, expected_bytes or max(_FIRST_BUFFER_BYTES, 8 * len(source)))
    while True:
        buffer = bytearray(buffer_bytes)
        try:
            size = decompress_into(source, buffer)
            return bytes(memoryview(buffer)[:size])
        except error_class as error:
            if buffer_bytes >= max_bytes:
                text = f"{codec} data is damaged or yields more than {max_bytes} bytes: {error}"
                raise DecompressionError(text) from error
            buffer_bytes = min(max_bytes, max(_FIRST_BUFFER_BYTES, 8 * buffer_bytes))
