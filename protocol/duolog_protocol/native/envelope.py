"""Decodes the envelope of a message in duolog's native protocol.

The envelope consists of the values before the message's own fields, such as the API key and the
correlation id. The module `duolog_protocol.apis` describes its layout.

The build compiles this module with mypyc.
"""

from typing import Any, Final, NamedTuple

from ..errors import DecodeError
from .decoding import (
    MAX_ARRAY_COUNT,
    MAX_ARRAY_COUNT_UNKNOWN_PEER,
    shown,
    unpack_envelope,
    unpack_header,
)

CORRELATION_ID_LAST: Final = (1 << 32) - 1
_new_tuple: Final[Any] = tuple.__new__


class RequestHeader(NamedTuple):
    """The envelope of a request."""

    api_key: int
    api_version: int
    correlation_id: int
    values: tuple[Any, ...]
    """All values of the header; the fields start at index 3. If msgpack refuses the fields, a
    DecodeError stands in their place, which `Schema.decode_request` raises."""


class ResponseHeader(NamedTuple):
    """The envelope of a response or an event."""

    correlation_id: int
    error_code: int
    """The error code of a response, the event key of an event."""
    context: int
    values: tuple[Any, ...]
    """All values of the header; the fields start at index 3."""


def read_request(frame: Any, *, known_peer: object = True) -> RequestHeader:
    """Decode the envelope of a request. Raises DecodeError."""
    buffer, start, end, _ = frame
    limit = MAX_ARRAY_COUNT if known_peer else MAX_ARRAY_COUNT_UNKNOWN_PEER
    try:
        values = unpack_header(buffer[start:end], limit)
    except DecodeError as error:
        # An error response needs only the envelope.
        envelope = unpack_envelope(buffer[start:end])
        if not envelope:
            raise
        rule = f"use no map or extension type, only UTF-8 strings, and arrays of at most {limit}"
        values = (*envelope, DecodeError(f"{error}; {rule} elements"))

    if len(values) < 3:
        raise DecodeError(f"request header has {len(values)} values, at least 3 are needed")
    key, version, correlation_id = values[0], values[1], values[2]
    if type(key) is not int or type(version) is not int:
        raise DecodeError(f"api key {shown(key)} and version {shown(version)} must be integers")
    if type(correlation_id) is not int or not 0 < correlation_id <= CORRELATION_ID_LAST:
        raise DecodeError(f"correlation id {shown(correlation_id)} must be in [1, 2^32)")
    found: RequestHeader = _new_tuple(RequestHeader, (key, version, correlation_id, values))
    return found


def read_response(frame: Any) -> ResponseHeader:
    """Decode the envelope of a response or an event. Raises DecodeError."""
    buffer, start, end, _ = frame
    values = unpack_header(buffer[start:end])
    if len(values) < 3:
        raise DecodeError(f"response header has {len(values)} values, at least 3 are needed")
    correlation_id, error_code, context = values[0], values[1], values[2]
    if type(correlation_id) is not int or type(error_code) is not int or type(context) is not int:
        envelope = ", ".join([shown(each) for each in values[:3]])
        raise DecodeError(f"response envelope ({envelope}) must consist of integers")
    found: ResponseHeader = _new_tuple(
        ResponseHeader, (correlation_id, error_code, context, values)
    )
    return found
