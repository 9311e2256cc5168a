"""Finds the frames of duolog's own (native) protocol in received bytes.

The module `duolog_protocol.frames` describes their layout. The build compiles this module with
mypyc.
"""

from collections.abc import Callable
from struct import Struct
from typing import Any, Final

from ..errors import FrameTooLargeError, RemoteProtocolError

PREFIX: Final = Struct(">II")
PREFIX_BYTES: Final = 8
MAX_HEADER_BYTES: Final = 64 * 1024

_LENGTH_BYTES: Final = 4
_unpack_prefix: Final[Callable[[Any, int], tuple[int, int]]] = PREFIX.unpack_from


def frame_at(buffer: Any, position: int, max_frame_bytes: Any) -> Any:
    """Return the `Frame` at `position`, or None if it is not complete yet.

    The limit may be any number, such as 1e6. Raises FrameTooLargeError and RemoteProtocolError.
    """
    left = len(buffer) - position
    if left < PREFIX_BYTES:
        if left >= _LENGTH_BYTES:
            length = int.from_bytes(buffer[position : position + _LENGTH_BYTES], "big")
            if length > max_frame_bytes:
                raise FrameTooLargeError(length, max_frame_bytes)
        return None
    length, header_bytes = _unpack_prefix(buffer, position)
    if length > max_frame_bytes:
        raise FrameTooLargeError(length, max_frame_bytes)
    if _LENGTH_BYTES + length > left:
        return None
    header_start, end = position + PREFIX_BYTES, position + _LENGTH_BYTES + length
    if header_start + header_bytes > end or not 0 < header_bytes <= MAX_HEADER_BYTES:
        raise RemoteProtocolError(
            f"frame of {length} bytes claims a header of {header_bytes} bytes: it must be at least "
            f"1, at most {MAX_HEADER_BYTES} and fit in the frame"
        )
    return buffer, header_start, header_start + header_bytes, end


def split_frames(chunk: bytes, max_frame_bytes: Any) -> list[Any]:
    """Return the complete frames at the start of `chunk`. Raises as `frame_at` does."""
    frames: list[Any] = []
    position = 0
    while position < len(chunk) and (frame := frame_at(chunk, position, max_frame_bytes)):
        frames.append(frame)
        position = frame[3]
    return frames
