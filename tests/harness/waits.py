"""Helpers for the tests of several packages."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


async def until(condition: Callable[[], bool], timeout: float = 20.0) -> None:
    """Run the event loop until the condition is true. Raises TimeoutError."""
    async with asyncio.timeout(timeout):
        for _ in range(1_000):
            if condition():
                return
            await asyncio.sleep(0)
        while not condition():  # it depends on another process or thread, which needs the CPU
            await wait(0.001)


async def wait(seconds: float) -> None:
    """Let time pass while other tasks run."""
    passed = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, passed.set)
    await passed.wait()
