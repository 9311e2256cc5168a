"""The pace of a connection that gets large responses, and the size of its next one.

A large response occupies the event loop for milliseconds. While other connections are active, a
reader of a backlog therefore gets smaller ones. Each of them costs that reader a round trip, so
their size grows with its distance.
"""

import asyncio
from enum import IntEnum
from math import inf
from typing import Final

from duolog_runtime.net.connection import ServerLink

from .neighbours import Neighbours

UNLIMITED: Final = 1 << 61
FAIR_BYTES: Final = 1024 * 1024
"""Size of a response to a near reader while other connections are active."""
FAIR_BYTES_PER_S: Final = 200_000_000
"""Smaller responses leave a distant reader at least this rate."""
QUICK_BYTES_PER_S: Final = 1_000_000
_TELLING_BYTES: Final = 512 * 1024
"""The delivery of a smaller response proves nothing, because the peer's system can take it."""
_SLOW_SOCKET_BYTES: Final = 64 * 1024
"""Unsent data in the socket of a slow reader. The system would take megabytes for each of them,
which count against a container's memory, but not against the broker's budget."""
_UNLIMITED_SOCKETS: Final = 8
"""Number of slow readers without that limit, which doubles the cost of a response."""


class ReadingPace(IntEnum):
    """How soon a connection gives the memory of a response back."""

    QUICK = 0
    UNKNOWN = 1
    SLOW = 2


class BulkReader:
    """An attachment of a consumer's connection from its first large response on, by this class."""

    outlives_rules = True

    def __init__(self, link: ServerLink, neighbours: Neighbours) -> None:
        self._link = link
        self._neighbours = neighbours
        self._loop = asyncio.get_running_loop()
        self.pace = ReadingPace.SLOW
        self._socket_bytes = 0
        self._quick_until_s = 0.0
        self._delivery_check: asyncio.TimerHandle | None = None
        self._was_delivered_quickly = False
        self._drained_s = -inf
        self._round_trip_s = inf
        """The shortest time from the end of a large response to the next fetch."""
        self._has_tried_fair_size = False

    def on_sent(self, size_bytes: int) -> None:
        """Record the start of a large response."""
        self._quick_until_s = self._loop.time() + size_bytes / QUICK_BYTES_PER_S
        self._end_delivery_check()
        if self.pace is not ReadingPace.QUICK and size_bytes >= _TELLING_BYTES:
            self._delivery_check = self._loop.call_at(self._quick_until_s, self._check_delivery)
        slow_readers, socket_bytes = self._neighbours.slow_readers, 0
        if self.pace is ReadingPace.QUICK:
            slow_readers.discard(self)
        else:
            slow_readers.add(self)
            if len(slow_readers) > _UNLIMITED_SOCKETS:
                socket_bytes = _SLOW_SOCKET_BYTES
        if socket_bytes != self._socket_bytes:
            self._socket_bytes = socket_bytes
            self._link.limit_socket_queue(socket_bytes)

    def _check_delivery(self) -> None:
        """Tell a quick link from a slow one, if the program takes long to fetch again."""
        self._was_delivered_quickly = self._link.delivered_bytes() >= self._link.sent_bytes

    def _end_delivery_check(self) -> None:
        self._was_delivered_quickly = False
        if self._delivery_check is not None:
            self._delivery_check.cancel()
            self._delivery_check = None

    def on_drained(self) -> None:
        """Record that the socket has taken that response."""
        self._drained_s = self._loop.time()
        if self._drained_s > self._quick_until_s:
            self.pace = ReadingPace.SLOW

    def on_fetch(self) -> int:
        """Record the arrival of a fetch, and return the fair size of its response."""
        now_s = self._loop.time()
        if now_s < self._quick_until_s or self._was_delivered_quickly:
            self.pace = ReadingPace.QUICK
        self._round_trip_s = min(self._round_trip_s, now_s - self._drained_s)
        if not self._neighbours.are_active(id(self._link), now_s):
            return UNLIMITED
        if not self._has_tried_fair_size:  # so far, the time includes the decoding of large ones
            self._has_tried_fair_size = True
            return FAIR_BYTES
        distant_bytes = min(self._round_trip_s * FAIR_BYTES_PER_S, UNLIMITED)
        return max(FAIR_BYTES, int(distant_bytes))

    def close(self) -> None:
        """See `Attachment`."""
        self._end_delivery_check()
        self._neighbours.slow_readers.discard(self)
