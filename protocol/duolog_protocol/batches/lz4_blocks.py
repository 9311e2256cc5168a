"""Handles LZ4 frames with the library cramjam, for installations without the package `lz4`.

cramjam decompresses only whole frames. This module therefore wraps each block of a frame in a frame
of its own and decompresses that, which limits the memory to one block. The checksum of the whole
content is not verified, because the record batch has its own CRC.

Source: LZ4 Frame Format Description 1.6.
"""

from collections.abc import Callable, Iterator
from typing import Final

HEADER: Final = bytes.fromhex("04224d18604082")
"""Independent blocks of at most 64 KiB, without checksums."""
_BLOCK_BYTES: Final = 64 * 1024
_END: Final = bytes(4)
_STORED: Final = 1 << 31
_INDEPENDENT, _BLOCK_CHECKSUM, _CONTENT_SIZE, _CONTENT_CHECKSUM = 0x20, 0x10, 0x08, 0x04


class BlockCompressor:
    """Writes the blocks that follow `HEADER`."""

    def __init__(self) -> None:
        self._pending = bytearray()

    def compress(self, data: bytes) -> bytes:
        """Return the blocks that `data` completes."""
        self._pending += data
        return self._take(len(self._pending) // _BLOCK_BYTES * _BLOCK_BYTES)

    def flush(self) -> bytes:
        """Return the last block and the end of the frame."""
        return self._take(len(self._pending)) + _END

    def _take(self, size_bytes: int) -> bytes:
        import cramjam

        pieces: list[bytes] = []
        for at in range(0, size_bytes, _BLOCK_BYTES):
            plain = bytes(self._pending[at : at + _BLOCK_BYTES])
            block = bytes(cramjam.lz4.compress_block(plain, store_size=False))
            if len(block) < len(plain):
                pieces += (len(block).to_bytes(4, "little"), block)
            else:
                pieces += ((len(plain) | _STORED).to_bytes(4, "little"), plain)
        del self._pending[:size_bytes]
        return b"".join(pieces)


def read_blocks(frame: memoryview, repair_header: Callable[[bytes], bytes]) -> Iterator[bytes]:
    """Yield the content of each block. `repair_header` sets a checksum. Raises ValueError."""
    import cramjam

    if len(frame) < len(HEADER):
        raise ValueError("is cut")
    flags = frame[4]
    position = len(HEADER) + (8 if flags & _CONTENT_SIZE else 0)
    header = bytes(frame[:position])
    if header[:4] != HEADER[:4] or repair_header(header) != header:
        raise ValueError("is damaged: the header is invalid")
    plain_flags = flags & ~(_CONTENT_SIZE | _CONTENT_CHECKSUM)
    own_header = repair_header(header[:4] + bytes((plain_flags, header[5], 0)))
    first, content_bytes = position, 0
    while (word := bytes(frame[position : position + 4])) != _END:
        size = int.from_bytes(word, "little") & ~_STORED
        end = position + 4 + size + (4 if flags & _BLOCK_CHECKSUM else 0)
        if end > len(frame):
            raise ValueError("is cut")
        if position > first and not flags & _INDEPENDENT:
            raise ValueError("has linked blocks, which need the extra `native`: pip install lz4")
        try:
            content = bytes(cramjam.lz4.decompress(own_header + frame[position:end] + _END))
        except cramjam.DecompressionError as error:
            raise ValueError(f"is damaged: {error}") from error
        content_bytes += len(content)
        position = end
        yield content
    position += 8 if flags & _CONTENT_CHECKSUM else 4
    if position != len(frame):
        raise ValueError("is cut" if position > len(frame) else "has bytes after its end")
    if int.from_bytes(header[6:-1], "little") not in (0, content_bytes):
        raise ValueError("is damaged: the header declares another size")
    if not content_bytes:
        yield b""
