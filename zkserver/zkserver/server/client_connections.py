"""Accepts client connections and enforces their limits.

Each read of a socket becomes one event with all its requests, which goes to the request processor.
If a client begins a TLS handshake, a TLS layer is inserted between its socket and its connection
object (the class `Link`). The code calls a connection *unknown* until it has a session. The number
of unknown connections and their lifetime are limited.

A few connections are reserved beyond the limits. They serve only four-letter words, Kafka brokers
and the command-line tool `duolog`, so that ordinary clients cannot lock those out by taking all
connections.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from duolog_protocol.addresses import split_address
from duolog_protocol.apis import ApiVersionsRequest
from duolog_protocol.codec import Piece
from duolog_protocol.connection import MAX_FRAME_BYTES_UNKNOWN_PEER
from duolog_protocol.distinguished_name import subject_name
from duolog_protocol.errors import DecodeError, RemoteProtocolError
from duolog_protocol.preamble import Caller
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.zk.zk_messages import RESERVED_CLIENT_NAMES
from duolog_runtime.clocks import Clock
from duolog_runtime.descriptors import client_budget
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ServerLink
from duolog_runtime.security.tls import TlsLayer, TlsState
from duolog_runtime.security.tls_context import ServerTls

from ..access.auth import AuthProviders
from ..requests.connection import Connection
from ..requests.events import ConnectionLost, Event, Received, Request
from ..wire.jute_codec import JuteCodec
from ..wire.jute_decoder import MAX_FRAME_BYTES_WITHOUT_SESSION, JuteDecoder
from ..wire.recent_reads import RecentReads
from ..wire.zk_codec import NativeCodec
from ..wire.zk_decoder import NativeDecoder
from .client_memory import ClientMemory
from .stats import ConnectionStats, ServerStats
from .token_bucket import TokenBucket

if TYPE_CHECKING:
    from .intercept import Intercept

_HTTP_METHODS: Final = (b"GET ", b"HEAD", b"POST", b"PUT ", b"OPTI")


class ConnectionLimits(NamedTuple):
    """Limits for client connections."""

    max_connections: int
    max_connections_per_address: int
    max_unknown_connections: int
    handshake_timeout_ms: int
    max_frame_bytes: int
    """Maximum frame size of a native client that has a session."""
    max_jute_frame_bytes: int
    """Maximum frame size of a ZooKeeper client that has a session."""
    connection_tokens: int = 0
    connection_tokens_per_second: int = 1
    reserved_connections: int = 0
    """Number of connections above the limits that may still send a four-letter word. As many may
    stay with each of `RESERVED_CLIENT_NAMES`."""
    max_memory_bytes: int = 1 << 62
    """Limit of the `ClientMemory`."""


Reply = Callable[[str | None], None]
"""Takes the answer to a four-letter word, or None if there is none."""


class WordHandler(Protocol):
    """Answers four-letter words."""

    def argument_bytes(self, word: str) -> int:
        """Return the number of bytes that follow the word as its argument."""

    def answer_word(self, word: str, argument: bytes, reply: Reply) -> None:
        """Answer a word by calling `reply` once, possibly later."""


class EventSink(Protocol):
    """Receives the events of client connections."""

    def step(self, event: Event) -> None:
        """Process an event."""


class ClientConnections:
    """All client connections. Its methods are the callbacks of their `ServerLink`s.

    `word_handler` must be set before the first connection.
    """

    word_handler: WordHandler

    def __init__(
        self,
        inbox: EventSink,
        clock: Clock,
        limits: ConnectionLimits,
        log: Logger,
        *,
        auth: AuthProviders | None = None,
        tls: ServerTls | None = None,
        intercept: Intercept | None = None,
    ) -> None:
        self._intercept = intercept
        self._events = inbox
        self._clock = clock
        self._limits = limits
        self._log = log
        self._auth = auth or AuthProviders()
        self._tls = tls
        self.stats: Final = ServerStats()
        self.memory: Final = ClientMemory(limits.max_memory_bytes)
        self._bucket = TokenBucket(
            limits.connection_tokens, limits.connection_tokens_per_second, clock.now_ms()
        )
        self._links: dict[ServerLink, Connection] = {}
        self._unknown: dict[Connection, int] = {}
        """Time by which each unknown connection must have a session (ms, monotonic), oldest
        first."""
        self._counted: set[ServerLink] = set()
        """The connections within the limits."""
        self._per_address: dict[str, int] = {}
        self._reserved: dict[ServerLink, str] = {}
        """The connections above the limits, oldest first, with the limit that each exceeds."""
        self._last_rejected_address: str | None = None
        self._admitted: dict[ServerLink, str] = {}
        """The connections above the limits that may have a session, with their client names."""
        self._accepting = True
        self._held: list[ServerLink] = []
        """Links whose output may be held back for a moment."""

    def __len__(self) -> int:
        return len(self._links)

    def items(self) -> Iterable[tuple[ServerLink, Connection]]:
        """All connections, oldest first. Do not keep the result."""
        return self._links.items()

    @property
    def outstanding_handshakes(self) -> int:
        """Number of connections in the TLS handshake."""
        layers = (link.transport for link in self._links)
        return sum(
            isinstance(each, TlsLayer) and each.state is TlsState.HANDSHAKE for each in layers
        )

    def deadline_of(self, connection: Connection) -> int:
        """Return by when a connection must have a session (ms, monotonic), or 0 if it has one."""
        return self._unknown.get(connection, 0)

    @property
    def bytes_received(self) -> int:
        """Bytes received from all clients, including closed connections."""
        return self.stats.bytes_received + sum(link.received_bytes for link in self._links)

    @property
    def bytes_sent(self) -> int:
        """Bytes sent to all clients, including closed connections."""
        return self.stats.bytes_sent + sum(link.sent_bytes for link in self._links)

    def reset_server_stats(self) -> None:
        """Reset the statistics of the server."""
        self.stats.clear()
        self.stats.bytes_received = -self.bytes_received
        self.stats.bytes_sent = -self.bytes_sent

    def reset_connection_stats(self) -> None:
        """Reset the statistics of every connection."""
        for connection in self._links.values():
            connection.stats.clear()

    def on_connected(self, link: ServerLink) -> None:
        """Accept a new connection, or close it if it exceeds a limit."""
        limits = self._limits
        address = _address(link)
        if not self._accepting:
            link.abort()
            return
        excess = self._exceeded_limit(address)
        if excess and not limits.reserved_connections:
            self._reject(link, excess)
            return
        if excess and len(self._reserved) >= limits.reserved_connections:
            self._reject(*next(iter(self._reserved.items())))
        now_ms = self._clock.now_ms()
        if not self._bucket.take(now_ms):
            self.stats.connections_throttled += 1
            self._refuse(link, "too many new connections in a short time")
            return
        if len(self._unknown) >= limits.max_unknown_connections:
            self._drop(next(iter(self._unknown)), "too many connections without a session")
        decoder = link.endpoint.decoder
        assert isinstance(decoder, NativeDecoder), decoder
        connection = Connection(
            NativeCodec(decoder), link.peer, link, self._auth.at_connect(address, None)
        )
        connection.stats = ConnectionStats(self.stats, self._clock.wall_ms())
        link.context = connection
        self._links[link] = connection
        self._unknown[connection] = now_ms + limits.handshake_timeout_ms
        if not excess:
            self._per_address[address] = self._per_address.get(address, 0) + 1
            self._counted.add(link)
        else:
            self._reserved[link] = excess

    @property
    def is_rejecting(self) -> bool:
        """Whether a limit has rejected a client, and would reject it again."""
        address = self._last_rejected_address
        return address is not None and bool(self._exceeded_limit(address))

    def _exceeded_limit(self, address: str) -> str:
        """Return the limit that a further connection from an address exceeds; empty if none."""
        limits, count, own = self._limits, len(self._counted), self._per_address.get(address, 0)
        if 0 < limits.max_connections <= count:
            return f"all {limits.max_connections} connections are taken: raise max_connections"
        if 0 < limits.max_connections_per_address <= own:
            return f"{address} has {own} connections already: raise max_connections_per_address"
        if count >= client_budget():
            return (
                f"{count} connections have used up the file descriptors available to clients: "
                "raise `ulimit -n`"
            )
        return ""

    def _reject(self, link: ServerLink, reason: str) -> None:
        self._reserved.pop(link, None)
        self._last_rejected_address = _address(link)
        self.stats.connections_rejected += 1
        self._refuse(link, reason)

    def _admit(self, link: ServerLink, requests: list[Request]) -> bool:
        """Let a connection above the limits stay, if its first request shows that it may."""
        hello = requests[0][2] if requests else None
        name = hello.client_software_name if isinstance(hello, ApiVersionsRequest) else ""
        count = [*self._admitted.values()].count(name)
        if name not in RESERVED_CLIENT_NAMES or count >= self._limits.reserved_connections:
            return False
        del self._reserved[link]
        self._admitted[link] = name
        return True

    def on_received(self, link: ServerLink, requests: list[Request]) -> None:
        """Process the requests of one read."""
        connection: Connection = link.context
        if not connection.codec.known_peer:
            _choose_codec(link, connection)
        if self._reserved and link in self._reserved and not self._admit(link, requests):
            self._reject(link, self._reserved[link])
            return
        if self._intercept is None:
            self._process(connection, requests)
        else:
            self._intercept.on_requests(connection, requests, partial(self._process, connection))

    def _process(self, connection: Connection, requests: list[Request]) -> None:
        connection.stats.on_requests(connection, requests, self._clock.now_ms())
        self._events.step(Received(connection, requests, self._clock.wall_ms()))

    def on_foreign_protocol(self, link: ServerLink) -> None:
        """Begin TLS or answer a four-letter word. Other protocols are refused."""
        endpoint = link.endpoint
        inside = isinstance(link.transport, TlsLayer)
        if endpoint.caller is Caller.TLS and self._tls is not None and not inside:
            self.secure(link, self._tls).take_over(endpoint.start_over())
            return
        if endpoint.caller is not Caller.FOUR_LETTER_WORD:
            link.close(RemoteProtocolError(_foreign(endpoint.caller, endpoint.first_bytes)))
            return
        word, rest = endpoint.first_bytes[:4].decode("ascii"), endpoint.first_bytes[4:]
        wanted = self.word_handler.argument_bytes(word)
        if len(rest) < wanted:
            return  # the rest arrives with the next read, or `drop_late` closes the connection
        link.pause_reading()
        link.context.stats.on_word()
        self.word_handler.answer_word(word, rest[:wanted], lambda text: _reply_word(link, text))

    def secure(self, link: ServerLink, tls: ServerTls) -> TlsLayer:
        """Insert a TLS layer below a link."""
        return TlsLayer(link, tls.current(), self._on_secured, tls.scratch)

    def _on_secured(self, link: ServerLink) -> None:
        """Set the client's identity from its certificate after the handshake."""
        assert isinstance(link.transport, TlsLayer), link.transport
        certificate = link.transport.peer_certificate()
        if certificate is None:
            return
        if link.transport.resumed_past_expiry(self._clock.wall_ms()):
            link.close(RemoteProtocolError("TLS: the certificate has expired"))
            return
        try:
            subject = subject_name(certificate)
        except (DecodeError, ValueError) as error:  # ValueError: a number too long to print
            link.close(RemoteProtocolError(f"the certificate has no valid subject: {error}"))
            return
        connection: Connection = link.context
        connection.identities = self._auth.at_connect(_address(link), subject)

    def on_closed(self, link: ServerLink, reason: BaseException | None) -> None:
        """Remove a connection that has ended."""
        connection = self._links.pop(link, None)
        if connection is None:
            return
        self.stats.bytes_received += link.received_bytes
        self.stats.bytes_sent += link.sent_bytes
        self._reserved.pop(link, None)
        self._admitted.pop(link, None)
        if link in self._counted:
            self._counted.remove(link)
            address = _address(link)
            self._per_address[address] -= 1
            if not self._per_address[address]:
                del self._per_address[address]
            if not self.is_rejecting:
                self._last_rejected_address = None
        self._unknown.pop(connection, None)
        if reason is not None:
            self._log.info("connection_dropped", peer=link.peer, reason=str(reason))
        self._events.step(ConnectionLost(connection))
        if self._intercept is not None:
            self._intercept.on_closed(connection)
        link.context = None  # avoids a reference cycle (`duolog_runtime.daemon.heap`)

    def send(
        self, connection: Connection, pieces: list[Piece], more: bool, zxid: int, now_ms: int
    ) -> None:
        """Write to a client. If `more` output follows soon, hold this back until `release_held`."""
        link: ServerLink = connection.link
        if self._intercept is not None:
            self._intercept.on_output(connection, partial(link.write_now, pieces))
        elif more:
            link.hold(pieces)
            self._held.append(link)
        else:
            link.write_now(pieces)
        connection.stats.on_sent(connection, zxid, now_ms)
        if self.memory.is_exceeded:  # one step can write to all clients
            self.memory.enforce()

    @property
    def holds_any(self) -> bool:
        """Whether output is held back."""
        return bool(self._held)

    def release_held(self) -> None:
        """Send all output that is still held back."""
        held, self._held = self._held, []
        for link in held:
            link.flush()

    def session_attached(self, connection: Connection) -> None:
        """The client has a session: remove the time limit and allow larger frames."""
        if self._unknown.pop(connection, None) is not None:
            self.stats.connections_attached += 1
            endpoint = connection.link.endpoint
            limits = self._limits
            is_jute = isinstance(connection.codec, JuteCodec)
            endpoint.raise_limit(limits.max_jute_frame_bytes if is_jute else limits.max_frame_bytes)

    def next_deadline_ms(self) -> int | None:
        """Return when to call `drop_late`."""
        return next(iter(self._unknown.values())) if self._unknown else None

    def drop_late(self) -> None:
        """Close connections that have no session in time."""
        now_ms = self._clock.now_ms()
        while self._unknown:
            connection, deadline_ms = next(iter(self._unknown.items()))
            if deadline_ms > now_ms:
                return
            self.stats.sessionless_expired += 1
            self._drop(connection, f"no session after {self._limits.handshake_timeout_ms} ms")

    def pause_all(self) -> None:
        """Stop accepting connections and reading requests."""
        self._accepting = False
        for link in self._links:
            link.pause_reading()

    def close_all(self) -> None:
        """Close every connection after its output is sent."""
        for link in list(self._links):
            link.close()

    def close_answered(self) -> None:
        """Close the connections that wait for no write, after their output is sent."""
        for link, connection in list(self._links.items()):
            if connection.submitted == connection.completed:
                link.close()

    def abort_all(self) -> None:
        """Close every connection immediately."""
        for link in list(self._links):
            link.abort()

    def _refuse(self, link: ServerLink, reason: str) -> None:
        self._log.warning("connection_refused", peer=link.peer, reason=reason)
        link.abort(RemoteProtocolError(reason))

    def _drop(self, connection: Connection, reason: str) -> None:
        del self._unknown[connection]
        link: ServerLink = connection.link
        link.abort(RemoteProtocolError(reason))


def new_native_decoder(recent: RecentReads, scratch: memoryview) -> NativeDecoder:
    """Create the decoder of a new connection. All connections share `recent`."""
    return NativeDecoder(MAX_FRAME_BYTES_UNKNOWN_PEER, scratch, recent)


def new_jute_decoder(scratch: memoryview) -> JuteDecoder:
    """Create the decoder of a new ZooKeeper client."""
    return JuteDecoder(MAX_FRAME_BYTES_WITHOUT_SESSION, scratch)


def _choose_codec(link: ServerLink, connection: Connection) -> None:
    """Select the codec that matches the protocol of the client."""
    decoder = link.endpoint.decoder
    if isinstance(decoder, JuteDecoder) and not isinstance(connection.codec, JuteCodec):
        connection.codec = JuteCodec(decoder)


def _foreign(caller: Caller, first: bytes) -> str:
    """Return the reason for closing a connection of another protocol, and what to do instead."""
    if caller is Caller.TLS:
        return "a TLS client has connected, but TLS is off here: set tls_certificate_file"
    if first.startswith(_HTTP_METHODS):
        return "an HTTP client has connected, but HTTP has a port of its own: set http_port"
    return f"unexpected protocol: {caller.value}, the first bytes are {first[:8]!r}"


def _reply_word(link: ServerLink, text: str | None) -> None:
    if text is not None:
        link.write([text.encode("utf-8", "backslashreplace")])
    link.close()


def _address(link: ServerLink) -> str:
    return split_address(link.peer).host
