"""Requests in flight, and the order of their responses."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, Protocol

from duolog_protocol.broker.broker_messages import FETCH
from duolog_protocol.codec import Piece
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import LocalProtocolError, RemoteProtocolError
from duolog_runtime.connection import ServerLink

from ..counters import ApiCounters
from .client_codecs import Call, Encoder
from .requests import Address, Handler

if TYPE_CHECKING:
    from .client import Client

LARGE_RESPONSE_BYTES: Final = 64 * 1024
"""Minimum size of a response whose request ends only when the client has read it."""


class _Place:
    """A place in the order of responses."""

    __slots__ = ("pieces",)

    def __init__(self) -> None:
        self.pieces: list[Piece] | None = None
        """The response; None until it is known."""


class Replies:
    """Sends the responses of one connection in the order of the requests."""

    __slots__ = ("_link", "_open")

    def __init__(self, link: ServerLink) -> None:
        self._link = link
        self._open: list[_Place] = []
        """At most as many places as a connection may have requests in flight."""

    def expect(self) -> _Place:
        """Reserve the next place in the order."""
        place = _Place()
        self._open.append(place)
        return place

    def send(self, place: _Place, pieces: list[Piece]) -> None:
        """Send a response once those of all earlier places are sent.

        A request without a response has no `pieces`, so that later responses do not wait for it.
        """
        place.pieces = pieces
        waiting = self._open
        ready: list[Piece] = []
        while waiting and (first := waiting[0].pieces) is not None:
            ready.extend(first)
            waiting.pop(0)
        if ready and waiting:
            self._link.write(ready)
        elif len(ready) == 1:  # without an open place, no other response can join it
            self._link.send_now(ready[0])
        elif ready:
            self._link.write_now(ready)


class Request:
    """A request in flight. The handler uses it as its `RequestContext`."""

    __slots__ = (
        "_client",
        "_counters",
        "_open",
        "_place",
        "_received_ns",
        "attachments",
        "call",
        "encoder",
        "is_changed",
        "principal",
    )

    def __init__(self, client: Client, encoder: Encoder, call: Call, counters: ApiCounters) -> None:
        self._client = client
        self._place = None if client.replies is None else client.replies.expect()
        self._open = True
        self._received_ns = client.received_ns
        self._counters = counters
        self.attachments = client.attachments
        self.encoder = encoder
        self.call = call
        self.principal = "User:ANONYMOUS"
        """Identity of the client, such as User:alice, for logs."""
        self.is_changed = False
        """Whether the authorizer has kept a part of the request from its handler."""

    @property
    def link(self) -> ServerLink:
        """The connection, for an `Intercept`."""
        return self._client.link

    @property
    def peer(self) -> str:
        """Address of the client, for logs."""
        return self._client.link.peer

    @property
    def client_id(self) -> str:
        """Client id that the client has sent; empty if it has sent none."""
        return self.call.client_id

    @property
    def speaks_kafka(self) -> bool:
        """Whether the request is in Kafka's protocol."""
        return self._client.replies is not None

    @property
    def local_address(self) -> Address | None:
        """Address of this broker to which the client is connected; None if it is unknown."""
        transport = self._client.link.transport
        found = None if transport is None else transport.get_extra_info("sockname")
        return Address(found[0], found[1]) if isinstance(found, tuple) else None

    def answer(self, message: Any) -> None:
        """Send the response.

        Never raises, because the caller may be answering other requests in the same loop.
        """
        try:
            pieces = self.encoder.response(self.call, message)
        except LocalProtocolError as error:
            self._client.owner.failed(self.call.name, error)
            self.refuse(KafkaErrorCode.UNKNOWN_SERVER_ERROR, str(error))
            return
        if self._counters.reads_responses:
            self._counters.count_errors(message)
        self.send(pieces)

    def refuse(self, code: int, message: str) -> None:
        """Send an error response for the whole request, unless it is already answered."""
        if self._open:
            self._counters.errors[code] += 1
            self.send(self.encoder.error(self.call, code, message))

    def finish(self) -> None:
        """End a request without a response. Idempotent."""
        if self._open:
            self.send([])

    def pass_to_handler(self, call: Call) -> None:
        """Let the handler, which is no coroutine, serve a request that a lane has decoded."""
        self.call, owner = call, self._client.owner
        try:
            owner.handlers[call.key](self, call.message)
        except Exception as error:
            owner.fail(self, error)

    def send(self, pieces: list[Piece]) -> None:
        """Send an encoded response, and end the request."""
        client = self._client
        if client.replies is not None and self._place is not None:
            if self._open:
                client.replies.send(self._place, pieces)
        elif pieces and self.call.key == FETCH.key:
            client.link.write_now(pieces)  # a follower can work while the next one is answered
        elif pieces:
            client.link.write(pieces)
        if self._open:
            self._open = False
            self._counters.durations.add_since(self._received_ns)
            size_bytes = 0
            for piece in pieces:
                size_bytes += len(piece)
            if size_bytes < LARGE_RESPONSE_BYTES:
                client.finished(self)
            else:
                client.sent(self, size_bytes)

    def on_gone(self, forget: Callable[[], None]) -> None:
        """Call `forget` if the connection ends before the request is answered."""
        if self._open:
            self._client.waits(self, forget)

    def close(self, reason: str) -> None:
        """Close the connection."""
        self.finish()
        self._client.link.close(RemoteProtocolError(reason))


class Intercept(Protocol):
    """The one place where an embedding program can watch, change or refuse requests."""

    def __call__(self, handler: Handler, request: Request, message: Any) -> Awaitable[None] | None:
        """Act as the handler of a request, which `handler` would serve.

        `message` is the part of the request that the client is permitted to send. The steps of a
        login also come here. A broker with this hook opens no lanes.
        """
