"""The connections between this server and the other servers of its ensemble.

There are two kinds of connections. The table gives the name and the use of each. A learner is a
follower or an observer.

    ELECTION   each server opens one connection to each other server and sends its votes there
    LEARNER    a learner opens a connection to its leader; both sides send messages

One port accepts both kinds. This module limits the number of connections, the time for connecting
and for the first message, and the amount of unsent data. It does not interpret messages. The
replication state machine (`Peer`) decides when a silent learner counts as disconnected. This module
reports to its owner through callbacks. The event loop makes these callbacks: never while the owner
is calling this module, and never after the owner has called `close`. Source: ZooKeeper
`QuorumCnxManager`, `LearnerHandler`, which use two ports.
"""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Final, Protocol

from duolog_protocol.addresses import split_address
from duolog_protocol.codec import Piece
from duolog_protocol.errors import ConfigError, RemoteProtocolError
from duolog_protocol.preamble import Caller
from duolog_protocol.types import (
    SERVER_ID_LAST,
)
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import new_scratch
from duolog_runtime.net.listening import close_servers, listen, port_of, stop_accepting
from duolog_runtime.security.tls import TlsLayer
from duolog_runtime.security.tls_context import PeerTls
from duolog_runtime.supervision import spawn

from ..config import HostCheck
from ..wire.peer_decoder import Received
from ..wire.peer_handshake import answer_hello
from ..wire.quorum_codec import MAX_PEER_FRAME_BYTES, encode_message
from ..wire.quorum_messages import (
    PEER_VERSION,
    Notification,
    PeerHello,
    PeerMessage,
    PeerPurpose,
    PeerRefusal,
    PeerWelcome,
    RefusalReason,
)
from ..zab.peer_events import PeerLinkId
from .own_address import loopback_advice
from .peer_addresses import PeerAddresses
from .peer_hosts import host_mismatch
from .peer_link import IncomingLink, OutgoingLink, PeerCaller
from .peer_warnings import PeerWarnings

MAX_UNIDENTIFIED: Final = 64
"""Maximum number of connections without a hello. Above it, the oldest of them is closed."""
MAX_LINKS_PER_CALLER: Final = {PeerPurpose.ELECTION: 1, PeerPurpose.LEARNER: 4}
"""Maximum number of connections per server and purpose. Above it, the oldest of them is closed.
Several learner connections are needed for a moment: the leader closes the old one only after the
new one is registered, so that it does not lose its quorum in between."""
HELLO_S: Final = 3.0
"""Maximum time from accepting a connection until its hello."""
FIRST_RETRY_S: Final = 0.02
MAX_RETRY_S: Final = 1.0
"""Maximum time between two attempts to connect to a server. The time doubles from `FIRST_RETRY_S`
on."""

PeerLink = OutgoingLink | IncomingLink
"""A link between a learner and a leader."""


class PeerConnectionsOwner(Protocol):
    """Receives events and messages of the other servers."""

    def link_opened(self, link: PeerLink, server_id: int) -> None:
        """A link between a learner and a leader was opened. `server_id`: the leader that `dial` has
        reached, or 0 if a learner has connected to this server."""

    def dial_failed(self, server_id: int) -> None:
        """`dial` has failed."""

    def link_lost(self, link: PeerLink) -> None:
        """A link has ended. Called once, and not after `close_link`."""

    def messages_received(self, link: PeerLink, received: list[Received]) -> None:
        """The messages of one read, in order."""

    def notification_received(self, sender_id: int, notification: Notification) -> None:
        """Another server has sent its vote."""


class _ElectionSender:
    """Sends this server's votes to one other server."""

    __slots__ = ("link", "retry_s", "server_id", "timer", "waiting")

    def __init__(self, server_id: int) -> None:
        self.server_id = server_id
        self.link: OutgoingLink | None = None
        """The connection, which may not be open yet."""
        self.waiting: Notification | None = None
        """The newest vote that could not be sent."""
        self.retry_s = FIRST_RETRY_S
        self.timer: asyncio.TimerHandle | None = None
        """Timer for the next connection attempt. There is no link meanwhile."""


class PeerConnections:
    """All connections to the other servers."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        server_id: int,
        ensemble_id: int,
        addresses: Mapping[int, tuple[str, int]],
        owner: PeerConnectionsOwner,
        clock: Clock,
        rng: Random,
        log: Logger,
        *,
        dial_timeout_ms: int,
        max_unsent_bytes: int,
        max_frame_bytes: int = MAX_PEER_FRAME_BYTES,
        tls: PeerTls | None = None,
        host_check: HostCheck = "none",
        version: int = PEER_VERSION,
    ) -> None:
        """`addresses`: server id -> (host, port), including this server. With `tls`, only TLS
        connections with a certificate of the ensemble's authority are used. `version`: the highest
        protocol version to use, which only tests of upgrades change. `max_frame_bytes`: maximum
        frame size between a leader and a learner."""
        self._loop = loop
        self._server_id = server_id
        self._ensemble_id = ensemble_id
        self._addresses = PeerAddresses(addresses)
        self._own = addresses[server_id]
        """The address to listen on. Later changes of the members do not affect it."""
        self._owner = owner
        self._rng = rng
        self._log = log
        self._dial_timeout_ms = dial_timeout_ms
        self._max_unsent_bytes = max_unsent_bytes
        self._max_frame_bytes = max_frame_bytes
        self._tls = tls
        self._host_check = host_check
        self._host_checks: dict[IncomingLink, asyncio.Task[None]] = {}
        """Accepted connections whose hello waits for the check of their host."""
        self._clock = clock
        self._version = version
        self._warnings = PeerWarnings(clock, log)
        self._scratch = new_scratch()
        self._servers: list[asyncio.Server] = []
        self.port = 0
        """The port that the server listens on, after `start`."""
        self._incoming: set[IncomingLink] = set()
        """All accepted connections that have not ended, including those that only send remaining
        data."""
        self._unidentified: dict[IncomingLink, asyncio.TimerHandle] = {}
        """Accepted connections without a hello, oldest first, with their timers."""
        self._links_by_caller: dict[PeerCaller, list[IncomingLink]] = {}
        """Accepted connections with a hello, oldest first."""
        self._outgoing: set[OutgoingLink] = set()
        """All connections that this server has opened and that have not ended."""
        self._election_senders: dict[int, _ElectionSender] = {}
        self._open: dict[PeerLink, None] = {}
        """Links between learner and leader that the owner knows."""
        self._encoded: tuple[PeerMessage | None, int, int, list[Piece]] = (None, 0, 0, [])
        """The last message, its context, version and encoding. The same message is often sent to
        several servers."""
        self._closed = False
        self.address_advice = ""
        """Why other machines cannot reach the peer port; empty if no reason is known."""

    async def start(
        self, *, on_all_addresses: bool = False, listener: tuple[str, int] | None = None
    ) -> None:
        """Listen for other servers, also at `listener`. Raises ConfigError if no address works."""
        host, port = self._own
        if on_all_addresses:
            host = "::" if ":" in host else "0.0.0.0"

        # With a wrong id, a server tries to take another member's address.
        hint = f"This is the peer port of server {self._server_id}, so also check server_id (myid)"
        failures = []
        for address in filter(None, (listener, (host, port))):
            try:
                server = await listen(self._loop, self._new_link, *address, "servers", hint=hint)
                self._servers.append(server)
            except ConfigError as error:
                failures.append(error)
        if not self._servers:
            raise failures[0]
        for failure in failures:
            self._log.info("peer_address_skipped", reason=str(failure))
        self.port = port_of(self._servers[0])

        bound = [each.getsockname()[0] for server in self._servers for each in server.sockets]
        self.address_advice = loopback_advice(host, bound)
        if self.address_advice:
            self._log.warning("own_name_misresolved", advice=self.address_advice)

    async def close(self) -> None:
        """Close all connections. No callback follows. Idempotent."""
        self._closed = True
        stop_accepting(self._loop, self._servers)
        for timer in self._unidentified.values():
            timer.cancel()
        for sender in self._election_senders.values():
            _stop_waiting(sender)
        self._open.clear()
        connecting = [each.connecting for each in self._outgoing if each.connecting is not None]
        for check in self._host_checks.values():
            check.cancel()
            connecting.append(check)
        for dialled in self._outgoing:
            dialled.cancel()
        self._outgoing.clear()
        for link in list(self._incoming):
            link.abort()
        if connecting:
            await asyncio.wait(connecting)
        await close_servers(self._servers)  # also lets the loop report the closed connections

    def set_members(self, addresses: Mapping[int, tuple[str, int]]) -> None:
        """Update the addresses of the members. Addresses of other servers are kept, because those
        may be joining or leaving. The port that this server listens on does not change."""
        for server_id in self._addresses.set_members(addresses):
            sender = self._election_senders.get(server_id)
            if sender is not None:
                self._use_new_address(sender)

    # ---- elections ------------------------------------------------------------------------------

    def notify(self, server_id: int, notification: Notification) -> None:
        """Send a vote to a server. It replaces an older one that could not be sent yet."""
        if self._closed:
            return
        if server_id not in self._addresses:  # a server that is joining: use its own connection
            calls = self._links_by_caller.get(PeerCaller(server_id, PeerPurpose.ELECTION))
            if calls:
                _send_notification(calls[-1], notification)
            return
        sender = self._election_senders.get(server_id)
        if sender is None:
            sender = self._election_senders[server_id] = _ElectionSender(server_id)
        link = sender.link
        if link is not None and link.is_open:
            _send_notification(link, notification)
            return
        sender.waiting = notification
        if link is None and sender.timer is None:
            self._connect(sender)

    def _connect(self, sender: _ElectionSender) -> None:
        sender.timer = None
        if sender.waiting is None:
            return
        assert sender.link is None, sender.link
        sender.link = self._dial(
            sender.server_id,
            PeerPurpose.ELECTION,
            on_open=partial(self._on_election_open, sender),
            on_failed=partial(self._on_election_failed, sender),
            on_messages=self._on_answers,
            on_closed=partial(self._on_election_closed, sender),
        )

    def _on_answers(self, link: OutgoingLink, received: list[Received]) -> None:
        """Process votes from a server that does not know this server's address."""
        for message, _ in received:
            assert isinstance(message, Notification), message
            if not link.closed:
                self._owner.notification_received(link.server_id, message)

    def _on_election_open(self, sender: _ElectionSender, link: OutgoingLink) -> None:
        sender.retry_s = FIRST_RETRY_S
        link.drop_unreceived(self._dial_timeout_ms)
        waiting, sender.waiting = sender.waiting, None
        if waiting is not None:
            _send_notification(link, waiting)

    def _on_election_failed(
        self, sender: _ElectionSender, link: OutgoingLink, error: BaseException
    ) -> None:
        self._outgoing.discard(link)
        sender.link = None
        self._warnings.log("server_not_reached", sender.server_id, error, address=link.dialled)
        retry_s = sender.retry_s * self._rng.uniform(0.5, 1.0)
        sender.retry_s = min(2 * sender.retry_s, MAX_RETRY_S)
        sender.timer = self._loop.call_later(retry_s, self._connect, sender)

    def _on_election_closed(self, sender: _ElectionSender, link: OutgoingLink) -> None:
        self._outgoing.discard(link)
        sender.link = None

    def _use_new_address(self, sender: _ElectionSender) -> None:
        """Reconnect to a server whose address has changed."""
        _stop_waiting(sender)
        if sender.link is not None:
            self._outgoing.discard(sender.link)
            sender.link.cancel()
        waiting = sender.waiting
        del self._election_senders[sender.server_id]
        if waiting is not None:
            self.notify(sender.server_id, waiting)

    # ---- links between learner and leader -------------------------------------------------------

    def dial(self, server_id: int) -> None:
        """Connect to a leader as its learner. `link_opened` or `dial_failed` follows."""
        if self._closed:
            return
        if self._addresses.of(server_id) is None:
            unknown = LookupError(
                "the peer's address is unknown: add the server to `servers` and restart"
            )
            self._warnings.log("leader_not_reached", server_id, unknown)
            self._loop.call_soon(self._report_failed_dial, server_id)
            return
        self._dial(
            server_id,
            PeerPurpose.LEARNER,
            on_open=self._on_dialled,
            on_failed=self._on_dial_failed,
            on_messages=self._on_messages,
            on_closed=self._on_dialled_closed,
        )

    def _dial(
        self,
        server_id: int,
        purpose: PeerPurpose,
        *,
        on_open: Callable[[OutgoingLink], None],
        on_failed: Callable[[OutgoingLink, BaseException], None],
        on_messages: Callable[[OutgoingLink, list[Received]], None],
        on_closed: Callable[[OutgoingLink], None],
    ) -> OutgoingLink:
        address = self._addresses.of(server_id)
        assert address is not None, server_id

        def failed(link: OutgoingLink, error: BaseException) -> None:
            self._addresses.failed(server_id, address)
            on_failed(link, error)

        link = OutgoingLink(
            self._loop,
            server_id,
            PeerHello(self._server_id, self._ensemble_id, purpose, self._version, *self._own),
            on_open=on_open,
            on_failed=failed,
            on_messages=on_messages,
            on_closed=on_closed,
            max_unsent_bytes=self._max_unsent_bytes,
            max_frame_bytes=self._max_frame_bytes,
            scratch=self._scratch,
            tls=self._tls,
            checks_host=self._host_check != "none",
        )
        self._outgoing.add(link)
        link.dial(*address, self._dial_timeout_ms)
        return link

    def _on_dialled(self, link: OutgoingLink) -> None:
        self._open[link] = None
        self._owner.link_opened(link, link.server_id)

    def _on_dial_failed(self, link: OutgoingLink, error: BaseException) -> None:
        self._outgoing.discard(link)
        self._warnings.log("leader_not_reached", link.server_id, error, address=link.dialled)
        self._report_failed_dial(link.server_id)

    def _report_failed_dial(self, server_id: int) -> None:
        if not self._closed:
            self._owner.dial_failed(server_id)

    def send_message(self, link: PeerLinkId, message: PeerMessage, context: int = 0) -> None:
        """Send a message after all earlier ones. Does nothing if the link has ended.

        All messages of one loop turn are sent together. If more than `max_unsent_bytes` are unsent
        then, the link is closed. Raises LocalProtocolError for a record that cannot be sent.
        """
        if link not in self._open:
            return
        assert isinstance(link, PeerLink), link
        version = link.version
        last, last_context, last_version, pieces = self._encoded
        if last is not message or last_context != context or last_version != version:
            pieces = encode_message(message, context, version)
            self._encoded = (message, context, version, pieces)
        link.write(pieces)

    def close_link(self, link: PeerLinkId, reason: str) -> None:
        """Close a link after its messages are sent. Idempotent."""
        if link in self._open:
            assert isinstance(link, PeerLink), link
            del self._open[link]
            link.close(RemoteProtocolError(reason))

    def _on_messages(self, link: PeerLink, received: list[Received]) -> None:
        if link in self._open:
            self._owner.messages_received(link, received)

    def _on_dialled_closed(self, link: OutgoingLink) -> None:
        self._outgoing.discard(link)
        self._on_lost(link)

    def _on_lost(self, link: PeerLink) -> None:
        if link in self._open:
            del self._open[link]
            self._log.info("peer_link_ended", peer=link.peer, reason=str(link.close_reason or ""))
            self._owner.link_lost(link)

    # ---- who dials us ---------------------------------------------------------------------------

    def _new_link(self) -> IncomingLink:
        return IncomingLink(
            self._loop,
            on_connected=self._on_connected,
            on_received=self._on_received,
            on_foreign_protocol=self._on_foreign_protocol,
            on_closed=self._on_accepted_closed,
            max_unsent_bytes=self._max_unsent_bytes,
            max_frame_bytes=self._max_frame_bytes,
            scratch=self._scratch,
        )

    def _on_connected(self, link: IncomingLink) -> None:
        if self._closed:
            link.abort()
            return
        if len(self._unidentified) >= MAX_UNIDENTIFIED:
            self._drop_unidentified(
                next(iter(self._unidentified)), "too many connections have not sent a hello"
            )
        self._incoming.add(link)
        self._unidentified[link] = self._loop.call_later(
            HELLO_S, self._drop_unidentified, link, f"no hello within {HELLO_S} s"
        )

    def _on_foreign_protocol(self, link: IncomingLink) -> None:
        if link not in self._unidentified:
            return
        caller = link.endpoint.caller
        if caller is not Caller.TLS or link.is_secure:
            self._drop_unidentified(link, f"unexpected protocol: {caller.value}")
        elif self._tls is None:
            self._drop_unidentified(
                link, "the server uses TLS, but peer_tls_certificate_file is not set here"
            )
        else:
            link.secure(self._tls)

    def _drop_unidentified(self, link: IncomingLink, reason: str) -> None:
        self._refused(link, 0, RemoteProtocolError(reason))
        link.abort(RemoteProtocolError(reason))

    def _refused(self, link: IncomingLink, server_id: int, reason: BaseException) -> None:
        """Stop waiting for a hello, and log why the connection is refused."""
        self._unidentified.pop(link).cancel()
        self._warnings.log("peer_refused", server_id, reason, peer=link.peer)

    def _on_received(self, link: IncomingLink, received: list[Received]) -> None:
        caller = link.context
        if caller is None:
            self._on_hello(link, received)
        elif caller.purpose is PeerPurpose.LEARNER:
            self._on_messages(link, received)
        else:
            for message, _ in received:
                assert isinstance(message, Notification), message
                if not link.closed:  # the owner may close the link in this callback
                    self._owner.notification_received(caller.server_id, message)

    def _on_hello(self, link: IncomingLink, received: list[Received]) -> None:
        hello, layer = received[0][0], link.transport
        assert isinstance(hello, PeerHello), hello
        if not isinstance(layer, TlsLayer):
            self._answer(link, hello)
        elif layer.resumed_past_expiry(self._clock.wall_ms()):
            self._drop_unidentified(link, "TLS: the certificate has expired")
        elif self._host_check == "both":
            check = spawn(self._check_host(link, layer, hello), name="check host")
            self._host_checks[link] = check
            check.add_done_callback(lambda _: self._host_checks.pop(link))
        else:
            self._answer(link, hello)

    async def _check_host(self, link: IncomingLink, layer: TlsLayer, hello: PeerHello) -> None:
        known_host, _ = self._addresses.of(hello.server_id) or ("", 0)
        mismatch = await host_mismatch(layer, expected=(known_host, hello.host))
        if link.closed or link not in self._unidentified:
            return
        if mismatch is None:
            self._answer(link, hello)
        else:
            self._drop_unidentified(link, str(mismatch))

    def _answer(self, link: IncomingLink, hello: PeerHello) -> None:
        """Accept the connection after a valid hello, or send the reason why not."""
        answer: PeerWelcome | PeerRefusal
        if self._tls is not None and not link.is_secure:
            text = (
                f"server {self._server_id} accepts only TLS: peer_tls_certificate_file is not set"
            )
            answer = PeerRefusal(RefusalReason.NO_TLS, f"{text} on the other server")
        else:
            answer = answer_hello(
                hello, self._server_id, self._ensemble_id, _ALL_SERVER_IDS, self._version
            )
        if isinstance(answer, PeerRefusal):
            known_id = hello.server_id if hello.server_id in self._addresses else 0
            self._refused(link, known_id, RemoteProtocolError(answer.message))
            link.refuse(answer)
            return
        self._unidentified.pop(link).cancel()
        if hello.port:
            self._addresses.add_reported(hello.server_id, (hello.host, hello.port))
        caller = PeerCaller(hello.server_id, PeerPurpose(hello.purpose))
        link.accept(caller, answer)
        calls = self._links_by_caller.setdefault(caller, [])
        self._warn_if_id_is_shared(link, hello.server_id, calls)
        calls.append(link)
        if len(calls) > MAX_LINKS_PER_CALLER[caller.purpose]:
            self._replace(calls.pop(0))
        if caller.purpose is PeerPurpose.LEARNER and not link.closed:
            self._open[link] = None
            self._owner.link_opened(link, 0)

    def _warn_if_id_is_shared(
        self, link: IncomingLink, server_id: int, calls: list[IncomingLink]
    ) -> None:
        """Log a warning if two servers have the same id, for example because of a copied
        configuration.

        They would close each other's connections again and again. Their messages are the same, but
        their hosts differ.
        """
        host = _host(link)
        others = [_host(each) for each in calls if not each.closed and _host(each) != host]
        if others:
            text = f"the peer connected from {host} while a connection from {others[-1]} is open:"
            twice = RemoteProtocolError(
                f"{text} either two servers have the same server_id, or the server has moved"
            )
            self._warnings.log("id_taken_twice", server_id, twice, peer=link.peer)

    def _replace(self, link: IncomingLink) -> None:
        """Close an old connection of a server that has connected again."""
        link.abort(RemoteProtocolError("the peer has reconnected"))
        link.on_closed(link.close_reason)

    def _on_accepted_closed(self, link: IncomingLink, reason: BaseException | None) -> None:
        self._incoming.discard(link)
        if link in self._host_checks:
            self._host_checks[link].cancel()
        if link in self._unidentified:
            if isinstance(reason, RemoteProtocolError):
                self._refused(link, 0, reason)
            else:
                self._unidentified.pop(link).cancel()
        caller, link.context = link.context, None
        if caller is not None:
            calls = self._links_by_caller[caller]
            if link in calls:
                calls.remove(link)
            if not calls:
                del self._links_by_caller[caller]
            self._on_lost(link)


def _send_notification(link: PeerLink, notification: Notification) -> None:
    link.write(encode_message(notification, 0, link.version))


def _host(link: IncomingLink) -> str:
    """Return the host of the other server, without the port."""
    return split_address(link.peer).host


def _stop_waiting(sender: _ElectionSender) -> None:
    if sender.timer is not None:
        sender.timer.cancel()
        sender.timer = None


_ALL_SERVER_IDS: Final = range(1, SERVER_ID_LAST + 1)
"""Servers that are not members may connect, because they may be joining. One of them may even have
to lead: this server's list of members may be out of date."""
