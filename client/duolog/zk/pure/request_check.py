"""Checks a request to zkserver before it is sent.

A server closes the connection when it receives a request that is too large or invalid. Other calls
on the connection would then fail, and the client could no longer be sure that it still holds its
locks. So the client refuses such a request itself, with an error that says what is wrong. The
module does no I/O.
"""

from collections.abc import Sequence
from typing import Any, Final

from duolog_protocol.apis import AnyApi
from duolog_protocol.errors import (
    BadArgumentsError,
    DecodeError,
    LocalProtocolError,
    RequestTooLargeError,
)
from duolog_protocol.native.decoding import Cursor, unpack_header
from duolog_protocol.native.framing import PREFIX_BYTES
from duolog_protocol.stream_decoder import LENGTH_BYTES
from duolog_protocol.types import OPEN_ACL_UNSAFE

from ...arguments import ArgumentTypeError

SHORT_BYTES: Final = 1000
"""Texts and data up to this length are below every limit of the protocol."""
INT32_LAST: Final = (1 << 31) - 1


def check_request(api: AnyApi, message: Sequence[Any], version: int, max_frame_bytes: int) -> None:
    """Raise an error if a server cannot accept this request.

    `max_frame_bytes` is the limit that the server reported. Raises RequestTooLargeError for the
    size, and BadArgumentsError for an invalid field.
    """
    if _is_short(message):
        return
    try:
        pieces = api.encode_request(1, message, version)
    except LocalProtocolError as error:
        raise RequestTooLargeError(f"{api.name}{_subject(message)}: {error}") from error
    size = sum(map(len, pieces)) - LENGTH_BYTES
    if size > max_frame_bytes:
        raise RequestTooLargeError(
            f"the {api.name} request{_subject(message)} has {size} bytes; the server accepts at "
            f"most {max_frame_bytes}"
        )
    frame = b"".join(pieces)
    header_end = PREFIX_BYTES + int.from_bytes(frame[LENGTH_BYTES:PREFIX_BYTES], "big")
    try:
        values = unpack_header(memoryview(frame)[PREFIX_BYTES:header_end])
        api.decode_request(values, version, Cursor(frame, header_end, len(frame)))
    except DecodeError as error:
        raise BadArgumentsError(f"{error}{_subject(message)}") from error


def check_data(value: object) -> None:
    """Raise TypeError unless `value` can be the data of a znode."""
    if value is not None and not isinstance(value, bytes | bytearray | memoryview):
        hint = ": call encode() on it" if isinstance(value, str) else ""
        raise ArgumentTypeError(
            f"the data of a znode must be bytes or None, got {type(value).__name__}{hint}"
        )


def _is_short(message: Sequence[Any]) -> bool:
    """Return whether a request is certainly valid, without encoding it.

    True for a short path with short data, default ACL and small numbers, which most requests have.
    """
    for position, value in enumerate(message):
        if isinstance(value, int):
            if not -1 <= value <= INT32_LAST:
                return False
        elif isinstance(value, str if position == 0 else bytes):
            if len(value) > SHORT_BYTES:
                return False
        elif value is not None and value is not OPEN_ACL_UNSAFE:
            return False
    return True


def _subject(message: Sequence[Any]) -> str:
    """Return the path of the request for an error message, shortened; empty if it has none."""
    path = getattr(message, "path", None)
    if not isinstance(path, str):
        return ""
    return f" for {path if len(path) <= 80 else f'{path[:77]}...'!r}"
