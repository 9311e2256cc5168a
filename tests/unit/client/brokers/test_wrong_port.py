"""A client that reaches the port of another server says so at once, and names the right port."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from duolog import Admin, Consumer, Producer, WrongServerError, ZkClient
from duolog_cluster.testing.cluster import Cluster

from ..forms_support import both_forms


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster() as found:
        yield found


@pytest.mark.parametrize("client", [Producer, Consumer, Admin])
@both_forms
async def test_zkserver_is_no_broker(form, cluster: Cluster, client: Callable[..., Any]) -> None:
    address = cluster.zookeeper
    text = rf"{address} is a ZooKeeper server \(zkserver\), .* needs a Kafka broker.* 9092"
    with pytest.raises(WrongServerError, match=text):
        await form(client)(bootstrap_servers=address).start()


@both_forms
async def test_kbroker_is_no_zkserver(form, cluster: Cluster) -> None:
    address = cluster.bootstrap_servers
    text = rf"{address} is a Kafka broker \(kbroker\), .* needs a ZooKeeper server.* 2181"
    with pytest.raises(WrongServerError, match=text):
        await form(ZkClient)(address).start()


@both_forms
async def test_other_addresses_are_tried_after_a_wrong_one(form, cluster: Cluster) -> None:
    both = f"{cluster.bootstrap_servers},{cluster.zookeeper}"
    async with asyncio.timeout(20):
        for _ in range(4):  # the clients try the addresses in a random order
            async with form(ZkClient)(both) as zk, form(Admin)(bootstrap_servers=both) as admin:
                assert await zk.exists("/") is not None
                assert await admin.list_topics() == []


@asynccontextmanager
async def answering(first: bytes) -> AsyncIterator[str]:
    """Run a server that sends these bytes to each client and closes the connection."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(100)
        writer.write(first)
        await writer.drain()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"


@pytest.mark.parametrize(
    ("first", "protocol"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "answers with HTTP"),
        (b"\x15\x03\x01\x00\x02\x02\x46", "answers with TLS"),
        (b"SSH-2.0-OpenSSH", r"answers with an unknown protocol \(b'SSH-'"),
    ],
)
@both_forms
async def test_other_protocols_are_named(form, first: bytes, protocol: str) -> None:
    async with answering(first) as address:
        with pytest.raises(WrongServerError, match=f"{address} {protocol}"):
            await form(Admin)(bootstrap_servers=address).start()
        with pytest.raises(WrongServerError, match=f"{address} {protocol}"):
            await form(ZkClient)(address).start()
