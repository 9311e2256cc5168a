"""Limits the memory of the request bodies of all clients together."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Middleware

from duolog_runtime.net.progress import ProgressTimer

from .requests import Next

LARGE_BYTES: Final = 64 * 1024
MAX_LARGE_BODIES: Final = 8
READ_SECONDS: Final = 10.0
"""Maximum time in which a body makes no progress, or keeps other bodies waiting."""


class _Turns:
    """The places for large bodies."""

    def __init__(self) -> None:
        self._places = asyncio.Semaphore(MAX_LARGE_BODIES)
        self.waiting_count = 0

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        self.waiting_count += 1
        try:
            await self._places.acquire()
        finally:
            self.waiting_count -= 1
        try:
            yield
        finally:
            self._places.release()


def limited_bodies() -> Middleware:
    """Return a middleware that lets requests with a large or unknown body take turns.

    aiohttp stops reading from a connection until a handler consumes its body.
    """
    turns = _Turns()

    @web.middleware
    async def limit(request: web.Request, handler: Next) -> web.StreamResponse:
        is_small = request.content_length is not None and request.content_length <= LARGE_BYTES
        is_plain = "Content-Encoding" not in request.headers
        if not request.body_exists or (is_small and is_plain):
            return await handler(request)
        async with turns.take():
            try:
                await _read(request, turns)
            except TimeoutError:
                text = (
                    f"The upload stalled or blocked other uploads for {READ_SECONDS:g} s; send it "
                    "again"
                )
                raise web.HTTPRequestTimeout(text=text) from None
            return await handler(request)

    return limit


async def _read(request: web.Request, turns: _Turns) -> None:
    """Read the body. Raises TimeoutError."""

    def counted_bytes() -> int:
        return 0 if turns.waiting_count else request.content.total_bytes

    async with asyncio.timeout(None) as limit:
        timer = ProgressTimer(
            asyncio.get_running_loop(),
            READ_SECONDS,
            moved_bytes=counted_bytes,
            on_idle=lambda: limit.reschedule(0),
        )
        try:
            await request.read()
        finally:
            timer.cancel()
