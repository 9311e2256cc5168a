"""Requests that zkserver cannot accept fail alone: the client refuses them before it sends them."""

from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from duolog import Lock, Retry, SessionState, ZkClient, make_digest_acl
from duolog_protocol.errors import BadArgumentsError, RequestTooLargeError, ZkError
from duolog_protocol.zk import zk_messages as zk

from ..given_zookeeper import LIMIT, needs
from ..zk_support import Zk

OVER = zk.MAX_FRAME_BYTES + 1


def _large_transaction(client: ZkClient) -> Any:
    transaction = client.transaction()
    for number in range(3):
        transaction.create(f"/{number}", bytes(zk.MAX_FRAME_BYTES // 2))
    return transaction.commit()


TOO_LARGE: list[Callable[[ZkClient], Awaitable[Any]]] = [
    lambda client: client.set("/", bytes(OVER)),
    lambda client: client.create("/a", bytes(OVER)),
    lambda client: client.exists("/" + "a" * OVER),
    _large_transaction,
]


@pytest.mark.parametrize("call", TOO_LARGE)
async def test_a_request_over_the_limit_of_the_server_fails_alone(
    call: Callable[[ZkClient], Awaitable[Any]],
) -> None:
    async with Zk() as server:
        client = await server.client()
        states: list[SessionState] = []
        client.add_listener(states.append)
        attempts = 0

        async def attempt() -> None:
            nonlocal attempts
            attempts += 1
            await call(client)

        async with Lock(client, "/lock") as lock:
            with pytest.raises(RequestTooLargeError) as refused:
                await Retry(max_tries=3, delay=0)(attempt)
            assert not lock.lost.is_set()
        assert (refused.value.definite, refused.value.retriable, attempts) == (True, False, 1)
        assert states == []


@needs(LIMIT)
async def test_the_error_names_the_size_and_the_limit() -> None:
    async with Zk() as server:
        client = await server.client()
        with pytest.raises(RequestTooLargeError, match=rf"'/a' has \d+ .* at most {OVER - 1}"):
            await client.set("/a", bytes(OVER))


async def test_invalid_arguments_do_not_end_the_connection() -> None:
    async with Zk() as server:
        client = await server.client()
        states: list[SessionState] = []
        client.add_listener(states.append)
        wrong: Any = "text"
        for call in (
            lambda: client.set("/", wrong),
            lambda: client.create("/a", wrong),
            lambda: client.get(b"/a"),  # type: ignore[arg-type]
        ):
            with pytest.raises(TypeError, match=r"must be (bytes|str)"):
                await call()
        with pytest.raises(TypeError):
            client.transaction().set_data("/", wrong)
        entries = [make_digest_acl(f"user{number}", "secret") for number in range(65)]
        for call in (
            lambda: client.create("/a", acl=entries),
            lambda: client.delete("/a", version=1 << 31),
            lambda: client.delete("/a", version=wrong),
        ):
            with pytest.raises(BadArgumentsError):
                await call()
        with pytest.raises(ZkError, match="no-slash"):
            await client.get("no-slash")
        assert states == []


async def test_a_transaction_with_hundreds_of_long_paths_fits() -> None:
    async with Zk() as server:
        client = await server.client()
        transaction = client.transaction()
        paths = [f"/{'long-name-' * 100}{number}" for number in range(300)]
        for path in paths:
            transaction.create(path, b"x")
        assert await transaction.commit() == paths
        assert set(await client.get_children("/")) >= {path[1:] for path in paths}


@needs(LIMIT)
async def test_the_limit_is_the_setting_of_the_server() -> None:
    async with Zk(jute_max_frame_bytes=10_000) as server:
        client = await server.client()
        await client.create("/a", bytes(9_000))
        with pytest.raises(RequestTooLargeError, match="10000"):
            await client.create("/b", bytes(10_001))
        assert client.connected


async def test_the_client_accepts_what_the_server_may_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("duolog.zk.keeper.MAX_FRAME_BYTES", 16 * 1024)
    async with Zk() as server:
        client = await server.client()
        data = bytes(500_000)
        await client.create("/a", data)
        assert (await client.get("/a"))[0] == data
