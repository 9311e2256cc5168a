"""Servers report why they cannot listen, and leave no connection open at their end."""

import asyncio
import contextlib
import socket
from types import SimpleNamespace
from unittest import mock

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.net.listening import (
    _distinct,
    close_servers,
    listen,
    listen_on_ipv6_loopback,
    port_of,
    start_serving,
    stop_accepting,
)
from duolog_runtime.supervision import TaskFailedError, supervised
from tests.harness.waits import until


async def test_connections_accepted_just_before_the_end_are_closed() -> None:
    loop = asyncio.get_running_loop()
    if not isinstance(loop, asyncio.SelectorEventLoop):
        pytest.skip("known limitation: uvloop can leave a connection open that was just accepted")
    there: set[asyncio.Protocol] = set()

    class Ended(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            assert isinstance(transport, asyncio.Transport)
            there.add(self)
            transport.abort()

        def connection_lost(self, exc: Exception | None) -> None:
            there.discard(self)

    for turns in range(5):
        server = await loop.create_server(Ended, "127.0.0.1", 0)
        with socket.create_connection(server.sockets[0].getsockname()) as client:
            client.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
            stop_accepting(loop, [server])
            await close_servers([server])
            async with asyncio.timeout(20):
                with contextlib.suppress(ConnectionResetError):
                    assert await loop.sock_recv(client, 1) == b""
        await until(lambda: not there)


async def test_a_port_in_use_raises_an_error_with_its_setting() -> None:
    loop = asyncio.get_running_loop()
    server = await listen(loop, asyncio.Protocol, "127.0.0.1", 0, "port")
    port = port_of(server)
    with pytest.raises(
        ConfigError, match=r"at 127\.0\.0\.1: .*in use .*another port.*Hint$"
    ) as caught:
        await listen(loop, asyncio.Protocol, "127.0.0.1", port, "http_port", hint="Hint")
    assert (caught.value.field, caught.value.value) == ("http_port", port)
    await close_servers([server])


@pytest.mark.parametrize(
    ("host", "expected"),
    [("0.0.0.0", {"0.0.0.0", "::"}), ("::", {"0.0.0.0", "::"}), ("127.0.0.1", {"127.0.0.1"})],
)
async def test_only_a_wildcard_opens_both_families(host, expected):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    loop = asyncio.get_running_loop()
    server = await listen(loop, asyncio.Protocol, host, 0, "port", start_serving=False)
    with contextlib.closing(server):
        port = port_of(server)
        assert {each.getsockname()[:2] for each in server.sockets} == {(e, port) for e in expected}
        if "::" in expected:
            assert not await listen_on_ipv6_loopback(
                loop, asyncio.Protocol, host, server, start_serving=False
            )


async def test_a_wildcard_serves_ipv4_if_ipv6_fails():
    class WithoutIpv6:
        async def create_server(self, factory, host, port):
            if "::" in host:
                raise OSError("cannot assign requested address")
            return SimpleNamespace(
                address=(host, port), sockets=[SimpleNamespace(fileno=lambda: 3)]
            )

    server = await listen(WithoutIpv6(), asyncio.Protocol, "0.0.0.0", 5, "port")
    assert server.address == ("0.0.0.0", 5)
    with pytest.raises(ConfigError, match="cannot assign"):
        await listen(WithoutIpv6(), asyncio.Protocol, "::", 5, "port")


@pytest.mark.linux("two sockets can bind one port")
async def test_the_loser_of_a_race_for_a_port_gets_an_error():
    loop = asyncio.get_running_loop()
    loser = await listen(loop, asyncio.Protocol, "127.0.0.1", 0, "port", start_serving=False)
    with (
        contextlib.closing(loser),
        socket.create_server(("127.0.0.1", port_of(loser))),
        pytest.raises(ConfigError, match=r"(?i)tls_port = \d+: .*in use"),
    ):
        await start_serving(loser, "tls_port")


async def test_a_listener_that_cannot_accept_ends_its_server():
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda *_: None)  # the loop reports the error too
    accept, accepted = socket.socket.accept, []

    def keeping_accept(listener):
        accepted.append(accept(listener))  # asyncio would leave it to the garbage collector
        return accepted[-1]

    with pytest.raises(TaskFailedError, match=r"accepting a connection .*ZeroDivisionError"):
        async with asyncio.timeout(20), supervised():
            server = await listen(loop, lambda: 1 / 0, "127.0.0.1", 0, "port")
            with (
                mock.patch.object(socket.socket, "accept", keeping_accept),
                contextlib.closing(server),
                socket.create_connection(("127.0.0.1", port_of(server))),
            ):
                await asyncio.Event().wait()
    for link, _ in accepted:
        link.close()


async def test_waiting_connections_are_accepted_within_a_few_turns() -> None:
    made = []

    class Accepted(asyncio.Protocol):
        def connection_made(self, transport) -> None:
            found = transport.get_extra_info("socket")
            made.append(found.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
            transport.abort()

    server = await listen(asyncio.get_running_loop(), Accepted, "127.0.0.1", 0, "", in_groups=True)
    with contextlib.closing(server), contextlib.ExitStack() as stack:
        for _ in range(60):
            stack.enter_context(socket.create_connection(("127.0.0.1", port_of(server))))
        turn_count = 0
        while len(made) < 50:
            await asyncio.sleep(0)
            turn_count += bool(made)
        await until(lambda: len(made) == 60)
    assert turn_count < 10 and all(made)


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["10.0.0.5", "0.0.0.0", "::1"], ["0.0.0.0", "::1"]),
        (["::", "::1", "127.0.0.1"], ["::", "127.0.0.1"]),
        (["::ffff:10.0.0.5", "10.0.0.5"], ["10.0.0.5"]),
    ],
)
def test_an_address_that_another_one_covers_is_dropped(addresses, expected):
    assert _distinct(addresses) == expected
