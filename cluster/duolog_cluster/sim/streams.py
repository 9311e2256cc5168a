"""TCP-like byte streams between simulated processes: simulated asyncio transports and servers.

This module takes the place of a socket between an `asyncio.Protocol` object and a connection of the
simulated network (the class `Link`). It implements ports, refused connections, paused reading, and
flow control for a slow reader.

The first message on a new connection names the port to connect to. The answer to it tells whether a
process listens on that port.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, cast

from .network import Link

SOCKET_BYTES: Final = 256 * 1024
"""Unread bytes that the two sockets buffer together; the transport buffers the rest."""


class SocketOwner(Protocol):
    """The part of `process.SimProcess` that its listeners and transports use."""

    listeners: dict[int, SimListener]
    transports: dict[Link, SimTransport]

    @property
    def ip(self) -> str: ...

    @property
    def loop(self) -> asyncio.AbstractEventLoop: ...

    def post(self, callback: Callable[..., object], *args: Any) -> None: ...


class Open(NamedTuple):
    """The first message of a link: the port to connect to, and the port of the caller."""

    port: int
    source_port: int


class Accepted(NamedTuple):
    """The answer if a process listens on the port."""


class SimListener:
    """A listening port. Implements the interface of `asyncio.Server`."""

    def __init__(
        self, process: SocketOwner, factory: Callable[[], asyncio.BaseProtocol], port: int
    ) -> None:
        self._process = process
        self.factory = factory
        self.port = port
        self._serving = False

    @property
    def sockets(self) -> tuple[_Socket, ...]:
        """A socket with the listener's address while the port is open."""
        return (_Socket(self._process.ip, self.port),) if self.is_open else ()

    @property
    def is_open(self) -> bool:
        """Whether this listener still has its port."""
        return self._process.listeners.get(self.port) is self

    def is_serving(self) -> bool:
        """Whether connections are accepted."""
        return self._serving and self.is_open

    async def start_serving(self) -> None:
        """Accept connections."""
        self._serving = True

    def close(self) -> None:
        """Release the port. Established connections stay open."""
        if self.is_open:
            del self._process.listeners[self.port]

    async def serve_forever(self) -> None:
        """See asyncio: serve until this coroutine is cancelled, which closes the listener."""
        await self.start_serving()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            self.close()

    async def wait_closed(self) -> None:
        """Return immediately, because `close` takes effect immediately."""

    async def __aenter__(self) -> SimListener:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _Socket(NamedTuple):
    ip: str
    port: int

    def getsockname(self) -> tuple[str, int]:
        return (self.ip, self.port)


class SimTransport(asyncio.Transport):
    """One end of a connection."""

    def __init__(
        self,
        process: SocketOwner,
        link: Link,
        protocol: asyncio.BaseProtocol,
        own: tuple[str, int],
        peer: tuple[str, int],
    ) -> None:
        super().__init__({"peername": peer, "sockname": own})
        self._process = process
        self._link = link
        self._protocol = protocol
        self._other: SimTransport | None = None
        """The transport of the other end, which is informed of reads; None if there is none."""
        self._incoming: deque[bytes] = deque()
        """Received data that is not read yet; an empty entry marks the end of the connection."""
        self._reading = True
        self._is_lost = False
        self._unread_bytes = 0
        """Bytes sent by this end that the other end has not read."""
        self._high, self._low = 64 * 1024, 16 * 1024
        self._writing_paused = False

    def start(self) -> None:
        """Connect the two transports and call `connection_made` of the protocol."""
        other = self._link.other
        peer_process = cast("SocketOwner", other.endpoint)
        found = peer_process.transports.get(other)
        if found is not None:
            self._other, found._other = found, self
        self._protocol.connection_made(self)

    # ---- reading --------------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Take data from the network."""
        self._incoming.append(data)
        self._feed_protocol()

    def end(self) -> None:
        """Handle the end of the connection, after the data that arrived before it."""
        self._incoming.append(b"")
        self._feed_protocol()

    def _feed_protocol(self) -> None:
        while self._incoming and self._reading and not self._is_lost:
            data = self._incoming.popleft()
            if not data and self._link.is_broken:
                self._lose(ConnectionResetError("the connection was lost"))
                return
            try:
                if not data:
                    protocol = cast(asyncio.Protocol, self._protocol)
                    protocol_closes = protocol.eof_received()
                    if not protocol_closes:
                        self._close()
                    return
                unread = self._feed(data)
            except Exception as error:
                self._process.loop.call_exception_handler(
                    {"message": "a protocol failed", "exception": error, "protocol": self._protocol}
                )
                self.abort()
                return
            if unread:
                self._incoming.appendleft(unread)
            if self._other is not None:
                self._other.was_read(len(data) - len(unread))

    def _feed(self, data: bytes) -> bytes:
        """Pass data to the protocol. Return the part that it did not accept yet."""
        protocol = self._protocol
        if not isinstance(protocol, asyncio.BufferedProtocol):
            cast(asyncio.Protocol, protocol).data_received(data)
            return b""
        view = memoryview(data)
        while view and self._reading and not self._is_lost:
            with memoryview(protocol.get_buffer(len(view))) as buffer:  # the protocol may resize it
                count = min(len(buffer), len(view))
                buffer[:count] = view[:count]
            protocol.buffer_updated(count)
            protocol, view = cast(asyncio.BufferedProtocol, self._protocol), view[count:]
        return bytes(view)

    def is_reading(self) -> bool:
        """See asyncio."""
        return self._reading and not self._is_lost

    def pause_reading(self) -> None:
        """See asyncio."""
        self._reading = False

    def resume_reading(self) -> None:
        """See asyncio."""
        if not self._reading:
            self._reading = True
            self._process.loop.call_soon(self._feed_protocol)

    # ---- writing --------------------------------------------------------------------------------

    def write(self, data: Any) -> None:
        """See asyncio."""
        if self._is_lost or not data:
            return
        if not self._link.is_open:  # the other end has closed and answers data with a reset
            error = ConnectionResetError("the other end has closed the connection")
            self._process.loop.call_soon(self._lose, error)
            return
        piece = bytes(data)
        self._unread_bytes += len(piece)
        self._link.send(piece)
        if not self._writing_paused and self.get_write_buffer_size() > self._high:
            self._writing_paused = True
            self._protocol.pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        """See asyncio."""
        self.write(b"".join(list_of_data))

    def was_read(self, count: int) -> None:
        """Record that the other end has read `count` bytes."""
        self._unread_bytes -= count
        if self._writing_paused and self.get_write_buffer_size() <= self._low:
            self._writing_paused = False
            self._process.post(self._resume_writing)

    def _resume_writing(self) -> None:
        if not self._writing_paused and not self._is_lost:
            self._protocol.resume_writing()

    def get_write_buffer_size(self) -> int:
        """See asyncio: the number of bytes that the sockets cannot buffer."""
        return max(0, self._unread_bytes - SOCKET_BYTES)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See asyncio."""
        self._high = 64 * 1024 if high is None else high
        self._low = self._high // 4 if low is None else low

    def can_write_eof(self) -> bool:
        """Return False: half-closed connections are not supported."""
        return False

    # ---- closing --------------------------------------------------------------------------------

    def is_closing(self) -> bool:
        """See asyncio."""
        return self._is_lost

    def close(self) -> None:
        """See asyncio: data that was written before still arrives."""
        self._close()

    def abort(self) -> None:
        """See asyncio."""
        self._close()

    def forget(self) -> None:
        """Stop calling the protocol, because its process has ended."""
        self._is_lost = True

    def _close(self) -> None:
        if not self._is_lost:
            self._link.close()
            self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        if self._is_lost:
            return
        self._is_lost = True
        self._incoming.clear()
        if self._other is not None:
            self._other._other, self._other = None, None
        self._process.transports.pop(self._link, None)
        self._process.loop.call_soon(self._protocol.connection_lost, error)

    def get_protocol(self) -> asyncio.BaseProtocol:
        """See asyncio."""
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """See asyncio."""
        self._protocol = protocol
