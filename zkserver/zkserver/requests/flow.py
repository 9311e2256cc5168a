"""Back-pressure: stops reading from client connections while too many requests are unanswered.

There are limits per connection and for all connections together. Reading continues once the load is
below half of each limit, so that connections are not paused and resumed all the time. Source:
ZooKeeper's `globalOutstandingLimit`.
"""

from collections.abc import Iterator
from typing import Final

from .config import CoreConfig
from .connection import Connection
from .txn_queue import TxnQueue

MAX_FORWARDED_REQUESTS: Final = 4_000
"""Twice `forwarding.MAX_SENT_REQUESTS`. A longer queue would only delay a learner's clients."""


class Flow:
    """The limits, and the connections that are paused because of them."""

    def __init__(self, config: CoreConfig, txn_queue: TxnQueue) -> None:
        self._config = config
        self._txn_queue = txn_queue
        self.paused: Final[dict[Connection, None]] = {}
        """Paused connections, in the order in which they were paused."""
        self.waiting_bytes = 0
        """Size of the data of all writes that wait behind another request of their connection."""
        self.forwarded_count = 0
        """Number of requests that were forwarded to the leader and are not answered."""
        self.forwarded_bytes = 0
        """Encoded size of those requests."""

    def must_pause(self, connection: Connection) -> bool:
        """Return whether to stop reading from a connection, and if so, mark it as paused."""
        config = self._config
        if (
            connection.outstanding_count() < config.max_outstanding_per_connection
            and connection.waiting_bytes < config.max_waiting_bytes_per_connection
            and not self._is_loaded(1)
        ):
            return False
        if connection.paused or connection.closed:
            return False
        connection.paused = True
        self.paused[connection] = None
        return True

    def resumed(self) -> Iterator[Connection]:
        """Yield the connections to read from again; they are no longer marked as paused."""
        if self._is_loaded(2):
            return
        config = self._config
        for connection in list(self.paused):
            if (
                2 * connection.outstanding_count() < config.max_outstanding_per_connection
                and 2 * connection.waiting_bytes < config.max_waiting_bytes_per_connection
            ):
                connection.paused = False
                del self.paused[connection]
                yield connection

    def paused_for_load(self, max_backlog_bytes: int) -> Iterator[Connection]:
        """Yield connections that are paused because of the server's load, not because the client
        does not read its replies."""
        for connection in self.paused:
            if connection.backlog_bytes < max_backlog_bytes:
                yield connection

    def forget(self, connection: Connection) -> None:
        """Remove a connection that has ended."""
        self.paused.pop(connection, None)

    def clear(self) -> None:
        """Reset, when no connection is left and nothing is outstanding."""
        self.paused.clear()
        self.waiting_bytes = self.forwarded_count = self.forwarded_bytes = 0

    def _is_loaded(self, share: int) -> bool:
        """Return whether the outstanding requests reach 1/`share` of the limits."""
        config = self._config
        return (
            share * (self._txn_queue.count + self.forwarded_count)
            >= config.max_outstanding_requests
            or share * (self._txn_queue.bytes_count + self.waiting_bytes + self.forwarded_bytes)
            >= config.max_outstanding_bytes
            or share * self.forwarded_count >= MAX_FORWARDED_REQUESTS
        )
