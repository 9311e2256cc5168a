"""A name that is slow to resolve delays no other connection."""

from __future__ import annotations

import asyncio
import socket
import threading
from typing import Any

import pytest

from duolog_runtime.name_lookup import connect_to


async def test_retries_for_a_slow_name_share_one_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    names: list[str] = []
    is_over = threading.Event()

    def getaddrinfo(host: str, *_: Any, **__: Any) -> Any:
        names.append(host)
        if host == "dead":
            is_over.wait(60)
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))]

    class Closing(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            transport.close()

    with socket.create_server(("127.0.0.1", 0)) as server:
        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
        port = server.getsockname()[1]
        waiting = asyncio.create_task(connect_to(Closing, "dead", port))
        for _ in range(50):
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0):
                    await connect_to(Closing, "dead", port)
        await asyncio.wait_for(connect_to(Closing, "alive", port), 30)
        is_over.set()
        with pytest.raises(socket.gaierror):
            await waiting
    assert sorted(names) == ["alive", "dead"]
