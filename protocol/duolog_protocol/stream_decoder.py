"""The base class of all frame decoders: buffers the bytes that one connection receives.

This module owns the buffers for a stream of frames that begin with their length: a scratch buffer
that a read fills, the beginning of an incomplete frame, and a separate buffer for a large frame,
which the socket fills directly. Subclasses decode the frames.

Memory is bounded: the buffer of a large frame grows with the bytes that arrive, not with the length
that the frame declares. A subclass must refuse a frame over `max_frame_bytes` before it lets this
class buffer the first part of that frame.
"""

from typing import ClassVar, Final

from .errors import FrameTooLargeError, RemoteProtocolError

READ_BYTES: Final = 256 * 1024
"""Size of the scratch buffer for reads. All decoders of a thread may share one buffer."""
LENGTH_BYTES: Final = 4

_LARGE_FRAME_BYTES: Final = 64 * 1024
_USUAL_BYTES: Final = 2 * 1024 * 1024
_GROWTH_BYTES: Final = 1024 * 1024
_ZEROS: Final = memoryview(bytes(_GROWTH_BYTES))

PlainFrame = tuple[bytes | bytearray, int, int]
"""(buffer, start, end): the content of a frame. A large frame has a separate buffer."""


class StreamDecoder[T]:
    """Decodes the bytes that one end sends, independent of how they arrive.

    The interface fits `asyncio.BufferedProtocol`: `get_buffer` returns the buffer for the next
    bytes; `buffer_updated` is called with the number of received bytes and returns what they
    completed.
    """

    __slots__ = ("_filled", "_large", "_large_end", "_rest", "_view", "max_frame_bytes")

    _large_first_bytes: ClassVar = 1024 * 1024
    """Initial buffer size for a large frame, unless more of it has arrived or the frame is
    shorter."""

    def __init__(self, max_frame_bytes: int, scratch: memoryview | None = None) -> None:
        self.max_frame_bytes = max_frame_bytes
        """Maximum value of the length field. It may be raised once the peer is identified."""
        self._view = scratch if scratch is not None else memoryview(bytearray(READ_BYTES))
        """The scratch buffer. All connections of an event loop may share it, because each call
        copies the received bytes before it returns."""
        self._rest = b""
        """The beginning of an incomplete small frame."""
        self._large: bytearray | None = None
        """The separate buffer of the large frame that is being received."""
        self._large_end = 0
        self._filled = 0

    def get_buffer(self) -> memoryview | bytearray:
        """Return the buffer for the next bytes; never empty."""
        large = self._large
        if large is None:
            return self._view
        if self._filled == len(large):
            _grow(large, self._large_end)
        return memoryview(large)[self._filled :]

    def buffer_updated(self, count: int) -> list[T]:
        """Return what the `count` bytes completed that were written to the buffer."""
        large = self._large
        if large is not None:
            self._filled += count
            if self._filled < self._large_end:
                return []
            self._large = None
            return self._decode_large_frame(large)
        rest = self._rest
        chunk = rest + self._view[:count] if rest else bytes(self._view[:count])
        return self._decode_chunk(chunk)

    def feed(self, data: bytes) -> list[T]:
        """Decode bytes that are already in memory, as `get_buffer` and `buffer_updated` do."""
        found: list[T] = []
        position = 0
        while position < len(data):
            buffer = self.get_buffer()
            count = min(len(buffer), len(data) - position)
            buffer[:count] = data[position : position + count]
            del buffer  # a bytearray with an exported view cannot grow
            found += self.buffer_updated(count)
            position += count
        return found

    @property
    def pending_bytes(self) -> int:
        """Number of received bytes that belong to an incomplete frame."""
        return self._filled if self._large is not None else len(self._rest)

    @property
    def large_frame_bytes(self) -> int:
        """Full size of the large frame that is being received; 0 without one."""
        return 0 if self._large is None else self._large_end

    @property
    def buffer_bytes(self) -> int:
        """Size that the separate buffer of a large frame has in the next read; 0 without one."""
        large = self._large
        if large is None:
            return 0
        if self._filled < len(large):
            return len(large)
        return min(2 * len(large), self._large_end)

    def shrink(self) -> None:
        """Free the part of the separate buffer that is not filled yet."""
        if self._large is not None:
            self._large = self._large[: self._filled]

    def discard(self) -> None:
        """Free the buffer of an incomplete frame, because the connection ends."""
        self._large = None

    def _decode_chunk(self, chunk: bytes) -> list[T]:
        """Decode the complete frames of `chunk`, which begins at a frame boundary.

        The subclass must store the remaining bytes with `_keep_incomplete_frame`, or clear `_rest`.
        """
        raise AssertionError("subclasses must define _decode_chunk")

    def _decode_large_frame(self, frame: bytearray) -> list[T]:
        """Decode one frame that was received into a separate buffer."""
        return self._decode_chunk(bytes(frame))

    def _keep_incomplete_frame(self, chunk: bytes, position: int) -> None:
        """Keep the beginning of the incomplete frame at `position`; its length is in the limit."""
        have = len(chunk) - position
        if have >= LENGTH_BYTES:
            length = int.from_bytes(chunk[position : position + LENGTH_BYTES], "big")
            if length > _LARGE_FRAME_BYTES:
                total = LENGTH_BYTES + length
                # A peer that has sent a large frame gets room for the next one without any copy.
                room = max(
                    2 * have, self._large_first_bytes, min(2 * self._large_end, _USUAL_BYTES)
                )
                large = bytearray(min(total, room))
                large[:have] = memoryview(chunk)[position:]
                self._large, self._large_end, self._filled = large, total, have
                self._rest = b""
                return
        self._rest = chunk[position:]


class LengthDecoder(StreamDecoder[PlainFrame]):
    """Splits a stream of Kafka's or ZooKeeper's protocol into frames, without copying them."""

    __slots__ = ()

    def _decode_chunk(self, chunk: bytes) -> list[PlainFrame]:
        frames: list[PlainFrame] = []
        position = 0
        size = len(chunk)
        while size - position >= LENGTH_BYTES:
            start = position + LENGTH_BYTES
            length = int.from_bytes(chunk[position:start], "big", signed=True)
            if length > self.max_frame_bytes:
                raise FrameTooLargeError(length, self.max_frame_bytes)
            if length < 0:
                raise RemoteProtocolError(f"a frame has the length {length}")
            end = start + length
            if end > size:
                break
            frames.append((chunk, start, end))
            position = end
        self._keep_incomplete_frame(chunk, position)
        return frames

    def _decode_large_frame(self, frame: bytearray) -> list[PlainFrame]:
        return [(frame, LENGTH_BYTES, len(frame))]


def _grow(buffer: bytearray, end: int) -> None:
    """Double the buffer of a frame with `end` bytes, at most to that size.

    A peer thus gets memory for bytes that it sent, not for a length that it declared. The buffer
    grows in small steps because the zeros that extend it take memory, too.
    """
    left = min(len(buffer), end - len(buffer))
    while left:
        step = min(left, _GROWTH_BYTES)
        buffer.extend(_ZEROS[:step])
        left -= step
