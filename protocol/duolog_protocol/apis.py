"""The APIs of duolog's native protocol, and the envelope of each request, response and event.

Each message is a msgpack array. The envelope consists of the values that precede the message's own
fields (`*fields`). The table shows the array for each kind of message. An event is a message that
the server sends without a request.

    request   [api_key, api_version, correlation_id, *fields]
    response  [correlation_id, error_code, context, *fields]      error_code 0
              [correlation_id, error_code, context, message]      any other error_code
    event     [0, event_key, context, *fields]                    unsolicited

The client chooses `correlation_id`, a u32 above 0, and the response repeats it. `context` is one
value that the server puts into every response and event. zkserver sends the last zxid that it has
processed. kbroker sends the time in ms for which it has throttled the client.
"""

from typing import Any, Final

from .codec import INT16, INT32, Piece, array, array_header, string, structure
from .frames import Frame
from .native.decoding import Cursor, cursor_of
from .native.encoding import assemble, pack
from .native.envelope import (
    RequestHeader,
    ResponseHeader,
)
from .native.schema import Schema, encode_frame
from .tuples import NamedTuple

EVENT_CORRELATION_ID: Final = 0
MAX_MESSAGE_CHARS: Final = 500


class Api[Q: NamedTuple, R: NamedTuple]:
    """One API: its key, its versions, and the schemas of its request and response."""

    __slots__ = (
        "_prefixes",
        "_response_prefixes",
        "key",
        "max_version",
        "min_version",
        "name",
        "request",
        "response",
    )

    def __init__(
        self,
        key: int,
        name: str,
        request: Schema[Q],
        response: Schema[R],
        *,
        min_version: int = 0,
        max_version: int = 0,
    ) -> None:
        self.key = key
        self.name = name
        self.request = request
        self.response = response
        self.min_version = min_version
        self.max_version = max_version
        self._prefixes: dict[int, bytes] = {}
        self._response_prefixes: dict[int, bytes] = {}

    def __repr__(self) -> str:
        return f"<Api {self.name} {self.key}>"

    def encode_request(self, correlation_id: int, message: Q, version: int) -> list[Piece]:
        """Return the pieces of a request frame."""
        prefix = self._prefixes.get(version)
        if prefix is None:
            prefix = array_header(3 + self.request.count(version)) + pack(self.key) + pack(version)
            self._prefixes[version] = prefix
        return encode_frame(prefix, correlation_id, [], self.request, message, version)

    def decode_request(self, values: tuple[Any, ...], version: int, cursor: Cursor) -> Q:
        """Decode the request from all values of its header, including the envelope."""
        return self.request.decode_request(values, version, cursor)

    def encode_response(
        self, correlation_id: int, context: int, message: R, version: int
    ) -> list[Piece]:
        """Return the pieces of a response frame that reports success."""
        before = self._response_prefixes.get(version)
        if before is None:
            before = array_header(3 + self.response.count(version))
            self._response_prefixes[version] = before
        return encode_frame(before, correlation_id, [0, context], self.response, message, version)

    def decode_response(self, values: tuple[Any, ...], version: int, cursor: Cursor) -> R:
        """Decode the response from all values of its header, including the envelope."""
        return self.response.decode(values[3:], version, cursor)


AnyApi = Api[Any, Any]


def error_message(header: ResponseHeader) -> str:
    """Return the text of an error response."""
    text = header.values[3] if len(header.values) > 3 else ""
    return text if type(text) is str else ""


def encode_error(
    correlation_id: int, error_code: int, context: int, message: str = ""
) -> list[Piece]:
    """Return the pieces of an error response. A message over 500 characters is truncated."""
    assert error_code != 0
    values = [error_code, context, message[:MAX_MESSAGE_CHARS]]
    return assemble(array_header(4), correlation_id, values, [])


def encode_event(
    event_key: int, context: int, schema: Schema[Any], message: Any, version: int = 0
) -> list[Piece]:
    """Return the pieces of an unsolicited frame. `version` is that of the message."""
    before = array_header(3 + schema.count(version))
    envelope: list[object] = [event_key, context]
    return encode_frame(before, EVENT_CORRELATION_ID, envelope, schema, message, version)


class ApiVersionsRequest(NamedTuple):
    """The name and version of the client; the first request on every connection."""

    client_software_name: str
    client_software_version: str


class ApiVersionRange(NamedTuple):
    """The versions of one API that the server supports, both ends inclusive."""

    api_key: int
    min_version: int
    max_version: int


class Feature(NamedTuple):
    """The level of a feature that the whole ensemble or cluster supports."""

    name: str
    level: int


class ApiVersionsResponse(NamedTuple):
    """The name and version of the server, and what it supports."""

    service: str
    """`zkserver` or `kbroker`."""
    server_version: str
    apis: tuple[ApiVersionRange, ...]
    features: tuple[Feature, ...]
    max_frame_bytes: int
    """Maximum frame size that the server accepts, as the value of the length field."""


API_VERSIONS: Final = Api(
    18,
    "ApiVersions",
    Schema(ApiVersionsRequest, string(128), string(128)),
    Schema(
        ApiVersionsResponse,
        string(128),
        string(128),
        array(structure(ApiVersionRange, INT16, INT16, INT16)),
        array(structure(Feature, string(128), INT32)),
        INT32,
    ),
)


def api_ranges(apis: dict[int, AnyApi]) -> tuple[ApiVersionRange, ...]:
    """Return the API table of a service in the form that ApiVersions reports."""
    return tuple(
        ApiVersionRange(api.key, api.min_version, api.max_version) for api in apis.values()
    )


def read_message[Q: NamedTuple, R: NamedTuple](
    api: Api[Q, R], header: RequestHeader, frame: Frame
) -> Q:
    """Decode the message of a request frame whose envelope is in `header`. Raises DecodeError."""
    return api.decode_request(header.values, header.api_version, cursor_of(frame))
