"""A running Apache ZooKeeper in place of the zkserver of the client's tests.

`DUOLOG_TEST_ZOOKEEPER` has its address. Each test deletes all its znodes first. The clients connect
through a relay, which stands in for the process when a test kills the server.
"""

import asyncio
import contextlib
import os
from collections.abc import Iterable
from typing import Any, Self

import pytest

from duolog import OPEN_ACL_UNSAFE, NoNodeError, ZkClient
from tests.harness.apache_clusters import SUPER

GIVEN = os.environ.get("DUOLOG_TEST_ZOOKEEPER", "")
REPLAY = "the replay of missed events"
ZXIDS = "zxids in events"
REMOVAL = "the removal of persistent watches by type"
LIMIT = "a report of its size limit"
NEAR = "a place in the test's process, to answer within 50 ms"
_LACKS = {REPLAY, LIMIT, NEAR} if GIVEN else set()
if os.environ.get("DUOLOG_TEST_ZOOKEEPER_VERSION", "").startswith("3.8"):
    _LACKS |= {ZXIDS, REMOVAL}


def needs(feature: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(feature in _LACKS, reason=f"the server lacks {feature}")


def more(turns: int) -> int:
    """Return the next number of turns of the event loop. Another process answers after many."""
    return turns + 1 + (turns if GIVEN else 0)


class GivenZooKeeper:
    """The part of `Cluster` that the tests use."""

    def __init__(self, **_settings: Any) -> None:
        self.zk = self
        self.port = 0
        self._gate = asyncio.Lock()
        self._writers: list[asyncio.StreamWriter] = []
        self._tasks: list[Any] = []

    @property
    def zookeeper(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def __aenter__(self) -> Self:
        async with ZkClient(GIVEN, auth_data=("digest", SUPER)) as zk:
            await zk.set_acls("/", OPEN_ACL_UNSAFE)
            await _delete(zk, "", set(await zk.get_children("/")) - {"zookeeper"})
        await self.start_zk()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        await self.kill(self)

    async def start_zk(self) -> None:
        self._relay = await asyncio.start_server(self._serve, "127.0.0.1", self.port)
        self.port = self._relay.sockets[0].getsockname()[1]

    async def kill(self, _member: object) -> None:
        self._relay.close()
        for each in self._writers:
            each.transport.abort()
        await asyncio.gather(*self._tasks)

    async def end_session(self, client_id: tuple[int, bytes]) -> None:
        """Take a session over and close it, before its owner can take it back."""
        async with self._gate, ZkClient(GIVEN, client_id=client_id):
            pass

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._tasks.append(asyncio.current_task())
        self._writers.append(writer)
        host, port = GIVEN.split(":")
        async with self._gate:
            answers, requests = await asyncio.open_connection(host, port)
        await asyncio.gather(_copy(reader, requests), _copy(answers, writer))


async def _delete(zk: ZkClient, parent: str, names: Iterable[str]) -> None:
    """Delete subtrees concurrently: some tests leave thousands of znodes."""

    async def delete(path: str) -> None:
        with contextlib.suppress(NoNodeError):
            await _delete(zk, path, await zk.get_children(path))
            await zk.delete(path)

    await asyncio.gather(*(delete(f"{parent}/{each}") for each in names))


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while (data := await source.read(1 << 16)) and not sink.is_closing():
            sink.write(data)
    sink.close()
