"""Observes the requests of simulated clients and the markers, and loses or delays single ones."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, NamedTuple
from unittest import mock

from duolog import Error
from duolog.brokers.connection import MAX_FRAME_BYTES, parse_servers
from duolog_cluster.sim import SimMachine
from duolog_cluster.sim.loop import PROCESS
from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.connection import Response
from duolog_protocol.errors import broker_error
from duolog_runtime.net.connection import ClientLink, connect

_SEND = ClientLink.send
Answered = Callable[[Any], None]


class Fate(Enum):
    """The fault of a request. A lost response and a delay break its connection."""

    DELIVERED = "delivered"
    REFUSED = "request refused"
    """A produce request is damaged in transit; later ones arrive intact."""
    RESPONSE_LOST = "response lost"
    DELAYED = "request delayed"


class Request(NamedTuple):
    source: SimMachine
    peer: str
    api: AnyApi
    message: Any
    origin: Any = None
    """The result of `Wire.origin_of` when the request left."""


class Wire:
    """Intercepts the requests of simulated transactional clients."""

    def __init__(self) -> None:
        self.decide: Callable[[Request], Fate] = lambda _request: Fate.DELIVERED
        self.observe: Callable[[Request], Answered | None] = lambda _request: None
        """Called when a request leaves. Its result is called with the response."""
        self.origin_of: Callable[[SimMachine], Any] = lambda _machine: None
        self.delayed: list[Request] = []

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        def send(
            link: ClientLink, api: AnyApi, message: Any, reply: Any, *rest: Any, **named: Any
        ) -> None:
            process = PROCESS.get()
            assert process is not None
            is_internal = (
                process.machine.name.startswith("broker") and api.name != "WriteTxnMarkers"
            )
            if link.closed or reply is None or is_internal:
                _SEND(link, api, message, reply, *rest, **named)
                return
            request = Request(
                process.machine, link.peer, api, message, self.origin_of(process.machine)
            )
            fate = self.decide(request)
            if fate is Fate.DELAYED:
                self.delayed.append(request)
                process.post(link.abort)
                process.post(reply, None)
                return
            if fate is Fate.REFUSED:
                # The broker refuses a damaged batch, and the producer retries it.
                parts = [
                    each._replace(records=each.records[:-1] + b"?") for each in message.partitions
                ]
                message = message._replace(partitions=tuple(parts))
            answered = self.observe(request)

            def on_response(response: Response | None) -> None:
                if answered and response and not response.header.error_code:
                    answered(response.message)
                if fate is Fate.RESPONSE_LOST:
                    process.post(link.abort)
                    response = None
                reply(response)

            _SEND(link, api, message, on_response, *rest, **named)

        with mock.patch.object(ClientLink, "send", send):
            yield

    async def deliver(self, request: Request) -> Any:
        """Let a delayed request arrive. Returns its response, or None without one."""
        try:
            link = await raw_link(request.peer, request.api)
            arrived: asyncio.Future[Response | None] = asyncio.Future()
            answered = self.observe(request)
            _SEND(link, request.api, request.message, arrived.set_result)
        except Error:
            return None
        response = await arrived
        link.close()
        if response is None or response.header.error_code:
            return None
        if answered:
            answered(response.message)
        return response.message


async def raw_link(server: str, api: AnyApi) -> ClientLink:
    """Connect to a broker, to send it requests of one API without a client's retries and limits."""
    (address,) = parse_servers(server)
    link = await connect(
        *address, max_frame_bytes=MAX_FRAME_BYTES, on_push=_ignore, on_closed=_ignore
    )
    hello = await link.call(API_VERSIONS, ApiVersionsRequest("late", "1"), broker_error)
    link.endpoint.learn_versions(hello.message, {api.key: api})
    return link


def _ignore(_event: object) -> None:
    """Accept an event of a connection."""
