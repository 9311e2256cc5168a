"""A blocking client of the native protocol, and pre-built batches for it."""

import socket
import time
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Any, Final, Self

from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.broker import sasl_messages as sasl
from duolog_protocol.codec import Piece
from duolog_protocol.connection import ClientConnection, Push

from .processes import NoFigureError

TIMEOUT_S: Final = 30
_PROBES: Final = (0x01010101, 0x02020202)


def find_correlation_id(encode: Callable[[int], bytes]) -> tuple[bytes, int]:
    """Return a request and the position of its correlation id, found with two different ids."""
    one, two = (encode(probe) for probe in _PROBES)
    at = next(place for place, (a, b) in enumerate(zip(one, two, strict=True)) if a != b)
    assert one[at : at + 4] == _PROBES[0].to_bytes(4), one[:100]
    assert one[:at] + _PROBES[1].to_bytes(4) + one[at + 4 :] == two, one[:100]
    return one, at


class WrongReplyError(NoFigureError):
    """A reply was wrong, so there is no result."""


class NativeClient:
    """A connection after the exchange of ApiVersions."""

    def __init__(self, port: int, login: Mapping[str, Any] | None = None) -> None:
        """`login` has the arguments of duolog's clients for SASL_SSL; the mechanism is PLAIN."""
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if login:
            self.socket = login["ssl_context"].wrap_socket(self.socket, server_hostname="localhost")
        self._connection = ClientConnection(kb.MAX_FRAME_BYTES)
        self.service: str = self.call(API_VERSIONS, ApiVersionsRequest("bench", "1")).service
        if login:
            token = "\0{sasl_plain_username}\0{sasl_plain_password}".format_map(login).encode()
            self.call(sasl.SASL_HANDSHAKE, sasl.SaslHandshakeRequest("PLAIN"))
            self.call(sasl.SASL_AUTHENTICATE, sasl.SaslAuthenticateRequest(token))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.socket.close()

    def call(self, api: AnyApi, message: Any) -> Any:
        """Send a request and return its response."""
        pieces: list[Piece] = self._connection.request(api, message, True, 0)
        self.socket.sendall(b"".join(pieces))
        while True:
            received = self.socket.recv_into(self._connection.get_buffer())
            if received == 0:
                raise WrongReplyError(
                    f"the connection was closed before the response to {api.name}"
                )
            for event in self._connection.buffer_updated(received):
                if isinstance(event, Push) or event.message is None:
                    raise WrongReplyError(f"{api.name}: {event.header.values}")
                return event.message


class Batch:
    """A pre-built batch of equally sized records."""

    def __init__(self, records_count: int, size_bytes: int) -> None:
        builder = BatchBuilder()
        now_ms = int(time.time() * 1000)
        for number in range(records_count):
            builder.append(now_ms, None, b"%010d" % number + b"x" * (size_bytes - 10))
        self.bytes = bytes(builder.build())
        self.records_count = records_count
