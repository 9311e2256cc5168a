"""The event loop of one test server. It can cut the connections to simulate a network partition."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from duolog_runtime.system import selector_loop_type

if TYPE_CHECKING:
    from asyncio import SelectorEventLoop as _Loop
else:
    try:
        from uvloop import Loop as _Loop
    except ImportError:
        _Loop = selector_loop_type()

_CUT_POLL_SECONDS: Final = 0.01


class ServerLoop(_Loop):
    """An event loop that records the ports it opens and the connections it makes."""

    is_isolated = False
    """Whether connections to and from the other servers are cut."""

    def __init__(self) -> None:
        super().__init__()
        self.ports: set[int] = set()
        self.outgoing: dict[asyncio.Transport, int] = {}
        """The connections to other servers, with their ports."""
        self.peers: WeakSet[ServerLoop] = WeakSet()
        """The loops of the servers of the same cluster."""

    async def create_server(self, *arguments: Any, **options: Any) -> Any:
        """Listen, and record the port."""
        server = await super().create_server(*arguments, **options)
        self.ports |= {each.getsockname()[1] for each in server.sockets}
        return server

    async def create_connection(  # type: ignore[override]
        self, factory: Callable[[], Any], host: str, port: int, **options: Any
    ) -> Any:
        """Connect. While the way is cut, the attempt gets no answer."""
        while self._is_cut(port):  # noqa: ASYNC110 - another thread ends the cut
            await asyncio.sleep(_CUT_POLL_SECONDS)
        transport, protocol = await super().create_connection(factory, host, port, **options)
        kept = {each: to for each, to in self.outgoing.items() if not each.is_closing()}
        self.outgoing = kept | {transport: port}
        if self._is_cut(port):
            self.call_soon(transport.abort)
        return transport, protocol

    def _is_cut(self, port: int) -> bool:
        if port in self.ports:
            return False
        return any(port in x.ports and (self.is_isolated or x.is_isolated) for x in self.peers)

    def abort_connections(self) -> None:
        """Abort the connections that the server has made, as the end of its process would."""
        for transport in self.outgoing:
            if not transport.is_closing():
                transport.abort()

    def break_cut_connections(self) -> None:
        """Abort the connections from or to an isolated server."""
        for transport, port in self.outgoing.items():
            if self._is_cut(port) and not transport.is_closing():
                transport.abort()
