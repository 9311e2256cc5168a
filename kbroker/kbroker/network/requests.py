"""The interface between connections and request handlers, the same for all client protocols."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from duolog_protocol.apis import Api
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.net.connection import Link


class Address(NamedTuple):
    """A host and a port."""

    host: str
    port: int


class Attachment(Protocol):
    """State that a handler keeps between the requests of one connection."""

    outlives_rules: bool
    """Whether each request checks the permissions of the state, so that new ACLs keep it."""

    def close(self) -> None:
        """Release the state: the connection has ended, or its permissions may have changed."""
        ...


class RequestContext[Response](Protocol):
    """One request on one connection. The type argument is the class of its response."""

    @property
    def peer(self) -> str:
        """Address of the client, for logs."""
        ...

    @property
    def client_id(self) -> str:
        """Client id that the client has sent; empty if it has sent none."""
        ...

    @property
    def is_legacy_producer(self) -> bool:
        """Whether the client of this Produce request is one of the module `legacy_producers`."""
        ...

    @property
    def kafka_version(self) -> int | None:
        """Version of the request in Kafka's protocol; None in duolog's own protocol."""
        ...

    @property
    def commit_wait_ms(self) -> int:
        """Time for which this request has waited behind the connection's offset commits."""
        ...

    @property
    def speaks_kafka(self) -> bool:
        """Whether the request is in Kafka's protocol."""
        ...

    @property
    def principal(self) -> str:
        """Identity of the client, such as User:alice, for logs."""
        ...

    @property
    def local_address(self) -> Address | None:
        """Address of this broker to which the client is connected; None if it is unknown."""
        ...

    @property
    def link(self) -> Link | None:
        """The connection, to observe its progress; None if the request has none."""
        ...

    @property
    def attachments(self) -> dict[object, Attachment]:
        """The attachments of the connection, by their owners."""
        ...

    def answer(self, message: Response) -> None:
        """Send the response. Does nothing if the connection has ended. Never raises."""
        ...

    def throttle(self, delay_ms: float) -> None:
        """Delay the next request of the connection."""
        ...

    def on_gone(self, forget: Callable[[], None]) -> None:
        """Call `forget` if the connection ends before the request is answered."""
        ...

    def close(self, reason: str) -> None:
        """Close the connection: the only way to report an error to a producer with acks=0."""
        ...


Handler = Callable[[RequestContext[Any], Any], Awaitable[None] | None]
"""Answers a decoded request exactly once, through its context; a produce request with acks=0 gets
no answer.

A handler raises BrokerError to refuse the whole request. A handler that waits for zkserver is a
coroutine. Any other handler answers before it returns, or adds a delayed operation to the
purgatory.
"""


def route[Q: NamedTuple, R: NamedTuple](
    api: Api[Q, R], handler: Callable[[RequestContext[R], Q], Awaitable[None] | None]
) -> dict[int, Handler]:
    """Return an entry for a table of handlers. mypy checks here that the handler fits its API."""
    return {api.key: handler}
