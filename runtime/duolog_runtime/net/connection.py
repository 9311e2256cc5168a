"""The class `Link`: one TCP connection, which does the I/O for protocol code that has none.

A link owns the asyncio transport. It batches writes: all data written in one iteration of the event
loop is sent with one call. It has two kinds of back-pressure: the link's owner can call
`pause_reading`, and the amount of data that a slow peer leaves unread is limited. It does not
interpret frames.

A link has one owner, which it informs through synchronous callbacks. Three properties of the event
loop uvloop matter here: the low-water mark of its write buffer is 16 bytes unless it is set,
`get_buffer` must never return an empty buffer, and written buffers are kept and not copied.
"""

import asyncio
import contextlib
import os
import socket
import ssl
import weakref
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, cast

from duolog_protocol.apis import Api, error_message
from duolog_protocol.codec import Piece
from duolog_protocol.connection import (
    ClientConnection,
    Decoder,
    Push,
    Response,
    ServerConnection,
    ServerState,
    new_frame_decoder,
)
from duolog_protocol.errors import ConnectionLostError, Error, RemoteProtocolError
from duolog_protocol.native.envelope import ResponseHeader
from duolog_protocol.stream_decoder import READ_BYTES

from ..system import UNSENT_LIMIT, USER_TIMEOUT
from .exits import EXITS, guarded_get_buffer, raise_soon
from .name_lookup import connect_to
from .progress import ProgressTimer, undelivered_bytes

WRITE_HIGH_BYTES: Final = 1024 * 1024
WRITE_LOW_BYTES: Final = 256 * 1024
CLOSE_SECONDS: Final = 30.0
"""Time without progress after which a closed link stops sending its remaining data."""
_JOIN_BYTES: Final = 64 * 1024


def new_scratch() -> memoryview:
    """Return a read buffer that all links of one event loop can share."""
    return memoryview(bytearray(READ_BYTES))


class TlsRejectedError(RemoteProtocolError):
    """A server rejected its peer's TLS handshake, certificate or encrypted data."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"TLS: {reason}")


class Link(asyncio.BufferedProtocol):
    """The common part of both ends of a TCP connection: writing, back-pressure, closing."""

    __slots__ = (
        "_closing",
        "_drained",
        "_flush_scheduled",
        "_holding",
        "_loop",
        "_on_drained",
        "_out",
        "_writing_paused",
        "close_reason",
        "closed",
        "max_unsent_bytes",
        "peer",
        "sent_bytes",
        "transport",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, max_unsent_bytes: int) -> None:
        self._loop = loop
        self.transport: asyncio.Transport | None = None
        self.peer = ""
        """Address of the peer, for log messages."""
        self.closed = False
        self.close_reason: BaseException | None = None
        self.max_unsent_bytes = max_unsent_bytes
        """Maximum number of unsent bytes before a write; if there are more, the connection is
        aborted. 0 means unlimited. One long message may exceed it; its owner then waits before the
        next one (`when_drained`)."""
        self.sent_bytes = 0
        """Number of bytes passed to the transport so far."""
        self._out: list[Piece] = []
        self._flush_scheduled = False
        self._holding = False
        """The data in `_out` may wait for further data."""
        self._writing_paused = False
        self._drained: asyncio.Future[None] | None = None
        self._on_drained: Callable[[], None] | None = None
        self._closing: ProgressTimer | None = None
        """Aborts the connection if the peer has not read the remaining data in time after
        `close`."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        self.transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass of it
        transport = self.transport
        transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES, low=WRITE_LOW_BYTES)
        name = transport.get_extra_info("peername")
        self.peer = f"{name[0]}:{name[1]}" if name else ""

    def write(self, pieces: list[Piece]) -> None:
        """Send data at the end of this iteration of the event loop, together with other writes.

        Does nothing if the link is closed.
        """
        if self.closed:
            return
        self._out += pieces
        self._holding = False
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self.flush)

    def write_now(self, pieces: list[Piece]) -> None:
        """Send data immediately, if no other write is scheduled."""
        if self._flush_scheduled or self.closed:
            self.write(pieces)
        else:
            self._out += pieces
            self.flush()

    def send_now(self, data: Piece) -> None:
        """Do what `write_now` does for one piece, faster while the peer keeps up."""
        transport = self.transport
        is_busy = self._out or self._flush_scheduled or self._writing_paused or self._on_drained
        if is_busy or self.closed or transport is None:
            self.write_now([data])
        else:
            transport.write(data)
            self.sent_bytes += len(data)

    def hold(self, pieces: list[Piece]) -> None:
        """Write data that is sent with the next `write` or `flush`.

        For the first part of a response whose other part follows soon: a call to send data costs as
        much as many small responses.
        """
        if not self.closed:
            self._holding = self._holding or not self._out
            self._out += pieces

    def flush(self) -> None:
        """Pass all written data to the transport."""
        self._flush_scheduled = self._holding = False
        out = self._out
        if not out or self.closed:
            out.clear()
            return
        transport = self.transport
        assert transport is not None
        limit = self.max_unsent_bytes
        if limit and transport.get_write_buffer_size() > limit:
            self.abort(RemoteProtocolError(f"the peer is too slow: over {limit} bytes are unread"))
            return
        self._out = []
        if self._writing_paused and self.keep_unsent(out):
            return
        if len(out) == 1:
            size = len(out[0])
            transport.write(out[0])
        elif (size := sum(map(len, out))) <= _JOIN_BYTES:
            transport.write(b"".join(out))
        elif transport.is_closing():
            # asyncio's `writelines` would register the socket, which is about to be closed.
            # On Windows, the next `select` would then fail and end the loop.
            return
        else:
            # asyncio of Python 3.14 never removes an empty last piece, and spins.
            while not len(out[-1]):
                out.pop()
            transport.writelines(out)
        self.sent_bytes += size
        if self._on_drained is not None and not self._writing_paused:
            # the callback was registered while this data was waiting
            self._loop.call_soon(self._maybe_drained)

    def keep_unsent(self, pieces: list[Piece]) -> bool:
        """Return whether a subclass keeps these pieces, and writes them when writing resumes."""
        return False

    @property
    def writing_paused(self) -> bool:
        """True if the transport holds more data than its high-water mark."""
        return self._writing_paused

    def delivered_bytes(self) -> int:
        """Return how many bytes have reached the peer's system; 0 if the link is closed.

        This costs a system call. See the module `progress`.
        """
        if self.transport is None or self.closed or self.transport.is_closing():
            return 0
        return self.sent_bytes - undelivered_bytes(self.transport)

    def drop_unreceived(self, after_ms: int) -> None:
        """Abort the connection if the peer's system does not acknowledge data within `after_ms`.

        Uses TCP_USER_TIMEOUT and does nothing on systems without it. Without this limit a
        connection can stay useless for a long time after a network partition has ended, because TCP
        repeats lost segments at growing intervals.
        """
        self._set_option(USER_TIMEOUT, after_ms)

    def limit_socket_queue(self, size_bytes: int) -> None:
        """Limit the data that waits in the socket, if the system can; 0 means unlimited."""
        self._set_option(UNSENT_LIMIT, size_bytes)

    def _set_option(self, option: int | None, value: int) -> None:
        if option is None or self.transport is None or self.transport.is_closing():
            return
        if (found := self.transport.get_extra_info("socket")) is not None:
            with contextlib.suppress(OSError):  # the connection may have ended
                found.setsockopt(socket.IPPROTO_TCP, option, value)

    async def drain(self) -> None:
        """Wait until the transport accepts more data.

        Cancellation is safe. Raises ConnectionLostError.
        """
        if self.closed:
            raise ConnectionLostError("the connection is closed")
        if not self._writing_paused:
            return
        if self._drained is None:
            self._drained = self._loop.create_future()
        await asyncio.shield(self._drained)

    def when_drained(self, callback: Callable[[], None]) -> None:
        """Call `callback` once the transport holds less data than its low-water mark.

        Not called in this iteration of the event loop, and never if the connection ends before. A
        new callback replaces the previous one.
        """
        self._on_drained = callback
        self._loop.call_soon(self._maybe_drained)

    def _maybe_drained(self) -> None:
        if not self._writing_paused and not self._out and not self.closed:
            callback, self._on_drained = self._on_drained, None
            if callback is not None:
                callback()

    def pause_writing(self) -> None:
        """Called by the transport."""
        self._writing_paused = True

    def resume_writing(self) -> None:
        """Called by the transport."""
        self._writing_paused = False
        if self._drained is not None:
            self._drained.set_result(None)
            self._drained = None
        self._maybe_drained()

    def close(self, reason: BaseException | None = None) -> None:
        """Send all written data, as long as the peer takes it, then close the connection.

        Idempotent.
        """
        if self.closed:
            return
        self.flush()
        if self.closed:
            return
        self.closed = True
        self._keep_reason(reason)
        transport = self.transport
        if transport is not None:
            if not transport.is_closing():  # asyncio's TLS transport breaks at a second close
                transport.close()
            if transport.get_write_buffer_size():
                self._closing = ProgressTimer(
                    self._loop, CLOSE_SECONDS, lambda: -undelivered_bytes(transport), self._give_up
                )

    def _give_up(self) -> None:
        text = f"the peer did not read the remaining data within {CLOSE_SECONDS} s after the close"
        self.abort(RemoteProtocolError(text))

    def abort(self, reason: BaseException | None = None) -> None:
        """Close the connection at once. Data that was not sent is lost. Idempotent."""
        self._out.clear()
        self.closed = True
        self._keep_reason(reason)
        if self.transport is not None:
            self.transport.abort()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called by the transport, once."""
        if isinstance(exc, EXITS):
            raise_soon(self._loop, exc)
            exc = ConnectionLostError("a signal handler has interrupted the connection's work")
        self.closed = True
        self._out.clear()
        self._on_drained = None
        if self._closing is not None:
            self._closing.cancel()
            self._closing = None
        self._keep_reason(exc)
        if self._drained is not None:
            self._drained.set_exception(ConnectionLostError("the connection ended"))
            self._drained.exception()
            self._drained = None
        self.on_closed(self.close_reason)

    def _keep_reason(self, reason: BaseException | None) -> None:
        """Keep the first reason.

        Its traceback is removed because its frames refer to this link and its buffers, which would
        then form a reference cycle (see `duolog_runtime.daemon.heap`).
        """
        if reason is not None and self.close_reason is None:
            reason.__cause__ = reason.__context__ = None
            self.close_reason = reason.with_traceback(None)

    def on_closed(self, reason: BaseException | None) -> None:
        """Called when the connection has ended. `reason` is None if it was closed normally."""
        raise AssertionError("a subclass must define this")


class ServerLink(Link):
    """The server end of a connection. Use it with callbacks or as a base class."""

    __slots__ = (
        "_on_closed",
        "_on_connected",
        "_on_foreign_protocol",
        "_on_received",
        "context",
        "endpoint",
        "received_bytes",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        on_connected: Callable[[ServerLink], None],
        on_received: Callable[[ServerLink, list[Any]], None],
        on_foreign_protocol: Callable[[ServerLink], None],
        on_closed: Callable[[ServerLink, BaseException | None], None],
        max_unsent_bytes: int,
        scratch: memoryview | None = None,
        new_length_prefixed_decoder: Callable[[memoryview], Decoder] | None = None,
        new_native_decoder: Callable[[memoryview], Decoder] = new_frame_decoder,
    ) -> None:
        """Create the server end of a connection that has not been accepted yet.

        `on_connected` is called first. `on_received` gets what the client's decoder returns for
        one read of the socket: complete frames or requests. `on_foreign_protocol` is called for
        every read from a client of another protocol. `on_closed` is called last, once. The
        arguments `scratch` and `new_*_decoder` are those of `ServerConnection`.
        """
        super().__init__(loop, max_unsent_bytes)
        self.endpoint = ServerConnection(scratch, new_length_prefixed_decoder, new_native_decoder)
        self.context: Any = None
        """Data of the owner about this connection."""
        self.received_bytes = 0
        """Number of bytes received so far."""
        self._on_connected = on_connected
        self._on_received = on_received
        self._on_foreign_protocol = on_foreign_protocol
        self._on_closed = on_closed

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        super().connection_made(transport)
        self._on_connected(self)

    def get_buffer(self, sizehint: int) -> memoryview | bytearray:
        """Called by the event loop."""
        return self.endpoint.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the event loop."""
        if self.closed:
            return
        self.received_bytes += nbytes
        try:
            frames = self.endpoint.buffer_updated(nbytes)
        except RemoteProtocolError as error:
            self.on_invalid_input(error)
            return
        if frames:
            # Send responses that the callback writes at once, without waiting for the end of the
            # iteration.
            scheduled, self._flush_scheduled = self._flush_scheduled, True
            try:
                self._on_received(self, frames)
                if self._out and not self._holding:
                    self.flush()
            finally:
                self._flush_scheduled = scheduled
        elif self.endpoint.state is ServerState.FOREIGN:
            self._on_foreign_protocol(self)
        else:
            self.on_incomplete()

    def on_incomplete(self) -> None:
        """Called after a read that has completed no frame. A subclass may count its memory."""

    def on_invalid_input(self, error: RemoteProtocolError) -> None:
        """Close the connection after invalid input. A subclass may send an error response first."""
        self.abort(error)

    def pause_reading(self) -> None:
        """Stop reading, so that TCP flow control stops the peer. Idempotent."""
        if self.transport is not None and not self.closed and self.transport.is_reading():
            self.transport.pause_reading()

    @property
    def is_reading(self) -> bool:
        """True if data of the peer is read."""
        return self.transport is not None and not self.closed and self.transport.is_reading()

    def resume_reading(self) -> None:
        """Continue to read. Idempotent."""
        if self.transport is not None and not self.closed and not self.transport.is_reading():
            self.transport.resume_reading()

    def on_closed(self, reason: BaseException | None) -> None:
        """Pass the end of the connection to the owner."""
        self._on_closed(self, reason)


class Reply[Message](Protocol):
    """A `Response` that reports success, with the type of its API's message."""

    @property
    def header(self) -> ResponseHeader: ...
    @property
    def message(self) -> Message: ...


class ClientLink(Link):
    """The client end of a connection: sends requests and matches the responses to them."""

    __slots__ = (
        "__weakref__",
        "_closed_callback",
        "_on_push",
        "endpoint",
        "get_buffer",
        "on_throttled",
        "renewal",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        max_frame_bytes: int,
        on_push: Callable[[Push], None],
        on_closed: Callable[[BaseException | None], None],
        scratch: memoryview | None = None,
    ) -> None:
        super().__init__(loop, 0)
        self.endpoint = ClientConnection(max_frame_bytes, scratch)
        self.get_buffer = guarded_get_buffer(loop, weakref.proxy(self))  # type: ignore[method-assign, assignment]
        self._on_push = on_push
        self._closed_callback = on_closed
        self.on_throttled: Callable[[int], None] | None = None
        """Called with the throttle time of a broker's response in ms, unless it is 0."""
        self.renewal: asyncio.Task[None] | None = None
        """Task that repeats the login; it is cancelled when the connection ends."""

    def send[Q: NamedTuple, R: NamedTuple](
        self,
        api: Api[Q, R],
        message: Q,
        on_response: Callable[[Response | None], None] | None,
        version: int | None = None,
        *,
        at_once: bool = False,
    ) -> None:
        """Send a request.

        `on_response` is called once with the response, or with None if the connection ends first;
        pass None for a request without a response. `at_once` sends it without waiting for the end
        of this iteration of the event loop. Raises LocalProtocolError, ConnectionLostError.
        """
        if self.closed:
            raise ConnectionLostError(f"the connection to {self.peer} is closed")
        pieces = self.endpoint.request(api, message, on_response, version)
        if not at_once or not pieces:
            self.write(pieces)
        elif len(pieces) <= 2 and len(pieces[-1]) < _JOIN_BYTES:
            self.send_now(b"".join(pieces))
        else:
            self.write_now(pieces)

    async def call[Q: NamedTuple, R: NamedTuple](
        self,
        api: Api[Q, R],
        message: Q,
        make_error: Callable[[int, str], Error],
        version: int | None = None,
    ) -> Reply[R]:
        """Send a request and wait for its response, without a time limit.

        Cancellation does not withdraw the request. For an error response raises the exception that
        `make_error` returns. Raises ConnectionLostError.
        """
        future: asyncio.Future[Response] | None = self._loop.create_future()

        def on_response(response: Response | None) -> None:
            if future is None or future.done():
                return
            if response is None:
                future.set_exception(
                    ConnectionLostError(f"the connection to {self.peer} ended before the response")
                )
            elif response.header.error_code != 0:
                header = response.header
                future.set_exception(make_error(header.error_code, error_message(header)))
            else:
                future.set_result(response)

        self.send(api, message, on_response, version, at_once=not self.endpoint.outstanding_count)
        try:
            assert future is not None
            return await future
        finally:
            future = None  # its result refers to `on_response`, and its error to this frame

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the event loop."""
        if self.closed:
            return
        try:
            events = self.endpoint.buffer_updated(nbytes)
        except RemoteProtocolError as error:
            self.abort(error)
            return
        for event in events:
            if type(event) is Response:
                if self.on_throttled is not None and event.header.context:
                    self.on_throttled(event.header.context)
                event.tag(event)
            else:
                assert isinstance(event, Push)
                self._on_push(event)

    def on_closed(self, reason: BaseException | None) -> None:
        """Inform the senders of all outstanding requests, then the owner."""
        if self.renewal is not None:
            self.renewal.cancel()
            self.renewal = None
        for tag in self.endpoint.forget_all():
            tag(None)
        closed_callback = self._closed_callback
        # The callbacks usually refer to this link (see `duolog_runtime.daemon.heap`).
        self._closed_callback = self._on_push = _ignore
        self.on_throttled = None
        closed_callback(reason)


def _ignore(_event: object) -> None:
    """Replace a callback of a link that has ended."""


async def connect(
    host: str,
    port: int,
    *,
    max_frame_bytes: int,
    on_push: Callable[[Push], None],
    on_closed: Callable[[BaseException | None], None],
    scratch: memoryview | None = None,
    ssl_context: ssl.SSLContext | None = None,
) -> ClientLink:
    """Connect to a server, with TLS if `ssl_context` is given. Has no time limit.

    Raises ConnectionLostError.
    """
    loop = asyncio.get_running_loop()

    def factory() -> ClientLink:
        return ClientLink(
            loop,
            max_frame_bytes=max_frame_bytes,
            on_push=on_push,
            on_closed=on_closed,
            scratch=scratch,
        )

    try:
        link = await connect_to(factory, host, port, ssl_context)
    except OSError as error:
        raise ConnectionLostError(
            f"cannot connect to {host}:{port}: {describe_os_error(error)}"
        ) from error
    return link


_FIRST_WINSOCK_ERROR: Final = 10_000


def describe_os_error(error: OSError) -> str:
    """Return the error message of the operating system, or that of the resolver or of OpenSSL.

    asyncio's own message does not say, for example, that the connection was refused. Error numbers
    of the resolver and of OpenSSL are not those of the operating system.
    """
    if isinstance(error, ConnectionRefusedError):  # Windows has several numbers for it
        return "connection refused"
    if not error.errno or isinstance(error, socket.gaierror | ssl.SSLError):
        return error.strerror or str(error) or type(error).__name__
    if error.errno >= _FIRST_WINSOCK_ERROR:  # `os.strerror` does not know these
        return error.strerror or str(error)
    return os.strerror(error.errno).lower()
