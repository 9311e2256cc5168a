"""Runs the schema registry of a test cluster on a thread of its own.

Serializers call the registry with blocking HTTP requests, which would deadlock if it shared the
test's event loop.
"""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

from duolog_protocol.errors import Error

from ...extras import require
from ..faults.request_faults import REGISTRY, RequestFaults, after_delays
from ..faults.topic_parts import REASON
from .server_thread import ServerThread


class RegistryThread:
    """A running registry. `client` has arguments of `Admin`. Raises Error."""

    def __init__(
        self,
        client: dict[str, Any],
        faults: RequestFaults,
        port: int,
        *,
        is_anonymous: bool = False,
        **listener: Any,
    ) -> None:
        require("registry")
        from aiohttp import web

        from duolog_registry.server import serving
        from duolog_registry.web.site import Listener, error_response

        @web.middleware
        async def inject(request: web.Request, handler: Any) -> Any:
            delays = []
            try:
                for fault in faults.active:
                    is_for_it = fault.keys == {REGISTRY} and request.path.startswith(
                        fault.topic or ""
                    )
                    if is_for_it and faults.hits(fault):
                        if fault.action == "fail":
                            return error_response(fault.error, REASON)
                        delays.append(fault)
                return await handler(request)
            finally:
                if delays:
                    ended = asyncio.Event()
                    after_delays(delays, ended.set)
                    await ended.wait()

        self._faults = faults
        self._thread, self._stack = ServerThread("registry"), AsyncExitStack()
        address = Listener(port=port, **listener)
        registry = serving(client, address, [inject], is_anonymous=is_anonymous)
        try:
            self.url = self._thread.call(self._stack.enter_async_context(registry))
        except OSError as error:
            self._thread.close()
            raise Error(f"the registry cannot listen on port {port}: {error.strerror}") from error

    async def close(self) -> None:
        """Stop the registry."""
        self._faults.remove_faults()  # a delayed response would hold up the stop
        await self._thread.run(self._stack.aclose())
        self._thread.close()
