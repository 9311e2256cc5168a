"""Limits the rate of a client's connection, and adds a delay.

A layer between the server's link and its socket holds the bytes back, below TLS. Clients keep the
server's own address, so they cannot bypass the fault as they bypass a proxy.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, cast

from duolog_runtime.net.connection import ServerLink
from duolog_runtime.security.tls import TlsLayer

from ..member import Member
from .request_faults import RequestFault, RequestFaults

_TICK_SECONDS: Final = 0.004
_QUEUE_SECONDS: Final = 0.05
"""The layer reads no more from the client than the link carries in this time."""
_READ_BYTES: Final = 256 * 1024
_WINDOW_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of the data that waits for its delay, in each direction."""
_UNLIMITED_RATE: Final = 1e12
_LAYER: Final = "duolog.slow_layer"
"""The name under which `get_extra_info` returns the layer."""


def slow_down(link: ServerLink, client_id: str, member: Member, faults: RequestFaults) -> None:
    """Apply the faults of `slow_connections` that select a connection. Idempotent."""
    for fault in faults.active:
        if fault.action != "slow" or not fault.is_active or link.closed:
            continue
        if fault.client_id in (None, client_id) and fault.broker in (None, member):
            layer = _layer_of(link)
            if fault not in layer.faults and faults.hits(fault):
                layer.faults.append(fault)


def _layer_of(link: ServerLink) -> _SlowLayer:
    assert link.transport is not None, link.peer
    if link.transport.get_extra_info(_LAYER) is None:
        if isinstance(link.transport, TlsLayer):
            link.transport.wrap_socket(lambda below: _SlowLayer(below, link.writing_paused))
        else:
            link.transport = _SlowLayer(link.transport, link.writing_paused)
    return cast(_SlowLayer, link.transport.get_extra_info(_LAYER))


class _Direction:
    """The bytes of one direction. They first wait for the rate, and then for the delay."""

    def __init__(self, deliver: Callable[[memoryview], int], *, is_open: bool) -> None:
        """`deliver` returns how many bytes it has taken."""
        self._deliver = deliver
        self.is_open = is_open
        """Whether the receiver takes bytes."""
        self.queued = bytearray()
        self.size_bytes = 0
        self._delayed: deque[tuple[float, memoryview]] = deque()
        self._sent_until_s = 0.0

    def add(self, data: Any, now_s: float) -> None:
        """Take bytes from the sender."""
        if not self.queued:
            self._sent_until_s = max(self._sent_until_s, now_s - _TICK_SECONDS)
        self.queued += data
        self.size_bytes += len(data)

    def advance(self, now_s: float, rate: float, delay_s: float) -> None:
        """Deliver the bytes whose time has come."""
        room_bytes = _WINDOW_BYTES - self.size_bytes + len(self.queued)
        if not self.is_open:
            return
        # A link that had to wait saves little of that time for later.
        self._sent_until_s = max(self._sent_until_s, now_s - _QUEUE_SECONDS - 1 / rate)
        count = min(int((now_s - self._sent_until_s) * rate), len(self.queued), room_bytes)
        if count > 0:
            self._delayed.append((now_s, memoryview(self.queued[:count])))
            del self.queued[:count]
            self._sent_until_s += count / rate
        while self.is_open and self._delayed and self._delayed[0][0] + delay_s <= now_s:
            sent_s, data = self._delayed.popleft()
            count = self._deliver(data)
            self.size_bytes -= count
            if count < len(data):
                self._delayed.appendleft((sent_s, data[count:]))


class _SlowLayer(asyncio.Transport, asyncio.BufferedProtocol):
    """The transport of the layer above, and the protocol of the socket's transport."""

    def __init__(self, below: asyncio.Transport, is_writing_paused: bool) -> None:
        super().__init__()
        self.faults: list[RequestFault] = []
        self._loop = asyncio.get_running_loop()
        self._below = below
        self._above = cast(asyncio.BufferedProtocol, below.get_protocol())
        self._requests = _Direction(self._to_server, is_open=below.is_reading())
        self._responses = _Direction(self._to_client, is_open=not is_writing_paused)
        self._buffer = memoryview(b"")
        self._is_writing_paused = is_writing_paused
        self._has_client_closed = False
        self._is_closing = False
        self._is_due = False
        self._tick: asyncio.TimerHandle | None = None
        below.set_protocol(self)

    def _rate(self) -> float:
        return min([_UNLIMITED_RATE, *(each.bytes_per_second for each in self.faults)])

    def _queue_bytes(self) -> int:
        return min(int(self._rate() * _QUEUE_SECONDS) + 1, _WINDOW_BYTES)

    def _advance_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(self._advance)

    def _advance(self) -> None:
        self._is_due = False
        if self._tick is not None:
            self._tick.cancel()
        self.faults = [each for each in self.faults if not each.is_removed]
        delay_s = sum(each.seconds for each in self.faults) / 2
        directions = self._requests, self._responses
        try:
            for each in directions:
                each.advance(self._loop.time(), self._rate(), delay_s)
        except BaseException:
            self.abort()  # as the event loop does when a protocol fails
            raise
        if self._has_client_closed and self._requests.is_open and not self._requests.size_bytes:
            self._is_closing = True
        if self._is_closing and not self._responses.size_bytes:
            self._below.close()
        if self._below.is_closing():
            return
        self._control_flow()
        if any(each.size_bytes and each.is_open for each in directions):
            self._tick = self._loop.call_later(_TICK_SECONDS, self._advance)

    def _control_flow(self) -> None:
        has_room = len(self._requests.queued) < self._queue_bytes()
        if has_room and not self._has_client_closed:
            self._below.resume_reading()
        if self._is_writing_paused and self._responses.is_open and not self._responses.queued:
            self._is_writing_paused = False
            self._above.resume_writing()

    def _to_server(self, data: memoryview) -> int:
        if self.is_closing():
            return len(data)
        with memoryview(self._above.get_buffer(len(data))) as buffer:  # its owner may resize it
            count = min(len(buffer), len(data))
            buffer[:count] = data[:count]
        self._above.buffer_updated(count)
        return count

    def _to_client(self, data: memoryview) -> int:
        if not self._below.is_closing():
            self._below.write(data)
        return len(data)

    # ---- called by the socket's transport -------------------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:
        size_bytes = min(self._queue_bytes(), _READ_BYTES)
        if len(self._buffer) != size_bytes:
            self._buffer = memoryview(bytearray(size_bytes))
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._requests.add(self._buffer[:nbytes], self._loop.time())
        if len(self._requests.queued) >= self._queue_bytes():
            self._below.pause_reading()
        self._advance_soon()

    def eof_received(self) -> bool:
        self._has_client_closed = True
        self._advance_soon()
        return True

    def pause_writing(self) -> None:
        self._responses.is_open = False

    def resume_writing(self) -> None:
        self._responses.is_open = True
        self._advance_soon()

    def connection_lost(self, exc: Exception | None) -> None:
        self._above.connection_lost(exc)

    # ---- called by the layer above --------------------------------------------------------------

    def write(self, data: Any) -> None:
        self._responses.add(data, self._loop.time())
        self._advance_soon()
        if not self._is_writing_paused and len(self._responses.queued) > _READ_BYTES:
            self._is_writing_paused = True
            self._above.pause_writing()

    def get_write_buffer_size(self) -> int:
        return self._responses.size_bytes + self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self if name == _LAYER else self._below.get_extra_info(name, default)

    def is_reading(self) -> bool:
        return self._requests.is_open

    def pause_reading(self) -> None:
        self._requests.is_open = False

    def resume_reading(self) -> None:
        self._requests.is_open = True
        self._advance_soon()

    def is_closing(self) -> bool:
        return self._is_closing or self._below.is_closing()

    def close(self) -> None:
        self._is_closing = True
        self._advance_soon()

    def abort(self) -> None:
        self._below.abort()
