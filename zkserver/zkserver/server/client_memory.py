"""Limits the memory that clients hold with unread output and incomplete requests.

Watch events cannot wait for a client, so its output grows while it does not read. All connections
share one budget for that. A connection is closed only if the budget is exceeded, and the one with
the largest debt goes first. One reply and one request of the usual maximum size are no debt, so
that any number of clients can read or write the same large znode at once.
"""

import asyncio
from collections import deque
from typing import Final

from duolog_protocol.codec import Piece
from duolog_protocol.errors import RemoteProtocolError
from duolog_runtime.net.connection import ServerLink

FREE_BYTES: Final = 1024 * 1024
"""Size up to which the data in a transport, or an incomplete request, is no debt."""
_HIGH_BYTES: Final = 32 * 1024
"""Data in the transport above which the link keeps further output itself. uvloop needs several
hundred bytes for each write that it keeps, which is ten times the size of an event."""
_BLOCK_BYTES: Final = 256 * 1024


class ClientMemory:
    """The budget of all client connections."""

    def __init__(self, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self._debts: dict[BudgetedLink, int] = {}
        """The last known debts. A client may have read some of its output since."""
        self._total_bytes = 0
        self.is_exceeded = False
        """Whether `enforce` may have to close a connection."""

    def update(self, link: BudgetedLink) -> None:
        """Note the present debt of a connection."""
        debt_bytes = link.debt_bytes()
        self._total_bytes += debt_bytes - self._debts.pop(link, 0)
        assert self._total_bytes >= 0, self._total_bytes
        if debt_bytes:
            self._debts[link] = debt_bytes
        self.is_exceeded = self._total_bytes > self._limit_bytes

    def enforce(self) -> None:
        """Close the largest debtors until the others fit. No transport may be calling its link."""
        if self.is_exceeded:
            for link in list(self._debts):
                self.update(link)
        while self.is_exceeded:
            link = max(self._debts, key=self._debts.__getitem__)
            text = (
                f"slow clients hold more than max_client_memory_bytes={self._limit_bytes}; this "
                f"client holds the most, {self._debts[link]} bytes"
            )
            link.abort(RemoteProtocolError(text))


class BudgetedLink(ServerLink):
    """A client connection that reports its debt. Its creator sets `memory`."""

    __slots__ = ("_blocks", "_is_released", "_kept_bytes", "memory")
    memory: ClientMemory

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        self._blocks: deque[bytearray] | None = None
        """Output that waits until the transport accepts more."""
        self._kept_bytes = 0
        self._is_released = False
        super().connection_made(transport)
        if self.transport is not None and not self.closed:
            self.transport.set_write_buffer_limits(high=_HIGH_BYTES, low=_HIGH_BYTES // 4)

    def debt_bytes(self) -> int:
        """Return the memory of this connection that counts against the budget."""
        if self._is_released or self.transport is None:
            return 0
        unsent_bytes = max(self.transport.get_write_buffer_size() - FREE_BYTES, 0)
        incomplete_bytes = max(self.endpoint.pending_bytes - FREE_BYTES, 0)
        return self._kept_bytes + unsent_bytes + incomplete_bytes

    def _report(self) -> None:
        was_exceeded = self.memory.is_exceeded
        self.memory.update(self)
        if self.memory.is_exceeded and not was_exceeded:
            self._loop.call_soon(self.memory.enforce)

    def on_incomplete(self) -> None:
        """See `ServerLink`."""
        if self.endpoint.pending_bytes > FREE_BYTES:
            self._report()

    def pause_writing(self) -> None:
        """Called by the transport."""
        super().pause_writing()
        self._report()

    def keep_unsent(self, pieces: list[Piece]) -> bool:
        """See `Link`."""
        assert self.transport is not None, self.peer
        limit = self.max_unsent_bytes
        if limit and self._kept_bytes + self.transport.get_write_buffer_size() > limit:
            self.abort(RemoteProtocolError(f"the peer is too slow: over {limit} bytes are unread"))
            return True
        if self._blocks is None:
            self._blocks = deque()
        blocks = self._blocks
        for piece in pieces:
            if not blocks or len(blocks[-1]) >= _BLOCK_BYTES:
                blocks.append(bytearray())
            blocks[-1] += piece
            self._kept_bytes += len(piece)
        self._report()
        return True

    def resume_writing(self) -> None:
        """Called by the transport."""
        self._writing_paused = False
        while self._blocks and not self._writing_paused:
            self._write_block(self._blocks.popleft())
        self._report()
        if not self._writing_paused:
            super().resume_writing()

    def _write_block(self, block: bytearray) -> None:
        assert self.transport is not None, self.peer
        self._kept_bytes -= len(block)
        self.sent_bytes += len(block)
        if not self.transport.is_closing():
            self.transport.write(block)

    def close(self, reason: BaseException | None = None) -> None:
        """See `Link`."""
        if not self.closed:
            self.flush()
        while self._blocks:
            self._write_block(self._blocks.popleft())
        super().close(reason)

    def abort(self, reason: BaseException | None = None) -> None:
        """See `Link`."""
        self._release()
        super().abort(reason)

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called by the transport, once."""
        self._release()
        super().connection_lost(exc)

    def _release(self) -> None:
        self._is_released = True
        self._blocks, self._kept_bytes = None, 0
        self.memory.update(self)
