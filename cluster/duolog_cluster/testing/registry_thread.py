"""The schema registry of a `Cluster`. It has its own thread, because serializers block."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from typing import Any

from ..extras import require
from .request_faults import REGISTRY, RequestFaults
from .server_thread import ServerThread
from .topic_parts import REASON


class RegistryThread:
    """A running registry. `client` has arguments of `Admin`. Raises Error."""

    def __init__(self, client: dict[str, Any], faults: RequestFaults) -> None:
        require("registry")
        from aiohttp import web

        from duolog_registry.server import serving
        from duolog_registry.web.site import Listener, error_response

        @web.middleware
        async def inject(request: web.Request, handler: Any) -> Any:
            delay_s = 0.0
            try:
                for fault in faults.active:
                    is_for_it = fault.keys == {REGISTRY} and request.path.startswith(
                        fault.topic or ""
                    )
                    if is_for_it and faults.hits(fault):
                        if fault.action == "fail":
                            return error_response(fault.error, REASON)
                        delay_s += fault.seconds
                return await handler(request)
            finally:
                if delay_s:
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self._closing.wait(), delay_s)

        self._closing = asyncio.Event()
        self._thread, self._stack = ServerThread("registry"), AsyncExitStack()
        registry = serving(client, Listener(), [inject])
        self.url = self._thread.call(self._stack.enter_async_context(registry))

    async def close(self) -> None:
        """Stop the registry."""
        self._thread.loop.call_soon_threadsafe(self._closing.set)
        await self._thread.run(self._stack.aclose())
        self._thread.close()
