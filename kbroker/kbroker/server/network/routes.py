"""A shorter way for the Produce requests that producers repeat.

A request that has passed the codec, the guard and the gate of Produce unchanged leaves a route
(`duolog_protocol.kafka.produce_routes`). Later requests with that route skip these steps and go to
a `RoutedHandler`. New metadata or access rules end all routes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from duolog_protocol.broker.broker_messages import PRODUCE
from duolog_protocol.codec import Piece
from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec
from duolog_protocol.kafka.produce_routes import RouteTable
from duolog_protocol.kafka.stream import KafkaFrame
from duolog_runtime.connection import ServerLink

from .client_requests import Replies, RequestOwner

MAX_ROUTES: Final = 16_384
"""Maximum number of routes of all connections; each takes about 1 KB."""
RENEWAL_SECONDS: Final = 10
"""Minimum time after which all routes are forgotten to make room for new ones."""


class RoutedRequests:
    """Requests of one read that have routes and wait for their acknowledgements."""

    __slots__ = ("_connections", "_link", "_place", "_received_ns", "_replies")

    def __init__(self, connections: RequestOwner, link: ServerLink, replies: Replies) -> None:
        self._connections = connections
        self._link = link
        self._replies = replies
        self._place = replies.expect()
        self._received_ns = connections.received_ns

    def send(self, responses: list[Piece], is_last: bool) -> None:
        """Send the responses of the next requests."""
        connections, count = self._connections, len(responses)
        self._replies.send(self._place, responses, is_last)
        connections.counters[PRODUCE.key].durations.add_since(self._received_ns, count)
        connections.finished(self._link, self if is_last else None, count)

    def on_gone(self, forget: Callable[[], None]) -> None:
        """Call `forget` if the connection ends before all requests are answered."""
        self._connections.waits(self._link, self, forget)


class RoutedHandler(Protocol):
    """Appends and acknowledges the batches of requests with routes."""

    def append(
        self, table: RouteTable, frames: Sequence[KafkaFrame], may_answer: bool
    ) -> tuple[list[Piece], list[Any]]:
        """Append the batches of the first frames, up to one that needs the handler of Produce.

        Returns the responses that are ready if `may_answer`, and the appends that follow them.
        """
        ...

    def wait(self, requests: RoutedRequests, table: RouteTable, appends: list[Any]) -> None:
        """Answer the requests of appends when these are acknowledged or have failed."""
        ...


class Routes:
    """The routes of all connections."""

    def __init__(
        self,
        codec: KafkaCodec,
        handler: RoutedHandler,
        image: Callable[[], object],
        now_s: Callable[[], float],
    ) -> None:
        """`image` returns the metadata, which is another object after each change."""
        self.handler = handler
        self._codec = codec
        self._image = image
        self._now_s = now_s
        self._tables: dict[ServerLink, RouteTable] = {}
        self._known_image: object = None
        self._learned_count = 0
        self._cleared_s = 0.0

    def of(self, link: ServerLink) -> RouteTable | None:
        """Return the valid routes of a connection."""
        if self._image() is not self._known_image:
            self.clear()
        return self._tables.get(link)

    def learn(self, link: ServerLink, frame: KafkaFrame, call: KafkaCall) -> bool:
        """Remember a Produce request that has reached the handler at once and unchanged.

        Returns whether the connection has routes.
        """
        if self._learned_count >= MAX_ROUTES and self._now_s() > self._cleared_s + RENEWAL_SECONDS:
            self.clear()
        table = self.of(link) or RouteTable(self._codec, call)
        if self._learned_count < MAX_ROUTES and table.learn(frame, call):
            self._tables[link] = table
            self._learned_count += 1
        return link in self._tables

    def forget(self, link: ServerLink) -> None:
        """Forget the routes of one connection."""
        self._tables.pop(link, None)

    def clear(self) -> None:
        """Forget all routes."""
        self._tables.clear()
        self._known_image, self._learned_count, self._cleared_s = self._image(), 0, self._now_s()
