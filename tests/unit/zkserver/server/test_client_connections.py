"""Client connections: their limits, the handshake timeout, and four-letter words.

Every limit is tested with the maximum and with one more.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

from duolog_protocol.apis import ApiVersionsRequest
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.net.connection import ServerLink
from duolog_runtime.security.tls import TlsLayer
from duolog_runtime.security.tls_context import ServerTls, TlsFiles
from tests.harness.tls_files import client_context, copy_tls_files
from zkserver.requests.connection import Connection
from zkserver.requests.events import ConnectionLost, Event, Received
from zkserver.server.client_connections import (
    ClientConnections,
    ConnectionLimits,
    Reply,
    new_native_decoder,
)
from zkserver.wire.recent_reads import RecentReads

UNLIMITED = ConnectionLimits(
    max_connections=0,
    max_connections_per_address=0,
    max_unknown_connections=1000,
    handshake_timeout_ms=10_000,
    max_frame_bytes=1024,
    max_jute_frame_bytes=1024,
)


def element(tag: int, content: bytes) -> bytes:
    """Return a DER element with a length field of two bytes."""
    return bytes([tag, 0x82]) + len(content).to_bytes(2, "big") + content


class Loop:
    """An event loop that runs `call_soon` callbacks immediately."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        callback()


class Transport:
    """Records what is written. Closing it ends the link."""

    def __init__(self, address: str, port: int) -> None:
        self.peer = (address, port)
        self.written = b""
        self.ended = False
        self.reading = True
        self.link: ServerLink | None = None
        self.layer: TlsLayer | None = None

    def get_extra_info(self, name: str, default: object = None) -> tuple[str, int]:
        return self.peer

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        pass

    def is_closing(self) -> bool:
        return self.ended

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: bytes) -> None:
        assert not self.ended
        self.written += data

    def is_reading(self) -> bool:
        return self.reading

    def pause_reading(self) -> None:
        self.reading = False

    def close(self) -> None:
        if not self.ended:
            self.ended = True
            assert self.link is not None
            (self.layer or self.link).connection_lost(None)

    abort = close


class ClientFront:
    """All client connections of a server; the test plays the part of the core."""

    def __init__(self, limits: ConnectionLimits) -> None:
        self.clock = ManualClock()
        self.log = RecordingLogger()
        self.events: list[Event] = []
        self.words: list[tuple[str, bytes, Reply]] = []
        self.links = ClientConnections(self, self.clock, limits, self.log)
        self.links.word_handler = self
        self.made = 0

    def step(self, event: Event) -> None:
        self.events.append(event)

    def argument_bytes(self, word: str) -> int:
        return 8 if word == "stmk" else 0

    def answer_word(self, word: str, argument: bytes, reply: Reply) -> None:
        self.words.append((word, argument, reply))

    def connect(self, address: str = "1.1.1.1") -> Transport:
        self.made += 1
        transport = Transport(address, self.made)
        transport.link = self.new_link()
        transport.link.connection_made(cast(Any, transport))
        return transport

    def new_link(self) -> ServerLink:
        return ServerLink(
            cast(asyncio.AbstractEventLoop, Loop()),
            on_connected=self.links.on_connected,
            on_received=self.links.on_received,
            on_foreign_protocol=self.links.on_foreign_protocol,
            on_closed=self.links.on_closed,
            max_unsent_bytes=0,
            new_native_decoder=partial(new_native_decoder, RecentReads()),
        )

    def connect_secure(
        self, tls: ServerTls, context: ssl.SSLContext, session: ssl.SSLSession | None
    ) -> tuple[Transport, ssl.SSLObject]:
        """Connect a client with TLS; return the transport and the client's side of TLS."""
        self.made += 1
        transport = Transport("1.1.1.1", self.made)
        transport.link = self.new_link()
        transport.layer = layer = self.links.secure(transport.link, tls)
        layer.connection_made(cast(Any, transport))
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = context.wrap_bio(incoming, outgoing, server_hostname="localhost", session=session)
        for _ in range(4):
            with contextlib.suppress(ssl.SSLWantReadError):
                client.do_handshake()
            data = outgoing.read()
            layer.get_buffer(0)[: len(data)] = data
            layer.buffer_updated(len(data))
            incoming.write(transport.written)
            transport.written = b""
        return transport, client

    def attach(self, transport: Transport) -> None:
        """Report that the connection has a session."""
        assert transport.link is not None
        self.links.session_attached(transport.link.context)

    def send(self, transport: Transport, data: bytes) -> None:
        link = transport.link
        assert link is not None
        buffer = link.get_buffer(0)
        buffer[: len(data)] = data
        link.buffer_updated(len(data))


def test_total_number_of_connections_is_limited() -> None:
    world = ClientFront(UNLIMITED._replace(max_connections=2))
    first, second = world.connect("1.1.1.1"), world.connect("2.2.2.2")
    third = world.connect("3.3.3.3")
    assert [each.ended for each in (first, second, third)] == [False, False, True]
    assert world.links.stats.connections_rejected == 1
    assert world.log.events == ["connection_refused"]
    first.close()
    assert not world.connect("3.3.3.3").ended
    assert world.connect("3.3.3.3").ended


def test_number_of_connections_per_address_is_limited() -> None:
    world = ClientFront(UNLIMITED._replace(max_connections_per_address=2))
    first = world.connect()
    assert not world.connect().ended
    assert not world.links.is_rejecting
    assert world.connect().ended
    assert not world.connect("2.2.2.2").ended
    assert not world.connect("::1").ended
    assert world.links.is_rejecting
    first.close()
    assert not world.connect().ended
    assert not world.links.is_rejecting
    assert world.links.stats.connections_rejected == 1


def test_a_connection_above_the_limit_may_only_send_a_word() -> None:
    world = ClientFront(UNLIMITED._replace(max_connections=1, reserved_connections=2))
    client, silent, operator, late = [world.connect() for _ in range(4)]
    assert [each.ended for each in (client, silent, operator, late)] == [False, True, False, False]
    world.send(operator, b"srvr")
    assert [word for word, _, _ in world.words] == ["srvr"]
    world.links.on_received(late.link, [(11, -2, None)])
    assert late.ended and world.links.stats.connections_rejected == 2
    client.close()
    world.links.on_received(world.connect().link, [])
    assert world.links.stats.connections_rejected == 2


def test_some_brokers_and_commands_stay_above_the_limit() -> None:
    world = ClientFront(UNLIMITED._replace(max_connections=1, reserved_connections=2))
    world.connect()

    def greet(name):
        client = world.connect()
        world.links.on_received(client.link, [(18, 0, ApiVersionsRequest(name, "1"))])
        return client

    clients = [greet(name) for name in ["duolog", *["duolog-command", "kbroker"] * 3]]
    for _ in range(5):
        world.connect()
    assert [each.ended for each in clients] == [True, False, False, False, False, True, True]
    clients[2].close()
    assert not greet("kbroker").ended


def test_clients_leave_descriptors_for_files(monkeypatch) -> None:
    monkeypatch.setattr("duolog_runtime.descriptors.descriptor_limit", lambda: 200)
    world = ClientFront(UNLIMITED)
    assert sum(not world.connect().ended for _ in range(200)) == 104


def test_zero_means_unlimited_connections() -> None:
    world = ClientFront(UNLIMITED)
    assert not any(world.connect().ended for _ in range(100))
    assert len(world.links) == 100


def test_oldest_connection_without_a_session_is_closed_at_the_limit() -> None:
    world = ClientFront(UNLIMITED._replace(max_unknown_connections=2))
    known = world.connect()
    world.attach(known)
    first, second = world.connect(), world.connect()
    assert not first.ended
    third = world.connect()
    assert [each.ended for each in (known, first, second, third)] == [False, True, False, False]


def test_rate_of_new_connections_is_limited() -> None:
    limits = UNLIMITED._replace(connection_tokens=2, connection_tokens_per_second=1)
    world = ClientFront(limits)
    assert [world.connect().ended for _ in range(3)] == [False, False, True]
    assert world.links.stats.connections_throttled == 1
    world.clock.advance(999)
    assert world.connect().ended
    world.clock.advance(1)
    assert [world.connect().ended for _ in range(2)] == [False, True]


def test_connection_without_a_session_is_closed_after_a_timeout() -> None:
    world = ClientFront(UNLIMITED._replace(handshake_timeout_ms=100))
    slow, known = world.connect(), world.connect()
    world.attach(known)
    assert world.links.next_deadline_ms() == world.clock.now_ms() + 100
    world.clock.advance(99)
    world.links.drop_late()
    assert not slow.ended
    world.clock.advance(1)
    world.links.drop_late()
    assert slow.ended and not known.ended
    assert world.links.stats.sessionless_expired == 1
    assert world.links.next_deadline_ms() is None
    assert [type(event) for event in world.events] == [ConnectionLost]


@pytest.mark.parametrize("cut", range(1, 4))
def test_four_letter_word_is_answered_and_the_connection_closed(cut: int) -> None:
    world = ClientFront(UNLIMITED)
    transport = world.connect()
    world.send(transport, b"srvr"[:cut])
    world.send(transport, b"srvr"[cut:] + b"\n")
    ((word, argument, reply),) = world.words
    assert (word, argument, transport.reading) == ("srvr", b"", False)
    reply("text")
    assert (transport.written, transport.ended) == (b"text", True)
    assert world.log.events == []


@pytest.mark.parametrize("length", range(12))
def test_four_letter_word_waits_for_its_whole_argument(length: int) -> None:
    world = ClientFront(UNLIMITED)
    transport = world.connect()
    sent = b"stmk" + bytes(range(8))
    world.send(transport, sent[:length] or b"s")
    assert not world.words
    world.send(transport, sent[length or 1 :] + b"more")
    ((word, argument, reply),) = world.words
    assert (word, argument) == ("stmk", bytes(range(8)))
    reply(None)
    assert (transport.written, transport.ended) == (b"", True)


def test_reply_to_a_closed_connection_is_ignored() -> None:
    world = ClientFront(UNLIMITED)
    transport = world.connect()
    world.send(transport, b"dirs")
    transport.close()
    world.words[0][2]("text")
    assert transport.written == b""


def test_unanswered_word_ends_after_the_handshake_timeout() -> None:
    world = ClientFront(UNLIMITED._replace(handshake_timeout_ms=100))
    transport = world.connect()
    world.send(transport, b"dirs")
    world.clock.advance(100)
    world.links.drop_late()
    assert transport.ended


def test_client_with_an_unknown_protocol_is_disconnected() -> None:
    world = ClientFront(UNLIMITED)
    for sent in (b"GET / HTTP/1.1\r\n\r\n", b"\xff\xff\xff\xff"):
        transport = world.connect()
        world.send(transport, sent)
        assert transport.ended and transport.written == b""
    assert not world.words
    assert not any(isinstance(event, Received) for event in world.events)


def test_byte_counters_include_closed_connections() -> None:
    world = ClientFront(UNLIMITED)
    gone, here = world.connect(), world.connect()
    world.send(gone, b"ruok")
    world.words[0][2]("imok!")
    world.send(here, b"st")
    assert (world.links.bytes_received, world.links.bytes_sent) == (6, 5)
    world.links.reset_server_stats()
    assert (world.links.bytes_received, world.links.bytes_sent) == (0, 0)
    world.send(here, b"mk")
    assert world.links.bytes_received == 2
    here.close()
    assert world.links.bytes_received == 2


def test_items_lists_links_with_their_connections() -> None:
    world = ClientFront(UNLIMITED)
    first, second = world.connect(), world.connect()
    world.attach(first)
    pairs = list(world.links.items())
    assert [link for link, _ in pairs] == [first.link, second.link]
    assert all(isinstance(connection, Connection) for _, connection in pairs)
    assert [world.links.deadline_of(each) > 0 for _, each in pairs] == [False, True]


def test_tls_session_cannot_be_resumed_with_an_expired_certificate(tmp_path: Path) -> None:
    folder = copy_tls_files(tmp_path / "tls")
    names = ("server.pem", "server.key", "client.pem", "client.key", "ca.pem")
    certificate, key, client_certificate, client_key, authority = (str(folder / n) for n in names)
    world = ClientFront(UNLIMITED)
    tls = ServerTls(TlsFiles(certificate, key, "", authority, "need"), world.clock, world.log)
    context = client_context()
    context.load_cert_chain(client_certificate, client_key)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    first, client = world.connect_secure(tls, context, None)
    assert not first.ended and not client.session_reused
    second, client = world.connect_secure(tls, context, client.session)
    assert not second.ended and client.session_reused
    world.clock.jump_wall(1000 * 365 * 86_400_000)
    third, client = world.connect_secure(tls, context, client.session)
    assert third.ended and client.session_reused
    assert "expired" in world.log.records[-1][2]["reason"]


def test_certificate_with_an_unprintable_subject_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = copy_tls_files(tmp_path / "tls")
    world = ClientFront(UNLIMITED)
    files = TlsFiles(str(folder / "server.pem"), str(folder / "server.key"))
    tls = ServerTls(files, world.clock, world.log)
    number = b"\xff" * 2100 + b"\x7f"  # Python formats at most 4,300 digits
    pair = element(0x30, element(0x06, b"\x55" + number) + element(0x0C, b"a"))
    fields = bytes(4 * [0x30, 0]) + element(0x30, element(0x31, pair))
    certificate = element(0x30, element(0x30, fields))
    monkeypatch.setattr(TlsLayer, "peer_certificate", lambda _layer: certificate)
    client, _ = world.connect_secure(tls, client_context(), None)
    assert client.ended
    assert "no valid subject" in world.log.records[-1][2]["reason"]


def test_reply_with_an_unencodable_character() -> None:
    world = ClientFront(UNLIMITED)
    client = world.connect()
    world.send(client, b"dump")
    ((_, _, reply),) = world.words
    reply("/a\udc80")
    assert client.written == b"/a\\udc80" and client.ended
