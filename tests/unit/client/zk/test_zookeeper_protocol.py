"""What `ZkClient` does only in ZooKeeper's protocol."""

import asyncio

import pytest

from duolog import (
    AuthFailedError,
    BadArgumentsError,
    BadVersionError,
    ConfigError,
    NoNodeError,
    RequestTooLargeError,
    ZkClient,
)
from duolog.zk.greeter import SASL_IF_OFFERED
from duolog_protocol.types import EventType

from ..given_zookeeper import GIVEN
from ..zk_support import FaultyConnect, Zk, no_faults

JUTE = {"wire_protocol": "zookeeper"}


async def test_the_protocol_follows_the_server_unless_it_is_forced() -> None:
    async with asyncio.timeout(30), Zk() as server:
        clients = await server.client(), await server.client(**JUTE)
        assert [each._keeper._link.endpoint.is_native for each in clients] == [not GIVEN, False]
    with pytest.raises(ConfigError, match="must be one of 'auto', 'native', 'zookeeper'"):
        ZkClient(wire_protocol="kafka")


async def test_a_stream_reports_the_gap_of_a_lost_connection() -> None:
    async with asyncio.timeout(30), Zk() as server:
        faults, other = FaultyConnect(no_faults), await server.client()
        zk = await server.client(connect=faults, **JUTE)
        async with zk.events("/a", recursive=True) as events:
            await other.create("/a")
            assert (await anext(events))[::2] == (EventType.CREATED, "/a")
            faults.links[-1].transport.pause_reading()
            missed = await other.set("/a", b"missed")
            faults.cut()
            gap = await anext(events)
            assert (gap.type, gap.zxid >= missed.mzxid) == (EventType.COMPACTED, True)
            await other.create("/a/b")
            assert (await anext(events))[::2] == (EventType.CREATED, "/a/b")
        async with zk.events("/a", after_zxid=missed.mzxid) as earlier:
            assert (await anext(earlier)).type is EventType.COMPACTED


async def test_a_one_shot_watch_and_a_stream_on_one_path_are_independent() -> None:
    async with asyncio.timeout(30), Zk() as server:
        zk, heard = await server.client(**JUTE), []
        await zk.create("/a")
        async with zk.events("/a") as events:
            await zk.get("/a", heard.append)
            for value in (b"1", b"2"):
                await zk.set("/a", value)
                assert (await anext(events)).type is EventType.CHANGED
            await zk.exists("/a", heard.append)
        await zk.delete("/a")
        assert [each.type for each in heard] == [EventType.CHANGED, EventType.DELETED]


@pytest.mark.parametrize("recursive", [False, True])
@pytest.mark.parametrize("is_first", [False, True])
async def test_a_watch_on_children_and_a_stream_are_independent(recursive, is_first) -> None:
    async with asyncio.timeout(30), Zk() as server:
        zk, heard = await server.client(**JUTE), []
        await zk.create("/a")
        await zk.get_children("/a", heard.append if is_first else None)
        async with zk.events("/a", recursive=recursive) as events:
            await zk.get_children("/a", None if is_first else heard.append)
            for path in ("/a/1", "/a/2"):
                await zk.create(path)
            await zk.set("/a", b"end")
            seen = [(await anext(events))[::2]]
            while seen[-1] != (EventType.CHANGED, "/a"):
                seen.append((await anext(events))[::2])
        created = [(EventType.CREATED, "/a/1"), (EventType.CREATED, "/a/2")]
        assert seen[:-1] == (created if recursive else [(EventType.CHILD, "/a")] * 2)
        assert [each[::2] for each in heard] == [(EventType.CHILD, "/a")]


@pytest.mark.skipif(bool(GIVEN), reason="needs a server without SASL")
async def test_a_login_without_an_effect_is_refused(caplog) -> None:
    async with asyncio.timeout(30), Zk() as server:
        with pytest.raises(AuthFailedError, match="has no SASL, so ann cannot log in"):
            await server.client(auth_data=("sasl", "ann:secret"))
        zk = await server.client(auth_data=(SASL_IF_OFFERED, "ann:secret"))
        assert "has no SASL, so the session is not logged in as ann" in caplog.text
        with pytest.raises(BadArgumentsError, match="give it as auth_data"):
            await zk.add_auth("sasl", "ann:secret")
        assert await zk.exists("/")


async def test_checks_stats_and_limits() -> None:
    async with asyncio.timeout(30), Zk() as server:
        zk = await server.client(**JUTE)
        ((_, stat),) = await zk.transaction().create("/a", b"12", include_data=True).commit()
        stored = await zk.exists("/a")
        assert stat._replace(ctime=0, mtime=0) == stored._replace(ctime=0, mtime=0)
        await zk.check("/a", 0)
        with pytest.raises(BadVersionError, match="/a"):
            await zk.check("/a", 1)
        with pytest.raises(NoNodeError, match="/b"):
            await zk.get("/b")
        await zk.set("/a", bytes(1_000_000))
        with pytest.raises(RequestTooLargeError, match="at most 1048575"):
            await zk.set("/a", bytes(1_048_576))
        assert (await zk.get("/a"))[0] == bytes(1_000_000)
