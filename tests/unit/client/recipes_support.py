"""Faults at every step of a recipe, and waits for its result."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from duolog import ZkClient

from .zk_support import FaultyConnect, Zk, fault_at

KINDS = ["before", "after"]


async def eventually(condition: Callable[[], Awaitable[bool]]) -> None:
    while not await condition():  # noqa: ASYNC110
        await asyncio.sleep(0)


async def at_every_step(
    server: Zk, kind: str, work: Callable[[ZkClient, int], Awaitable[Any]]
) -> int:
    """Call `work` repeatedly, with the connection broken at request 0, then 1, and so on."""
    for step in range(200):
        faults = FaultyConnect(fault_at(step, kind))
        zk = await server.client(connect=faults)
        await work(zk, step)
        await zk.close()
        if len(faults.sent) <= step:
            return step
    raise AssertionError("the faults never ended")


async def no_children(zk: ZkClient, path: str) -> bool:
    await zk.sync()
    return await zk.get_children(path) == []
