"""One connection to another server of the ensemble, on the side that opens or accepts it.

The diagram shows the states of a connection that this server opens (outgoing) and of one that it
accepts (incoming). In the state HELLO, the opening server introduces itself, and the other server
accepts or refuses it. The lower line of each case shows how the connection can fail before it is
open.

    outgoing    CONNECTING ─► (TLS handshake ─►) HELLO ─► OPEN ─► closed
                    └───────────────┴──────────────┴─► failed: unreachable, refused or timeout
    incoming    accepted ─► (TLS handshake ─►) HELLO ─► OPEN ─► closed
                    └───────────────┴──────────────┴─► refused

When the other server closes its socket, the connection ends at once, even if there is still unsent
data. Waiting for that data to be sent would delay the next leader election. Source: ZooKeeper
`QuorumCnxManager`, `Learner.connectToLeader`, `LearnerHandler`.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from duolog_protocol.connection import ServerState
from duolog_protocol.errors import ConnectionLostError, Error, RemoteProtocolError
from duolog_protocol.preamble import PREAMBLE
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.net.connection import Link, ServerLink
from duolog_runtime.net.name_lookup import connect_to
from duolog_runtime.net.progress import is_progress
from duolog_runtime.security.tls import TlsLayer
from duolog_runtime.security.tls_context import PeerTls
from duolog_runtime.supervision import spawn

from ..wire.peer_decoder import PeerDecoder, PeerStage, Received
from ..wire.peer_handshake import check_answer, refuse_invalid_hello
from ..wire.quorum_codec import encode_message
from ..wire.quorum_messages import (
    HANDSHAKE_VERSION,
    PeerHello,
    PeerPurpose,
    PeerRefusal,
    PeerWelcome,
    Ping,
    Pong,
)
from ..zab.peer_events import PeerLinkId
from .peer_hosts import host_mismatch

ARRIVAL_INTERVAL_MS: Final = 100
"""Minimum time between two heartbeats that stand for arriving bytes."""


class PeerCaller(NamedTuple):
    """The server that opened a connection, and its purpose."""

    server_id: int
    purpose: PeerPurpose


class _Arrivals:
    """Decides when the bytes of an incomplete message stand in for a heartbeat.

    On a thin link, the real heartbeats wait behind that message. The stand-in has the round 0,
    which confirms no leader. A follower answers it, so the leader learns of the progress too.
    """

    __slots__ = ("_received_bytes", "_since_s")

    def __init__(self) -> None:
        self._received_bytes = 0
        self._since_s = 0.0

    def is_heartbeat(self, size_bytes: int, now_s: float) -> bool:
        """Count a read that has ended within a message."""
        self._received_bytes += size_bytes
        elapsed_ms = 1000 * (now_s - self._since_s)
        if elapsed_ms < ARRIVAL_INTERVAL_MS:
            return False
        received_bytes = self._received_bytes
        self._received_bytes, self._since_s = 0, now_s
        return is_progress(received_bytes, elapsed_ms)


class OutgoingLink(Link, PeerLinkId):
    """A link that this server opens.

    First, `on_open` or `on_failed` is called once. After `on_open`, `on_messages` follows for each
    read and `on_closed` once at the end. No callback comes during `dial`.
    """

    __slots__ = (
        "_arrivals",
        "_decoder",
        "_handshake_done",
        "_has_said_hello",
        "_hello",
        "_on_closed",
        "_on_failed",
        "_on_messages",
        "_on_open",
        "_task",
        "_timer",
        "_tls",
        "dialled",
        "is_open",
        "server_id",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        server_id: int,
        hello: PeerHello,
        *,
        on_open: Callable[[OutgoingLink], None],
        on_failed: Callable[[OutgoingLink, BaseException], None],
        on_messages: Callable[[OutgoingLink, list[Received]], None],
        on_closed: Callable[[OutgoingLink], None],
        max_unsent_bytes: int,
        max_frame_bytes: int,
        scratch: memoryview,
        tls: PeerTls | None,
        checks_host: bool = False,
    ) -> None:
        super().__init__(loop, max_unsent_bytes)
        self.server_id = server_id
        """The id of the other server."""
        self.dialled = ""
        """HOST:PORT of the other server."""
        self.is_open = False
        """Whether the other server has accepted the connection. Stays true after the link has
        ended."""
        self._hello = hello
        self._arrivals = _Arrivals()
        self._decoder = PeerDecoder(PeerPurpose(hello.purpose), scratch, max_frame_bytes)
        self._on_open = on_open
        self._on_failed = on_failed
        self._on_messages = on_messages
        self._on_closed = on_closed
        self._tls = tls
        self._handshake_done = asyncio.Event() if checks_host else None
        """Only for a link that checks the host of the certificate before its hello."""
        self._has_said_hello = False
        self._task: asyncio.Task[Any] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def version(self) -> int:
        """The protocol version that both servers use."""
        return self._decoder.version

    def dial(self, host: str, port: int, timeout_ms: int) -> None:
        """Start connecting. `timeout_ms` limits the time until the other server accepts."""
        self.dialled = f"{host}:{port}"
        self._timer = self._loop.call_later(timeout_ms / 1000, self._on_timeout, timeout_ms)
        name = f"connect to server {self.server_id}"
        self._task = spawn(self._connect(host, port), name=name)

    @property
    def connecting(self) -> asyncio.Task[Any] | None:
        """The task that opens the connection, until it ends, also after `cancel`."""
        return self._task

    def cancel(self) -> None:
        """End the connection or the attempt, without a callback. Idempotent."""
        self._stop_timer()
        self._stop_connecting()
        self._drop_callbacks()
        self.abort()

    async def _connect(self, host: str, port: int) -> None:
        try:
            await connect_to(self._protocol, host, port)
        except OSError as error:
            self._fail(error)
        else:
            await self._check_host(host)
        finally:
            self._task = None

    async def _check_host(self, host: str) -> None:
        if self._handshake_done is None or self.closed:
            return
        await self._handshake_done.wait()
        if self.closed:
            return
        assert isinstance(self.transport, TlsLayer), self.transport
        if mismatch := await host_mismatch(self.transport, dialled=host):
            self._fail(mismatch)
        elif not self.closed:
            self._say_hello()

    def _on_secured(self) -> None:
        if self._handshake_done is None:
            self._say_hello()
        else:
            self._handshake_done.set()

    def _protocol(self) -> asyncio.BaseProtocol:
        tls = self._tls
        if tls is None:
            return self
        context = tls.current().dialling
        return TlsLayer(self, context, OutgoingLink._on_secured, tls.scratch, is_server=False)

    def _on_timeout(self, timeout_ms: int) -> None:
        self._timer = None
        self._fail(TimeoutError(f"no answer within {timeout_ms} ms"))

    def _fail(self, error: BaseException) -> None:
        self._stop_timer()
        self._stop_connecting()
        failed = self._on_failed
        self._drop_callbacks()
        self.abort()
        failed(self, error)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _stop_connecting(self) -> None:
        """Cancel the task, unless this is called from it: then the link continues."""
        task = self._task
        if task is not None and task is not asyncio.current_task(self._loop):
            task.cancel()

    def _drop_callbacks(self) -> None:
        """Remove the callbacks, which also avoids a cycle (`duolog_runtime.daemon.heap`)."""
        self._on_failed = self._on_closed = _nothing
        self._on_open = self._on_messages = _nothing

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the loop."""
        super().connection_made(transport)
        if self.closed:  # cancelled while connecting
            self.abort()
            return
        if self._tls is None:
            self._say_hello()

    def _say_hello(self) -> None:
        self._has_said_hello = True
        self.write_now([PREAMBLE, *encode_message(self._hello, 0, HANDSHAKE_VERSION)])

    def get_buffer(self, sizehint: int) -> memoryview | bytearray:
        """Called by the loop."""
        return self._decoder.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the loop."""
        if self.closed:
            return
        if not self._has_said_hello:
            self._fail(RemoteProtocolError("the peer replied before the handshake was sent"))
            return
        try:
            received = self._decoder.buffer_updated(nbytes)
            if received and not self.is_open:
                check_answer(_answer(received), self.server_id, self._hello.version)
        except Error as error:
            if self.is_open:
                self.abort(error)
            else:
                self._fail(error)
            return
        if received and not self.is_open:
            assert self._decoder.stage is PeerStage.OPEN, self._decoder.stage
            self.is_open = True
            self._stop_timer()
            self._on_open(self)
            del received[0]
        if self._decoder.pending_bytes and self.is_open:
            is_learner = self._hello.purpose == PeerPurpose.LEARNER
            if is_learner and self._arrivals.is_heartbeat(nbytes, self._loop.time()):
                received.append((Ping(0), 0))
        if received:
            self._on_messages(self, received)

    def eof_received(self) -> None:
        """Called by the loop when the other server has closed the connection."""
        self.abort(ConnectionLostError("the other server closed the connection"))
        self.on_closed(self.close_reason)

    def on_closed(self, reason: BaseException | None) -> None:
        """Handle the end of the connection."""
        if self.is_open:
            closed = self._on_closed
            self._drop_callbacks()
            closed(self)
        else:
            self._fail(self._failure_of(reason))

    def _failure_of(self, reason: BaseException | None) -> BaseException:
        """Return why the other server did not answer. A server without TLS only closes the
        connection."""
        if self._tls is None or self._has_said_hello or isinstance(reason, RemoteProtocolError):
            return reason or ConnectionLostError(
                "the peer closed the connection without responding"
            )
        return ConnectionLostError(
            "the connection was closed during the TLS handshake: is peer_tls_certificate_file set "
            "on the other server?"
        )


class IncomingLink(ServerLink, PeerLinkId):
    """A link that another server has opened. `context` is its `PeerCaller`, or None before the
    hello."""

    __slots__ = ("_arrivals", "_is_over", "version")

    context: PeerCaller | None

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        *,
        on_connected: Callable[[Any], None],
        on_received: Callable[[Any, list[Received]], None],
        on_foreign_protocol: Callable[[Any], None],
        on_closed: Callable[[Any, BaseException | None], None],
        max_unsent_bytes: int,
        max_frame_bytes: int,
        scratch: memoryview,
    ) -> None:
        """The callbacks are those of a `ServerLink`. `on_closed` is called once."""
        super().__init__(
            loop,
            on_connected=on_connected,
            on_received=on_received,
            on_foreign_protocol=on_foreign_protocol,
            on_closed=on_closed,
            max_unsent_bytes=max_unsent_bytes,
            scratch=scratch,
            new_native_decoder=partial(PeerDecoder, None, max_learner_frame_bytes=max_frame_bytes),
        )
        self._is_over = False
        self._arrivals = _Arrivals()
        self.version = HANDSHAKE_VERSION
        """The protocol version that both servers use."""

    @property
    def is_secure(self) -> bool:
        """Whether the link uses TLS. Then the other server has a valid certificate of the
        ensemble."""
        return isinstance(self.transport, TlsLayer)

    def secure(self, tls: PeerTls) -> None:
        """Start TLS on a new link. The hello must follow inside it."""
        layer = TlsLayer(self, tls.current().accepting, _nothing, tls.scratch)
        layer.take_over(self.endpoint.start_over())

    def accept(self, caller: PeerCaller, answer: PeerWelcome) -> None:
        """Accept the other server after its hello."""
        decoder = self.endpoint.decoder
        assert isinstance(decoder, PeerDecoder), decoder
        self.write(encode_message(answer, 0, HANDSHAKE_VERSION))
        self.version = answer.version
        decoder.open(caller.purpose, answer.version)
        self.context = caller

    def refuse(self, refusal: PeerRefusal) -> None:
        """Refuse the other server and send the reason."""
        self.write(encode_message(refusal, 0, HANDSHAKE_VERSION))
        self.close(RemoteProtocolError(refusal.message))

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the loop."""
        super().buffer_updated(nbytes)
        if self.endpoint.decoder.pending_bytes and self.context is not None:
            is_learner = self.context.purpose is PeerPurpose.LEARNER
            if is_learner and self._arrivals.is_heartbeat(nbytes, self._loop.time()):
                self._on_received(self, [(Pong(0), 0)])

    def on_invalid_input(self, error: RemoteProtocolError) -> None:
        """Close the link after invalid input. Before the hello, also send the reason."""
        if self.context is None and self.endpoint.state is ServerState.OPEN:
            self.write(encode_message(refuse_invalid_hello(error), 0, HANDSHAKE_VERSION))
            self.close(error)
        else:
            self.abort(error)

    def eof_received(self) -> None:
        """Called by the loop when the other server has closed the connection."""
        self.abort(ConnectionLostError("the other server closed the connection"))
        self.on_closed(self.close_reason)

    def on_closed(self, reason: BaseException | None) -> None:
        """Handle the end of the connection, once."""
        if not self._is_over:
            self._is_over = True
            super().on_closed(reason)


def _answer(received: list[Received]) -> PeerWelcome | PeerRefusal:
    answer = received[0][0]
    assert isinstance(answer, PeerWelcome | PeerRefusal), answer
    return answer


def _nothing(*_: Any) -> None:
    """Callback that does nothing."""
