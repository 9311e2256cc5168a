"""A small HTTP server for operators: each connection carries one request and one response.

This module owns the listener and all limits: the size of headers and body, the duration and the
number of connections. h11 parses and writes HTTP; it is imported at the first request, so that it
doesn't delay the start. The daemon provides a handler for each path. The server
ignores the headers that a proxy adds, such as X-Forwarded-For (CVE-2024-51504). It supports neither
persistent connections nor streaming. On a loopback address it accepts only requests whose `Host` is
an IP address or localhost. This protects it from web pages that reach it by DNS rebinding, because
their requests contain the name of the page's server.

Handlers run in the event loop and must not block. A handler that needs the disk can send its
response later, with the callback `respond`, before the time limit of the connection.
"""

import asyncio
import functools
import ipaddress
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import parse_qsl, urlsplit

from duolog_protocol.addresses import split_address
from duolog_protocol.tuples import NamedTuple

from ..logs import Logger
from ..net.listening import listen, port_of
from ..net.progress import ProgressTimer, undelivered_bytes
from .config import is_loopback

if TYPE_CHECKING:
    import h11

MAX_HEAD_BYTES: Final = 8 * 1024
MAX_BODY_BYTES: Final = 64 * 1024
MAX_QUERY_FIELDS: Final = 32
MAX_CONNECTIONS: Final = 16
CONNECTION_SECONDS: Final = 5.0
"""Time for the client to send its request."""
RESPONSE_SECONDS: Final = 60.0
"""Maximum time without progress after a complete request. A scrape can have many megabytes."""
TEXT: Final = "text/plain; charset=utf-8"


class HttpRequest(NamedTuple):
    """A complete request."""

    method: str
    path: str
    """Path without the query."""
    query: Mapping[str, str]
    headers: Mapping[str, str]
    """Values by lower-case name; the last one if a header occurs several times."""
    body: bytes
    address: str = ""
    """IP address of the client."""


class HttpResponse(NamedTuple):
    """The response of a handler."""

    body: bytes = b""
    status: HTTPStatus = HTTPStatus.OK
    kind: str = TEXT
    headers: tuple[tuple[str, str], ...] = ()
    """Names and values of further headers."""


Respond = Callable[[HttpResponse], None]
"""Sends the response. Further calls, and calls after the end of the connection, do nothing."""
Handler = Callable[[HttpRequest, Respond], None]


class Route(NamedTuple):
    """The handler of a path and its methods. GET includes HEAD."""

    handler: Handler
    methods: tuple[str, ...] = ("GET",)


class HttpServer:
    """Serves routes by path. A path that ends in `/*` includes all paths below it."""

    def __init__(self, routes: Mapping[str, Route], log: Logger) -> None:
        self._routes = dict(routes)
        self._log = log
        self._server: asyncio.Server | None = None
        self._loopback_only = False
        self._connections: set[_HttpConnection] = set()
        self.is_starting = False
        """Whether the owner only holds the port so far. Every request then gets status 503."""

    async def start(self, host: str, port: int, field: str) -> int:
        """Listen on a port and return its number; 0 selects a free one.

        Raises ConfigError with the setting `field`.
        """
        loop = asyncio.get_running_loop()
        factory = functools.partial(_HttpConnection, self, loop)
        self._server = await listen(loop, factory, host, port, field)
        self._loopback_only = is_loopback(host)
        return port_of(self._server)

    async def close(self) -> None:
        """Stop listening and close all connections. Idempotent."""
        server, self._server = self._server, None
        if server is not None:
            server.close()
            for connection in list(self._connections):
                connection.abort()
            await server.wait_closed()

    def accept(self, connection: _HttpConnection) -> bool:
        """Add a new connection. Returns False if there are too many."""
        if len(self._connections) >= MAX_CONNECTIONS:
            return False
        self._connections.add(connection)
        return True

    def forget(self, connection: _HttpConnection) -> None:
        """Remove a connection that has ended."""
        self._connections.discard(connection)

    def answer(self, request: HttpRequest, respond: Respond) -> None:
        """Call the handler for a request, or respond with an error."""
        if self._loopback_only and not _is_for_this_machine(request.headers.get("host", "")):
            status = HTTPStatus.MISDIRECTED_REQUEST
            respond(text_response("use an IP address or localhost in the URL", status))
            return
        if self.is_starting:
            respond(text_response("the server is starting", HTTPStatus.SERVICE_UNAVAILABLE))
            return
        route = self._route(request.path)
        if route is None:
            known = ", ".join(self._routes)
            respond(text_response(f"not found; valid paths: {known}", HTTPStatus.NOT_FOUND))
            return
        method = "GET" if request.method == "HEAD" else request.method
        if method not in route.methods:
            respond(method_refused(route.methods))
            return
        try:
            route.handler(request, respond)
        except Exception as error:  # the error of one request must not stop the daemon
            self._log.error("http_request_failed", path=request.path, exc_info=error)
            respond(text_response("internal error, see the log", HTTPStatus.INTERNAL_SERVER_ERROR))

    def _route(self, path: str) -> Route | None:
        found = self._routes.get(path)
        while found is None and path:
            path = path.rpartition("/")[0]
            found = self._routes.get(f"{path}/*")
        return found


def text_response(text: str, status: HTTPStatus = HTTPStatus.OK) -> HttpResponse:
    """Return a response with one line of text."""
    return HttpResponse(text.encode() + b"\n", status)


def method_refused(methods: tuple[str, ...]) -> HttpResponse:
    """Return the response for a method that a path does not support."""
    allowed = ", ".join(("GET", "HEAD", *methods[1:]) if methods[0] == "GET" else methods)
    refusal = text_response(f"allowed methods: {allowed}", HTTPStatus.METHOD_NOT_ALLOWED)
    return refusal._replace(headers=(("Allow", allowed),))


def _is_for_this_machine(host: str) -> bool:
    """Return whether a `Host` header is empty, an IP address or localhost, with or without a port.

    Browsers always send the header.
    """
    name = split_address(host).host
    if name.lower() in ("", "localhost"):
        return True
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True


class _BadRequest(Exception):
    """The request is invalid or exceeds a limit."""

    def __init__(self, status: HTTPStatus, text: str) -> None:
        super().__init__(text)
        self.status = status


class _HttpConnection(asyncio.Protocol):
    """Reads one request and writes one response."""

    def __init__(self, server: HttpServer, loop: asyncio.AbstractEventLoop) -> None:
        self._server = server
        self._loop = loop
        self._exchange = _Exchange()
        self._transport: asyncio.Transport | None = None
        self._deadline: asyncio.TimerHandle | ProgressTimer | None = None
        self._asked = False
        self._answered = False
        self._sent_bytes = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._deadline = self._loop.call_later(CONNECTION_SECONDS, self.abort)
        if not self._server.accept(self):
            self._asked = True
            status = HTTPStatus.SERVICE_UNAVAILABLE
            self._finish(text_response("too many connections", status))

    def data_received(self, data: bytes) -> None:
        if self._asked:
            return
        try:
            request = self._exchange.feed(data)
        except _BadRequest as error:
            self._asked = True
            self._finish(text_response(str(error), error.status), linger=True)
            return
        if request is not None:
            self._asked = True
            assert self._deadline is not None
            self._deadline.cancel()
            self._deadline = ProgressTimer(
                self._loop, RESPONSE_SECONDS, self._delivered_bytes, self.abort
            )
            assert self._transport is not None
            peer = self._transport.get_extra_info("peername")
            self._server.answer(request._replace(address=peer[0] if peer else ""), self._finish)

    def eof_received(self) -> bool:
        """Stay open for a client that only closes its sending side after the request."""
        return self._asked and not self._answered

    def connection_lost(self, exc: Exception | None) -> None:
        self._answered = True
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None
        self._server.forget(self)

    def _delivered_bytes(self) -> int:
        assert self._transport is not None
        return self._sent_bytes - undelivered_bytes(self._transport)

    def abort(self) -> None:
        """Close at once, because the peer is too slow or the server stops."""
        assert self._transport is not None
        self._transport.abort()

    def _finish(self, response: HttpResponse, linger: bool = False) -> None:
        """Send the response and close the connection.

        With `linger`, wait until the peer closes it. Otherwise data that the peer is still sending
        would reset the connection, and the response could be lost.
        """
        if self._answered:
            return
        self._answered = True
        assert self._transport is not None
        data = self._exchange.encode(response)
        self._sent_bytes = len(data)
        self._transport.write(data)
        if linger:
            self._transport.write_eof()
        else:
            self._transport.close()


class _Exchange:
    """Decodes one request and encodes its response. No I/O."""

    def __init__(self) -> None:
        import h11

        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self._received_bytes = 0
        self._head: h11.Request | None = None
        self._body = bytearray()

    def feed(self, data: bytes) -> HttpRequest | None:
        """Return the request, or None while it is incomplete. Raises _BadRequest."""
        import h11

        self._received_bytes += len(data)
        self._http.receive_data(data)
        try:
            while (event := self._http.next_event()) is not h11.NEED_DATA:
                if isinstance(event, h11.Request):
                    self._on_head(event)
                elif isinstance(event, h11.Data):
                    self._body += event.data
                    _check_body_size(len(self._body))
                else:
                    return self._request()
        except h11.RemoteProtocolError as error:
            status = HTTPStatus(error.error_status_hint)
            raise _BadRequest(status, f"invalid HTTP/1 request: {error}") from error
        return None

    def _on_head(self, head: h11.Request) -> None:
        self._head = head

        # h11 limits only a head that is still incomplete.
        if self._received_bytes - len(self._http.trailing_data[0]) > MAX_HEAD_BYTES:
            status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
            raise _BadRequest(status, f"the headers exceed {MAX_HEAD_BYTES} bytes")
        _check_body_size(int(dict(head.headers).get(b"content-length", 0)))

    def _request(self) -> HttpRequest:
        head = self._head
        assert head is not None
        headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
        path, _, query = head.target.decode().partition("?")
        try:
            # The host of an absolute target replaces the header (RFC 9112, 3.2.2).
            if not path.startswith("/") and (url := urlsplit(path)).netloc:
                path = url.path or "/"
                headers["host"] = url.netloc
            fields = parse_qsl(query, keep_blank_values=True, max_num_fields=MAX_QUERY_FIELDS)
        except ValueError as error:
            text = f"the URL is invalid, or its query has more than {MAX_QUERY_FIELDS} fields"
            raise _BadRequest(HTTPStatus.BAD_REQUEST, text) from error
        return HttpRequest(head.method.decode(), path, dict(fields), headers, bytes(self._body))

    def encode(self, response: HttpResponse) -> bytes:
        """Return the bytes of the response; for HEAD, without the body."""
        import h11

        headers = [
            ("Content-Type", response.kind),
            ("Content-Length", str(len(response.body))),
            *response.headers,
            ("Connection", "close"),
        ]
        status = response.status
        head = h11.Response(status_code=status.value, reason=status.phrase, headers=headers)
        is_head_only = self._head is not None and self._head.method == b"HEAD"
        return (self._http.send(head) or b"") + (b"" if is_head_only else response.body)


def _check_body_size(size_bytes: int) -> None:
    if size_bytes > MAX_BODY_BYTES:
        status = HTTPStatus.REQUEST_ENTITY_TOO_LARGE
        raise _BadRequest(status, f"the body exceeds {MAX_BODY_BYTES} bytes")
