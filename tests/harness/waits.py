"""Waiting for a condition with a deadline. No other module of the tests sleeps."""

import asyncio
import time
from collections.abc import Callable


async def until(
    condition: Callable[[], object],
    timeout: float = 20.0,
    late: Callable[[], Exception] = TimeoutError,
    *,
    pause_s: float = 0.0,
) -> None:
    """Run the event loop until the condition is true. Raises `late()` after the timeout.

    `pause_s` is the time between two checks of an expensive condition.
    """
    try:
        async with asyncio.timeout(timeout):
            for _ in range(0 if pause_s else 1_000):
                if condition():
                    return
                await asyncio.sleep(0)
            while not condition():  # it depends on another process or thread, which needs the CPU
                await wait(pause_s or 0.001)
    except TimeoutError as error:
        raise late() from error


def poll[T](
    result: Callable[[], T | None],
    timeout: float = 20.0,
    late: Callable[[], Exception] = TimeoutError,
    *,
    pause_s: float = 0.005,
) -> T:
    """Block until the result is true, and return it. Raises `late()` after the timeout."""
    deadline = time.monotonic() + timeout
    while not (found := result()):
        if time.monotonic() > deadline:
            raise late()
        time.sleep(pause_s)
    return found


async def wait(seconds: float) -> None:
    """Let time pass while other tasks run: for the duration of a fault, or the rate of a load."""
    passed = asyncio.Event()
    asyncio.get_running_loop().call_later(seconds, passed.set)
    await passed.wait()


def pause(seconds: float) -> None:
    """Like `wait`, for code without an event loop."""
    time.sleep(seconds)
