"""The connection of this broker to one leader: decides when to connect, and when to send a fetch.

A newly followed partition does not wait for the response to the fetch in progress: the link sends a
new request, which replaces that fetch. The module `links` opens the connection, and the module
`replica_fetcher` builds the requests. The build compiles this module with mypyc.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_protocol.apis import error_message
from duolog_protocol.broker.broker_messages import FETCH, FetchRequest
from duolog_protocol.connection import Response
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import ConnectionLostError, RequestTimeoutError
from duolog_runtime.clocks import Clock
from duolog_runtime.net.connection import ClientLink
from duolog_runtime.net.request_progress import RequestProgress

from ..metadata.metadata_image import BrokerInfo
from .replica_fetcher import ReplicaFetcher
from .replica_table import ReplicaTable

ANSWER_MS: Final = 30_000
"""Time for which an overdue fetch may make no progress before the follower reconnects. It starts
after `replica.fetch.wait.max.ms` (Kafka: `replica.socket.timeout.ms`)."""
LOOK_MS: Final = 1_500
"""Interval at which the follower checks whether an overdue fetch response is making progress."""


class LeaderLink:
    """This follower's connection to one broker that leads some of its partitions."""

    def __init__(
        self,
        fetcher: ReplicaFetcher,
        replicas: ReplicaTable,
        clock: Clock,
        connect: Callable[[LeaderLink, BrokerInfo], None],
    ) -> None:
        """`connect` starts an attempt to connect, which ends with a call of `fetch`."""
        self.fetcher = fetcher
        self._replicas = replicas
        self._clock = clock
        self._connect = connect

        self.broker: BrokerInfo | None = None
        """The leader; None while it is not registered, or the replication does not run."""
        self.link: ClientLink | None = None
        self.address: object = None
        """Address of the leader to which the current connection was opened."""
        self.is_connecting = False
        self.failures = 0
        """Number of consecutive failed attempts to connect."""
        self.retry_at_ms = 0
        """Earliest time for the next attempt to connect."""
        self.denial = ""
        """The leader's message if its ACLs have denied the last fetch."""

        self.in_flight = 0
        """Number of unanswered requests on `link`: at most two."""
        self.timer: asyncio.TimerHandle | None = None
        self._timer_ms = 0
        self._expected_ms = 0
        """Time at which the last fetch's `max_wait_ms` ends, so that its response is due."""
        self._check_ms = 0
        self._progress: RequestProgress | None = None
        self._is_due = False
        """Whether `fetch_soon` has scheduled a fetch."""

    def progress(self) -> object:
        """Return a value that changes with each fetch, and with each byte of its response."""
        if self.link is None:
            return None
        return self._expected_ms, self.in_flight, self.link.endpoint.pending_bytes

    def is_answer_due(self, now_ms: int) -> bool:
        """Return whether the leader is late: a fetch response is due, or connecting isn't done."""
        if not len(self.fetcher):
            return False
        if self.link is None:
            is_retrying = self.failures > 0 and self._replicas.lifecycle.refusal is None
            return self.is_connecting or is_retrying
        return self.in_flight > 0 and now_ms >= self._expected_ms

    def disconnect(self) -> None:
        """Abort the connection, if there is one."""
        link = self.link
        self.link = None
        if link is not None:
            link.abort()

    def fetch_soon(self) -> None:
        """Fetch in the next turn of the event loop, so that one request covers many changes."""
        if not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self.fetch)

    def fetch(self) -> None:
        """Send this follower's next fetch to the leader, connecting first if necessary.

        Also sets the timer that calls this method again, for a retry or to check for a timeout.
        """
        # From here on, `fetch_soon` may schedule another call.
        self._is_due = False
        broker = self.broker
        link = self.link
        fetcher = self.fetcher

        # The leader may be unregistered, or lead none of this broker's partitions.
        if broker is None or not len(fetcher):
            return  # the next change of the metadata calls this method again
        if self._replicas.lifecycle.refusal is not None:
            return  # the leader refuses this broker until it has registered again

        now_ms: int = self._clock.now_ms()
        if link is None:
            # A silent leader has not rewritten its znode since this broker registered, as every
            # running broker does, so its registration may be a leftover.
            if broker.is_silent:
                return  # a rewrite changes the metadata, which calls this method again
            if self.retry_at_ms > now_ms:
                self._wake_at(self.retry_at_ms, now_ms)
            elif not self.is_connecting:
                self.is_connecting = True
                self._connect(self, broker)
            return

        # A late fetch times out only if its connection has stopped making progress. Closing the
        # connection calls this method again, which reconnects.
        if self.in_flight and self._check_ms <= now_ms and self._is_silent(link, now_ms):
            link.abort(RequestTimeoutError(f"{link.peer} did not answer a fetch in time"))
            return

        # The leader holds a fetch until it has records, but answers it when a second one arrives.
        # So a new fetch offset, which acknowledges records, need not wait for the fetch in flight.
        # `due_ms` is when such an offset can be sent, or None if there is none.
        due_ms = fetcher.next_due_ms() if self.in_flight else now_ms
        if self.in_flight < 2 and due_ms is not None and due_ms <= now_ms:
            self._send(link, now_ms)
            due_ms = fetcher.next_due_ms()

        if due_ms is not None and due_ms > now_ms:
            self._wake_at(due_ms, now_ms)
        if self.in_flight:
            self._wake_at(self._check_ms, now_ms)

    def _is_silent(self, link: ClientLink, now_ms: int) -> bool:
        if self._progress is None:
            self._progress = RequestProgress(link, self._expected_ms)
        left_ms = ANSWER_MS - self._progress.idle_ms(now_ms)
        self._check_ms = now_ms + min(left_ms, LOOK_MS)
        return left_ms <= 0

    def _wake_at(self, when_ms: int, now_ms: int) -> None:
        """Make sure that `fetch` runs by `when_ms`. A timer that fires earlier is reused."""
        if self.timer is not None:
            if self._timer_ms <= when_ms:
                return
            self.timer.cancel()
        self._timer_ms = when_ms
        loop = asyncio.get_running_loop()
        self.timer = loop.call_later((when_ms - now_ms) / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self.timer = None
        self.fetch()

    def _send(self, link: ClientLink, now_ms: int) -> None:
        replicas = self._replicas
        request = self.fetcher.next_request(replicas.broker_id, replicas.lifecycle.broker_epoch)
        if request is None:
            return
        try:
            link.send(FETCH, request, partial(self._on_response, link, request), at_once=True)
        except ConnectionLostError:
            return  # the link's close callback fetches again

        self.in_flight += 1
        wait_ms: int = request.max_wait_ms
        self._expected_ms = now_ms + wait_ms
        self._check_ms = self._expected_ms + LOOK_MS
        self._progress = None

    def _on_response(
        self, link: ClientLink, request: FetchRequest, response: Response | None
    ) -> None:
        if self.link is link:
            self.in_flight -= 1
        if response is None:
            return  # the link's close callback fetches again

        header = response.header
        self.denial = ""
        if header.error_code:
            reason = error_message(header) or str(header.error_code)
            if header.error_code == KafkaErrorCode.CLUSTER_AUTHORIZATION_FAILED:
                self.denial = reason
            self.fetcher.on_refused(reason)
        else:
            self.fetcher.on_response(request, response.message)
        self.fetch()
