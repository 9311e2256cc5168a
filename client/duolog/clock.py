"""The clocks of the client: monotonic time for deadlines, wall time for record timestamps.

The two are never compared with each other. Simulations pass in their own clock.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Protocol

from duolog_protocol.errors import Error, RequestTimeoutError
from duolog_runtime.clocks import RealClock

ONE_TRY_SECONDS: Final = 2.0
"""Time in which a server must answer a call whose `timeout` is 0."""


class Clock(Protocol):
    """Interface of a source of time."""

    def now_ms(self) -> int:
        """Return monotonic time in ms, for deadlines."""
        ...

    def wall_ms(self) -> int:
        """Return the time in ms since the Unix epoch, for record timestamps."""
        ...


class SystemClock(RealClock):
    """The clocks of the operating system. A test that freezes time changes only the timestamps."""

    __slots__ = ()

    def wall_ms(self) -> int:
        """Return the time in ms since the Unix epoch."""
        return time.time_ns() // 1_000_000


def request_seconds[Timeout: float | None](timeout: Timeout) -> Timeout | float:
    """Return the time limit of a call that needs a response. With 0, it still gets to ask."""
    return ONE_TRY_SECONDS if timeout == 0 else timeout


def request_ms(timeout: float | None, default_ms: int) -> int:
    """Like `request_seconds`, in ms and with a default."""
    return default_ms if timeout is None else round(request_seconds(timeout) * 1000)


@asynccontextmanager
async def within(
    seconds: float | None, late: str, error: type[Error] = RequestTimeoutError
) -> AsyncIterator[asyncio.Timeout]:
    """Cancel the block after `seconds`, and raise `error` with the text `late`."""
    limit = asyncio.timeout(seconds)
    try:
        async with limit:
            yield limit
    except TimeoutError as cause:
        if not limit.expired() and not isinstance(cause, Error):
            raise  # it comes from a function of the program
        raise error(late) from cause
