"""The length-prefixed frames of duolog's native protocol.

The first line below lists the parts of a frame in their order, and the other lines explain them.
The header has the fields of the message, and the attachments are its large values.

    frame       = length header_length header attachments
    length        u32, number of bytes after this field
    header_length u32, size of the msgpack header in bytes
    attachments   the remaining bytes; the fields of the header give the length of each attachment

This module splits a byte stream into frames and does nothing else. It returns each frame as a tuple
`(buffer, header_start, header_end, end)`: a buffer and three positions in it. For a small frame,
the buffer is the immutable `bytes` of one read from the socket. A large frame has its own
`bytearray`. Neither is copied again. A frame whose length field exceeds `max_frame_bytes` is
refused before the rest of the frame arrives.
"""

from .native.framing import PREFIX, frame_at, split_frames
from .stream_decoder import LENGTH_BYTES, StreamDecoder

Frame = tuple[bytes | bytearray, int, int, int]
"""(buffer, header_start, header_end, end), positions in bytes."""


class FrameDecoder(StreamDecoder[Frame]):
    """Splits one direction of a connection into frames, independent of how the bytes arrive.

    `buffer_updated` and `feed` raise FrameTooLargeError and RemoteProtocolError. After an error the
    decoder must not be used again, because the frame boundaries are lost.
    """

    __slots__ = ()

    def _decode_chunk(self, chunk: bytes) -> list[Frame]:
        frames: list[Frame] = split_frames(chunk, self.max_frame_bytes)
        self._keep_incomplete_frame(chunk, frames[-1][3] if frames else 0)
        return frames

    def _decode_large_frame(self, frame: bytearray) -> list[Frame]:
        found: Frame | None = frame_at(frame, 0, self.max_frame_bytes)
        assert found is not None, len(frame)
        return [found]


def encode_frame(
    header: bytes, attachments: tuple[bytes | memoryview, ...] = ()
) -> list[bytes | memoryview]:
    """Return the pieces of one frame, which are written one after another."""
    size = len(header)
    total = LENGTH_BYTES + size + sum(map(len, attachments))
    return [PREFIX.pack(total, size) + header, *attachments]
