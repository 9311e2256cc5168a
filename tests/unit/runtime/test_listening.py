"""Servers report why they cannot listen, and leave no connection open at their end."""

from __future__ import annotations

import asyncio
import contextlib
import socket

import pytest

from duolog_protocol.errors import ConfigError
from duolog_runtime.listening import close_servers, listen, port_of, stop_accepting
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
    with pytest.raises(ConfigError, match=r"at 127\.0\.0\.1: .*in use") as caught:
        await listen(loop, asyncio.Protocol, "127.0.0.1", port, "http_port")
    assert (caught.value.field, caught.value.value) == ("http_port", port)
    await close_servers([server])
