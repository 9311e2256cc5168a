"""The schema registry of a `Cluster`. It has its own thread, because serializers block."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

from ..extras import require
from .server_thread import ServerThread


class RegistryThread:
    """A running registry. `client` has arguments of `Admin`. Raises Error."""

    def __init__(self, client: dict[str, Any]) -> None:
        require("registry")
        from duolog_registry.server import serving
        from duolog_registry.web.site import Listener

        self._thread, self._stack = ServerThread("registry"), AsyncExitStack()
        self.url = self._thread.call(self._stack.enter_async_context(serving(client, Listener())))

    async def close(self) -> None:
        """Stop the registry."""
        await self._thread.run(self._stack.aclose())
        self._thread.close()
