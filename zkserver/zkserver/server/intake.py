"""Limits the time that client requests take in one turn of the event loop, and shares it fairly.

One read of a socket can hold ten thousand requests, and one turn reads all sockets. A burst would
thus keep a server from answering its peers for so long that they elect another leader. Once a turn
has had its time, a connection therefore keeps what it has read as an undecoded *backlog*, and stops
reading. The following turns serve the backlogs in rotation, one slice at a time.

The module `requests.flow` limits the requests that are decoded and not yet answered.
"""

import asyncio
from collections import deque
from typing import Final

from duolog_runtime.clocks import Clock

from .client_memory import BudgetedLink

TURN_MS: Final = 20
"""Time for requests in one turn. Reads of up to `MIN_SLICE_BYTES` get as much again, so that pings
and light clients don't wait for the backlogs."""
MIN_SLICE_BYTES: Final = 512
MAX_SLICE_BYTES: Final = 32 * 1024
"""Maximum input that is decoded at once. The waiting connections divide it among themselves."""
LARGE_FRAME_BYTES: Final = 128 * 1024


class Intake:
    """The time of the current turn, and the connections that wait for a later one."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Clock) -> None:
        self.clock = clock
        self._loop = loop
        self._waiting: deque[PacedLink] = deque()
        self._spent_ms = 0
        self._is_scheduled = False
        self.is_busy = False
        """Whether this turn has had its time, or connections are waiting."""

    def admits(self, size_bytes: int) -> bool:
        """Return whether a read of this size may be served at once."""
        if self.is_busy:
            return size_bytes <= MIN_SLICE_BYTES and self._spent_ms < 2 * TURN_MS
        return size_bytes <= MAX_SLICE_BYTES

    def charge(self, elapsed_ms: int) -> None:
        """Count time that requests have taken."""
        self._spent_ms += elapsed_ms
        self.is_busy |= self._spent_ms >= TURN_MS

        # A callback in every turn would slow single requests down, so short turns add up.
        if 2 * self._spent_ms >= TURN_MS:
            self._schedule()

    def enqueue(self, link: PacedLink) -> None:
        """Give a connection its next slice after those that are waiting."""
        self._waiting.append(link)
        self.is_busy = True
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._begin_turn)

    def _begin_turn(self) -> None:
        self._is_scheduled = False
        self._spent_ms = 0
        waiting = self._waiting
        if waiting:
            self._schedule()

        while waiting and self._spent_ms < TURN_MS:
            slice_bytes = max(MAX_SLICE_BYTES // len(waiting), MIN_SLICE_BYTES)
            waiting.popleft().serve_slice(slice_bytes)
        self.is_busy = bool(waiting) or self._spent_ms >= TURN_MS


class PacedLink(BudgetedLink):
    """A client connection whose input can wait for its turn."""

    __slots__ = ("_backlog", "_intake", "_is_paused", "_is_queued")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        self._intake: Intake | None = None
        self._backlog = bytearray()
        self._is_queued = False
        self._is_paused = False
        """Whether the owner wants no requests. A backlog also keeps the socket from being read."""
        super().connection_made(transport)

    def pace(self, intake: Intake) -> None:
        """Take turns with other connections from now on. The protocol must not change any more."""
        self._intake = intake

    def get_buffer(self, sizehint: int) -> memoryview | bytearray:
        """Called by the event loop."""
        buffer = self.endpoint.get_buffer()
        if self._intake is not None and self._intake.is_busy:
            return memoryview(buffer)[:MAX_SLICE_BYTES]  # the rest waits in the socket
        return buffer

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the event loop."""
        intake = self._intake
        if intake is None:
            super().buffer_updated(nbytes)
        elif not self._backlog and (intake.admits(nbytes) or self._is_in_long_frame(intake)):
            self._serve(intake, nbytes)
        else:
            self._backlog += self.endpoint.get_buffer()[:nbytes]
            super().pause_reading()
            self._proceed()

    def _is_in_long_frame(self, intake: Intake) -> bool:
        """Such a frame has a buffer of its own, so the read completes at most one request."""
        return not intake.is_busy and self.endpoint.pending_bytes > LARGE_FRAME_BYTES

    def _serve(self, intake: Intake, size_bytes: int) -> None:
        begun_ms = intake.clock.now_ms()
        super().buffer_updated(size_bytes)
        if elapsed_ms := intake.clock.now_ms() - begun_ms:
            intake.charge(elapsed_ms)

    def serve_slice(self, slice_bytes: int) -> None:
        """Decode and serve the start of the backlog, with at least one request if it has one."""
        assert self._intake is not None, self.peer
        endpoint = self.endpoint
        while self._backlog and not (self.closed or self._is_paused):
            incomplete_bytes = endpoint.pending_bytes
            with memoryview(endpoint.get_buffer()) as buffer:
                size_bytes = min(
                    max(slice_bytes, incomplete_bytes), len(buffer), len(self._backlog)
                )
                buffer[:size_bytes] = self._backlog[:size_bytes]
            del self._backlog[:size_bytes]

            try:
                self._serve(self._intake, size_bytes)
            except BaseException:
                self.abort()  # as a transport does; the client must not wait for its backlog
                raise
            if endpoint.pending_bytes < incomplete_bytes + size_bytes:
                break

        self._is_queued = False
        self._proceed()

    def pause_reading(self) -> None:
        """See `ServerLink`. The backlog waits too."""
        self._is_paused = True
        super().pause_reading()

    def resume_reading(self) -> None:
        """See `ServerLink`. The backlog comes first."""
        self._is_paused = False
        self._proceed()

    def _proceed(self) -> None:
        if self.closed or self._is_paused or self._is_queued:
            return
        if self._backlog:
            assert self._intake is not None, self.peer
            self._is_queued = True
            self._intake.enqueue(self)
        else:
            super().resume_reading()
