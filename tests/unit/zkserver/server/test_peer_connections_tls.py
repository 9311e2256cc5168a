"""TLS between the servers of an ensemble."""

import asyncio
import gc
import os
import shutil
import socket
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from duolog_runtime.security.tls import TlsLayer
from duolog_runtime.security.tls_context import LOOK_INTERVAL_MS, PeerTls
from tests.harness.tls_files import copy_tls_files, write_certificate
from tests.harness.waits import until
from tests.unit.zkserver.server.peer_connections_support import (
    ELECTION,
    HOST,
    LEARNER,
    Hand,
    Server,
    connect,
    encoded,
    ensemble,
    hello,
    introduce,
    vote,
)
from tests.unit.zkserver.server.peer_connections_support import (
    server as another_server,
)
from zkserver.config import ServerConfig, TlsOptions
from zkserver.security import load_peer_tls
from zkserver.server import peer_connections, peer_hosts, peer_link
from zkserver.wire.quorum_messages import FollowerInfo, PeerRefusal, Ping, Proposal, RefusalReason


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return copy_tls_files(tmp_path / "tls")


def peer_tls(folder: Path, name: str = "peer", ca: str = "peer-ca") -> PeerTls:
    """Load the TLS settings of a server with this certificate."""
    tls = load(folder, (f"{name}.pem", f"{name}.key", f"{ca}.pem"))
    assert tls is not None
    return tls


def load(
    folder: Path,
    names: tuple[str, str, str],
    clock: ManualClock | None = None,
    log: RecordingLogger | None = None,
) -> PeerTls | None:
    """Load certificate, key and authority. An empty name means that the setting is missing."""
    certificate, key, authority = (str(folder / name) if name else "" for name in names)
    config = ServerConfig(
        data_directory="data",
        peer_tls_certificate_file=certificate,
        peer_tls_key_file=key,
        peer_tls_ca_file=authority,
    )
    return load_peer_tls(config, clock or ManualClock(), log or RecordingLogger())


@asynccontextmanager
async def two_servers(first: PeerTls | None, second: PeerTls | None) -> AsyncIterator[list[Server]]:
    """Run servers 1 and 2 with different TLS settings."""
    async with ensemble(1, tls=first) as servers:
        servers.append(Server(2, tls=second))
        await servers[1].links.start()
        introduce(servers)
        try:
            yield servers
        finally:
            await servers[1].close()


async def test_servers_with_the_same_authority_exchange_messages(folder: Path) -> None:
    async with two_servers(peer_tls(folder), peer_tls(folder, "peer-renewed")) as (leader, learner):
        for number in (1, 2):
            leader.call("notify", 2, vote(number))
            learner.call("notify", 1, vote(number))
            await until(lambda: len(leader.heard) == len(learner.heard) == number)  # noqa: B023
        await connect(learner, leader)
        learner.call("send_message", learner.link, FollowerInfo(2, 0, 1))
        records = tuple(zxid.to_bytes(8, "big") + os.urandom(700_000) for zxid in range(1, 6))
        told = [Proposal(zxid, zxid, (record,)) for zxid, record in enumerate(records, 1)]
        for each in told:
            leader.call("send_message", leader.link, each)
        await until(lambda: len(learner.received) == len(told) and bool(leader.received))
        assert learner.messages == told
        for each in (leader, learner):
            transport = each.link.transport
            assert transport is not None
            assert transport._ssl.version() == "TLSv1.3"  # type: ignore[attr-defined]
            assert not each.log.records


@pytest.mark.parametrize("we_dial", [False, True])
@pytest.mark.parametrize("orderly", [False, True])
async def test_end_of_a_link_is_noticed_with_the_last_read(
    folder: Path, we_dial: bool, orderly: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cls = peer_link.OutgoingLink if we_dial else peer_link.IncomingLink
    original = cls.eof_received
    heard_in_the_same_turn: list[bool] = []
    async with two_servers(peer_tls(folder), peer_tls(folder)) as (leader, learner):
        await connect(learner, leader)
        here, there = (learner, leader) if we_dial else (leader, learner)

        def eof_received(link: peer_link.OutgoingLink) -> None:
            original(link)
            heard_in_the_same_turn.append(here.lost == [link])

        monkeypatch.setattr(cls, "eof_received", eof_received)
        there.call("send_message", there.link, Ping(1) if we_dial else FollowerInfo(2, 0, 1))
        if orderly:
            there.call("close_link", there.link, "enough")
        else:
            there.link.flush()
            layer = there.link.transport
            assert layer is not None
            layer._transport.write_eof()  # type: ignore[attr-defined]
        await until(lambda: bool(here.lost))
        assert heard_in_the_same_turn[0]
        assert len(here.messages) == 1


async def test_server_without_tls_is_rejected_with_the_reason(folder: Path) -> None:
    async with two_servers(peer_tls(folder), None) as (secure, plain):
        plain.call("dial", 1)
        plain.call("notify", 1, vote(1))
        await until(lambda: bool(plain.failed) and len(plain.reasons) == 2)
        assert all("accepts only TLS" in reason for reason in plain.reasons)
        assert len(secure.reasons) == 1 and "accepts only TLS" in secure.reasons[0]
        caller = await Hand.dial(secure, hello(2, ELECTION))
        (answer,) = await caller.answers()
        assert isinstance(answer, PeerRefusal) and answer.reason == RefusalReason.NO_TLS
        assert not secure.opened and not secure.heard


async def test_both_servers_log_that_one_has_no_tls(folder: Path) -> None:
    async with two_servers(None, peer_tls(folder)) as (plain, secure):
        secure.call("dial", 1)
        await until(lambda: bool(secure.failed))
        assert "is peer_tls_certificate_file set on the other server" in secure.reasons[0]
        await until(lambda: bool(plain.reasons))
        assert plain.reasons == [
            "the server uses TLS, but peer_tls_certificate_file is not set here"
        ]
        assert not plain.opened


@pytest.mark.parametrize(
    "name, ca",
    [
        ("stranger", "peer-ca"),  # signed by an unknown authority
        ("client", "peer-ca"),
        ("server-of-peers", "peer-ca"),  # signed by the right authority, but not valid for clients
        ("peer", "ca"),  # does not trust the authority of the other server
    ],
)
async def test_certificate_of_another_authority_is_rejected(
    folder: Path, name: str, ca: str
) -> None:
    async with two_servers(peer_tls(folder), peer_tls(folder, name, ca)) as (server, stranger):
        stranger.call("dial", 1)
        stranger.call("notify", 1, vote(1))
        await until(lambda: bool(stranger.failed) and bool(server.reasons))
        assert server.reasons[0].startswith("TLS: "), server.reasons
        assert not server.opened and not server.heard and not stranger.opened
        if name not in ("peer", "server-of-peers"):
            server.call("dial", 2)
            await until(lambda: bool(server.failed))
            assert any("certificate verify failed" in each for each in server.reasons)


@pytest.mark.parametrize("version", ["TLSv1.2", "TLSv1.3"])
@pytest.mark.parametrize(
    ("checker", "check", "address", "is_accepted"),
    [
        ("leader", "both", HOST, True),
        ("learner", "outgoing", HOST, True),
        ("leader", "both", "192.0.2.1", False),
        ("learner", "outgoing", "192.0.2.1", False),
        ("leader", "outgoing", "192.0.2.1", True),
    ],
)
async def test_certificate_must_name_the_host(
    tmp_path, monkeypatch, version, checker, check, address, is_accepted
):
    async def addresses_of(name):
        return {"server": [address]}[name], None

    monkeypatch.setattr(peer_hosts, "addresses_of", addresses_of)
    path = tmp_path / "server.pem"
    write_certificate(path, int(time.time() * 1000))
    config = ServerConfig(
        "data",
        peer_tls_certificate_file=str(path),
        peer_tls_ca_file=str(path),
        peer_tls_options=TlsOptions((version,), "ECDHE-ECDSA-AES128-GCM-SHA256"),
    )
    tls = load_peer_tls(config, ManualClock(), RecordingLogger())
    checks = {"leader": "none", "learner": "none", checker: check}
    async with (
        ensemble(1, tls=tls, host_check=checks["leader"]) as (leader,),
        another_server(2, tls=tls, host_check=checks["learner"]) as learner,
    ):
        introduce([leader, learner])
        learner.call("dial", 1)
        await until(lambda: bool(learner.opened or learner.failed))
        assert bool(learner.opened) == bool(leader.opened) == is_accepted
        if is_accepted:
            assert learner.link.transport._ssl.version() == version
        else:
            reasons = leader.reasons + learner.reasons
            assert any(f"is for server, not for {HOST}" in each for each in reasons)


async def test_session_is_not_resumed_after_its_certificate_has_expired(tmp_path):
    path, now_ms = tmp_path / "server.pem", int(time.time() * 1000)
    write_certificate(path, now_ms, hours=(-1, 1))
    config = ServerConfig(
        "data",
        peer_tls_certificate_file=str(path),
        peer_tls_ca_file=str(path),
        peer_tls_options=TlsOptions(("TLSv1.2",)),
    )
    tls = load_peer_tls(config, ManualClock(), RecordingLogger())
    context = tls.current().dialling

    def say_hello(port, session):
        with (
            socket.create_connection((HOST, port), 30) as plain,
            context.wrap_socket(plain, session=session) as secured,
        ):
            secured.sendall(hello(2, LEARNER))
            with suppress(OSError):
                secured.recv(1)
                return secured.session

    async with ensemble(1, tls=tls) as (server,):
        session = await asyncio.to_thread(say_hello, server.links.port, None)
        server.clock.advance(now_ms + 7_200_000 - server.clock.wall_ms())
        await asyncio.to_thread(say_hello, server.links.port, session)
        assert len(server.opened) == 1
        assert "TLS: the certificate has expired" in server.reasons


def test_names_of_a_certificate():
    alternatives = [("DNS", "*.ZK.test"), ("IP Address", "FD00:0:0:0:0:0:0:1"), ("DNS", "*.0.0.1")]
    certificate = {"subject": [[("commonName", "old")]], "subjectAltName": alternatives}
    names = peer_hosts.names_of(certificate)
    hosts = ["a.zk.test", "fd00::1", "zk.test", "a.b.zk.test", "old", "10.0.0.1", ""]
    assert [each for each in hosts if peer_hosts.covers(names, each)] == hosts[:2]


async def test_client_without_a_certificate_is_rejected(folder: Path) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(folder / "peer-ca.pem")
    async with ensemble(2, tls=peer_tls(folder)) as (server, _):
        reader, writer = await asyncio.open_connection(HOST, server.links.port, ssl=context)
        writer.write(hello(2, LEARNER))
        assert await Hand(reader, writer).rest() == b""
        await until(lambda: bool(server.reasons))
        assert "did not return a certificate" in server.reasons[0]
        assert not server.opened


async def test_hello_is_required_after_the_tls_handshake(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ensemble(2, tls=peer_tls(folder)) as (server, _):
        context = peer_tls(folder).current().dialling
        for first, words in (
            (hello(2, LEARNER, 77), "does not belong to ensemble"),
            (hello(2, LEARNER) + encoded(Ping(1)), "received Ping, allowed"),
            (b"ruok", "four-letter word"),
            (b"\x16\x03\x01\0\1\1", "a TLS client"),
        ):
            reader, writer = await asyncio.open_connection(HOST, server.links.port, ssl=context)
            writer.write(first)
            await Hand(reader, writer).rest()
            await until(lambda: not server.links._incoming)
            server.clock.advance(60_000)
            assert words in server.reasons[-1]
        monkeypatch.setattr(peer_connections, "HELLO_S", 0.01)
        for first in (b"", b"\x16", b"\x16\x03\x01\x02\0\1"):
            assert await (await Hand.dial(server, first)).rest() == b""
        assert server.reasons[-1] == "no hello within 0.01 s"
        assert not server.opened and not server.links._unidentified


async def test_random_bytes_in_the_handshake_only_close_the_connection(folder: Path) -> None:
    async with ensemble(2, tls=peer_tls(folder)) as (server, learner):
        for size in range(1, 60):
            stranger = await Hand.dial(server, b"\x16\x03\x01" + os.urandom(size))
            stranger.writer.write_eof()
            await stranger.rest()
        await until(lambda: not server.links._incoming)
        assert not server.links._unidentified
        await connect(learner, server)


async def test_new_connections_use_a_renewed_certificate(folder: Path) -> None:
    clock, log = ManualClock(), RecordingLogger()
    tls = load(folder, ("peer.pem", "peer.key", "peer-ca.pem"), clock, log)
    assert tls is not None
    async with two_servers(tls, tls) as (leader, learner):
        shown = []
        for _ in range(2):
            await connect(learner, leader)
            for each in (leader, learner):
                shown.append(each.link.transport.peer_certificate())  # type: ignore[union-attr]
            for kind in ("pem", "key"):
                shutil.copyfile(folder / f"peer-renewed.{kind}", folder / f"peer.{kind}")
            clock.advance(LOOK_INTERVAL_MS)
        assert shown[0] == shown[1] != shown[2] == shown[3]
        assert log.events == ["tls_renewed"]


@pytest.mark.parametrize("secure", [False, True])
async def test_closed_links_are_freed_without_the_garbage_collector(
    folder: Path, secure: bool
) -> None:
    kinds = (peer_link.OutgoingLink, peer_link.IncomingLink, TlsLayer)

    def left() -> int:
        return sum(isinstance(each, kinds) for each in gc.get_objects())

    async with ensemble(2, tls=peer_tls(folder) if secure else None) as (leader, learner):
        gc.collect()
        gc.disable()
        try:
            for killed in (leader, learner):
                await connect(learner, leader)
                assert left() >= 2
                killed.call("close_link", killed.link, "enough")
            learner.call("set_members", {2: (HOST, learner.links.port), 1: (HOST, 1)})
            learner.call("dial", 1)
            await until(lambda: len(leader.lost) == len(learner.lost) == len(learner.failed) == 1)
            await until(lambda: not leader.links._incoming and not learner.links._outgoing)
            for each in (leader, learner):
                each.opened.clear()
                each.lost.clear()
            await until(lambda: left() == 0)
        finally:
            gc.enable()


def test_error_names_the_invalid_tls_setting(folder: Path) -> None:
    peer, key, ca = "peer.pem", "peer.key", "peer-ca.pem"
    assert load(folder, ("", "", "")) is None
    for names, field in (
        ((peer, key, "none.pem"), "peer_tls_ca_file"),
        ((peer, key, key), "peer_tls_ca_file"),
        (("none.pem", key, ca), "peer_tls_certificate_file"),
        ((peer, "client.key", ca), "peer_tls_key_file"),
        ((peer, "", ca), "peer_tls_certificate_file"),
        ((peer, "server-encrypted.key", ca), "peer_tls_key_file"),
    ):
        with pytest.raises(ConfigError) as caught:
            load(folder, names)
        assert caught.value.field == field
        assert "password" not in caught.value.rule, "there is no setting for a password"
