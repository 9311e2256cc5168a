"""The compression codecs of record batches, as streams.

Codec libraries are imported at first use. Sizes that the data declares are not trusted.
Decompression needs memory for one chunk and for the window of the codec: at most 4 MiB for LZ4 and
128 MiB for zstd. A block of snappy is decompressed at once; it grows at most 22 times.

Source: KIP-110 and the stream formats that the Java client and librdkafka write.
"""

import zlib
from collections.abc import Callable, Iterator
from enum import IntEnum
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any, Final

from ..checksums import Buffer
from ..errors import UnsupportedCompressionTypeError

MAX_DECOMPRESSED_BYTES: Final = (1 << 31) - 1
"""Default limit of `decompress`: the largest size that the record format can express."""
CHUNK_BYTES: Final = 64 * 1024
_SMALL_BYTES: Final = 8 * 1024
_SNAPPY_JAVA_MAGIC: Final = b"\x82SNAPPY\x00"
_SNAPPY_JAVA_HEADER: Final = _SNAPPY_JAVA_MAGIC + (1).to_bytes(4, "big") * 2
_SNAPPY_BLOCK_BYTES: Final = 32 * 1024
_SNAPPY_MAX_RATIO: Final = 22
"""The densest element of snappy copies 64 bytes and takes 3."""
_LZ4_MAGIC: Final = bytes.fromhex("04224d18")
_LZ4_INDEPENDENT: Final = 0x20
_LZ4_DICTIONARY: Final = 0x01
_GZIP_WINDOW: Final = 16 + zlib.MAX_WBITS
_ZSTD: Final = "compression.zstd"

_library: Final = cache(import_module)


@cache
def _has_lz4() -> bool:
    return find_spec("lz4") is not None


class Codec(IntEnum):
    """Codec number in the attributes of a batch."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


class DecompressionError(ValueError):
    """The data is not valid for the codec, or its decompressed size exceeds the limit."""


class Compressor:
    """Compresses the records of one batch, piece by piece."""

    def __init__(
        self, codec: Codec, size_bytes: int | None = None, level: int | None = None
    ) -> None:
        """`size_bytes` is the size of all pieces, if it is known; a zstd frame declares it.

        Without a `level`, the codec has its usual one. With it, the package `lz4` uses its slower
        algorithm; cramjam has only the fast one.
        """
        self.written_bytes = 0
        """Size of the output so far, without the data that the codec still buffers."""
        self._codec = codec
        self._pieces: list[bytes] = []
        self._stream: Any = None
        match codec:
            case Codec.GZIP:
                self._stream = zlib.compressobj(level or 6, zlib.DEFLATED, _GZIP_WINDOW)
            case Codec.SNAPPY:
                self._pieces.append(_SNAPPY_JAVA_HEADER)
            case Codec.LZ4 if not _has_lz4():
                from .lz4_blocks import HEADER, BlockCompressor

                self._stream = BlockCompressor()
                self._pieces.append(HEADER)
            case Codec.LZ4:
                self._stream = _library("lz4.frame").LZ4FrameCompressor(
                    block_linked=False, compression_level=level or 0
                )
                self._pieces.append(self._stream.begin())
            case Codec.ZSTD:
                self._stream = _zstd_compressor(level or 3)
                self._stream.set_pledged_input_size(size_bytes)

    def add(self, data: bytes) -> None:
        """Compress the next piece."""
        if self._codec == Codec.SNAPPY:
            snappy, blocks = _library("cramjam").snappy, list[bytes]()
            for at in range(0, len(data), _SNAPPY_BLOCK_BYTES):
                block = bytes(snappy.compress_raw(data[at : at + _SNAPPY_BLOCK_BYTES]))
                blocks += (len(block).to_bytes(4, "big"), block)
            data = b"".join(blocks)
        elif self._stream is not None:
            data = self._stream.compress(data)
        self._pieces.append(data)
        self.written_bytes += len(data)

    def finish(self) -> bytes:
        """Return the compressed data."""
        if self._stream is not None:
            self._pieces.append(self._stream.flush())
        return b"".join(self._pieces)


def check_available(codec: int) -> None:
    """Raise UnsupportedCompressionTypeError if this Python lacks the codec."""
    if codec == Codec.ZSTD:
        _zstd()


def _zstd() -> Any:
    try:
        return _library(_ZSTD)
    except ImportError as error:  # it is an optional module of the standard library
        raise UnsupportedCompressionTypeError(
            f"zstd needs the module {_ZSTD}, which this Python lacks: "
            "install a Python that has it, or use another compression type"
        ) from error


def _zstd_compressor(level: int) -> Any:
    zstd = _zstd()
    if level < 20:
        return zstd.ZstdCompressor(level)
    # With their own windows of up to 128 MiB, these levels need 700 MB for a large batch.
    names = zstd.CompressionParameter
    return zstd.ZstdCompressor(options={names.compression_level: level, names.window_log: 23})


def compress(codec: Codec, data: bytes) -> bytes:
    """Compress the records of a batch."""
    compressor = Compressor(codec, len(data))
    compressor.add(data)
    return compressor.finish()


def decompress(codec: Codec, data: Buffer, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> bytes:
    """Decompress the records of a batch. Raises DecompressionError."""
    if codec == Codec.NONE:
        return bytes(data)
    if (whole := decompress_small(codec, data, max_bytes)) is not None:
        return whole
    chunks: list[bytes] = []
    size_bytes = 0
    for chunk in decompress_in_chunks(codec, data, max_bytes):
        size_bytes += len(chunk)
        if size_bytes > max_bytes:
            raise _too_large(codec, max_bytes)
        chunks.append(chunk)
    return b"".join(chunks)


def decompress_small(codec: int, data: Buffer, max_bytes: int) -> bytes | None:
    """Decompress one small frame or block with a single call of its library.

    Returns None for anything else, also for damaged data, which `decompress_in_chunks` explains.
    """
    if len(data) > _SMALL_BYTES or codec not in _AT_ONCE:
        return None
    return _AT_ONCE[codec](data, min(max_bytes, CHUNK_BYTES))


def _gzip_at_once(data: Buffer, max_bytes: int) -> bytes | None:
    frame = zlib.decompressobj(_GZIP_WINDOW)
    try:
        whole = frame.decompress(data, max_bytes or 1)
    except zlib.error:
        return None
    return whole if frame.eof and not frame.unused_data and len(whole) <= max_bytes else None


def _snappy_at_once(data: Buffer, max_bytes: int) -> bytes | None:
    if data[:8] == _SNAPPY_JAVA_MAGIC:
        if int.from_bytes(data[16:20]) != len(data) - 20:
            return None
        data = data[20:]
    cramjam = _library("cramjam")
    block = bytes(data)
    try:
        if cramjam.snappy.decompress_raw_len(block) > max_bytes:
            return None
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError:
        return None


def _lz4_at_once(data: Buffer, max_bytes: int) -> bytes | None:
    if not _has_lz4():
        return None
    frames = _library("lz4.frame")
    try:
        context = frames.create_decompression_context()
        whole, used_bytes, is_at_end = frames.decompress_chunk(context, data, max_bytes)
    except RuntimeError:
        return None
    return whole if is_at_end and used_bytes == len(data) else None


def _zstd_at_once(data: Buffer, max_bytes: int) -> bytes | None:
    zstd = _zstd()
    frame = zstd.ZstdDecompressor()
    try:
        whole: bytes = frame.decompress(data, max_bytes)
    except zstd.ZstdError:
        return None
    return whole if frame.eof and not frame.unused_data else None


_AT_ONCE: Final[dict[int, Callable[[Buffer, int], bytes | None]]] = {
    Codec.GZIP: _gzip_at_once,
    Codec.SNAPPY: _snappy_at_once,
    Codec.LZ4: _lz4_at_once,
    Codec.ZSTD: _zstd_at_once,
}


def decompress_in_chunks(
    codec: Codec, data: Buffer, max_block_bytes: int = MAX_DECOMPRESSED_BYTES
) -> Iterator[bytes]:
    """Yield chunks of 0 to `CHUNK_BYTES` bytes. Raises DecompressionError."""
    view = memoryview(data)
    if codec == Codec.NONE:
        return _split(view)
    if codec == Codec.SNAPPY:
        return _decompress_snappy(view, max_block_bytes)
    if codec == Codec.LZ4 and not _has_lz4():
        return _decompress_lz4_blocks(view)
    return _decompress_frames(codec, view)


def check_portable(codec: int, data: Buffer) -> None:
    """Raise DecompressionError for framing that this module reads, but the Java client does not."""
    if codec == Codec.LZ4 and len(data) > 4 and data[:4] == _LZ4_MAGIC:
        if data[4] & (_LZ4_INDEPENDENT | _LZ4_DICTIONARY) != _LZ4_INDEPENDENT:
            raise DecompressionError(
                "the LZ4 frame has linked blocks or a dictionary, which Java consumers cannot "
                "read: compress with independent blocks"
            )
    elif codec == Codec.SNAPPY and data[:8] == _SNAPPY_JAVA_MAGIC:
        version = int.from_bytes(data[8:12], "big", signed=True)
        if version < 1:
            raise DecompressionError(f"the snappy stream has version {version}, not 1")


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


def _too_large(codec: Codec, max_bytes: int) -> DecompressionError:
    return DecompressionError(f"{codec.name.lower()} data yields more than {max_bytes} bytes")


def _split(view: memoryview) -> Iterator[bytes]:
    for at in range(0, len(view) or 1, CHUNK_BYTES):
        yield bytes(view[at : at + CHUNK_BYTES])


class _GzipFrame:
    """Gives zlib the interface of the decompressors of LZ4 and zstd."""

    def __init__(self) -> None:
        self._stream = zlib.decompressobj(_GZIP_WINDOW)
        self.eof = False
        self.unused_data = b""

    def decompress(self, data: bytes, max_length: int) -> bytes:
        stream = self._stream
        found = stream.decompress(stream.unconsumed_tail + data, max_length)
        self.eof, self.unused_data = stream.eof, stream.unused_data
        return found


def _decompress_frames(codec: Codec, view: memoryview) -> Iterator[bytes]:
    """Decompress gzip, LZ4 or zstd. Only zstd may have several frames, as in librdkafka."""
    new_frame: Any = _GzipFrame
    damage: type[Exception] = zlib.error
    if codec == Codec.LZ4:
        new_frame, damage = _library("lz4.frame").LZ4FrameDecompressor, RuntimeError
    elif codec == Codec.ZSTD:
        new_frame, damage = _zstd().ZstdDecompressor, _zstd().ZstdError
    frame, position, chunk = new_frame(), 0, b""
    while True:
        data = b""
        if len(chunk) < CHUNK_BYTES:  # after a full chunk, the last input may yield more
            data = bytes(view[position : position + CHUNK_BYTES])
            position += len(data)
            if not data:
                raise DecompressionError(f"{codec.name.lower()} data is cut")
        try:
            chunk = frame.decompress(data, CHUNK_BYTES)
        except damage as error:
            raise DecompressionError(f"{codec.name.lower()} data is damaged: {error}") from error
        yield chunk
        if frame.eof:
            position -= len(frame.unused_data or b"")
            if position == len(view):
                return
            if codec != Codec.ZSTD:
                raise DecompressionError(f"{codec.name.lower()} data has bytes after its end")
            frame, chunk = new_frame(), b""


def _decompress_lz4_blocks(view: memoryview) -> Iterator[bytes]:
    from .lz4_blocks import read_blocks

    try:
        for block in read_blocks(view, repair_lz4_header):
            yield from _split(memoryview(block))
    except ValueError as error:
        raise DecompressionError(f"lz4 data {error}") from error


def _decompress_snappy(view: memoryview, max_block_bytes: int) -> Iterator[bytes]:
    if bytes(view[:8]) != _SNAPPY_JAVA_MAGIC:
        yield from _split(_decompress_snappy_block(view, max_block_bytes))
        return
    position = len(_SNAPPY_JAVA_HEADER)
    while position < len(view):
        size = int.from_bytes(view[position : position + 4], "big")
        position += 4
        if size == 0 or position + size > len(view):
            raise DecompressionError(f"snappy block of {size} bytes at {position} is cut")
        block = view[position : position + size]
        yield from _split(_decompress_snappy_block(block, max_block_bytes))
        position += size


def _decompress_snappy_block(block: memoryview, max_bytes: int) -> memoryview:
    cramjam = _library("cramjam")
    data = bytes(block)
    try:
        claimed = cramjam.snappy.decompress_raw_len(data)
        if claimed > max_bytes:
            raise _too_large(Codec.SNAPPY, max_bytes)
        if claimed > _SNAPPY_MAX_RATIO * len(data):
            raise DecompressionError(f"snappy block of {len(data)} bytes claims {claimed} bytes")
        return memoryview(cramjam.snappy.decompress_raw(data))
    except cramjam.DecompressionError as error:
        raise DecompressionError(f"snappy data is damaged: {error}") from error
