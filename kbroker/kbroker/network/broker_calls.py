"""Requests to other brokers, over one connection per broker that is opened on first use."""

import asyncio
from collections import defaultdict
from typing import NamedTuple

from duolog_protocol.apis import Api
from duolog_protocol.errors import RequestTimeoutError, broker_error
from duolog_runtime.net.connection import ClientLink

from ..metadata.metadata_image import BrokerInfo
from .dialer import PLAIN_DIALER, Dialer


class BrokerCalls:
    """Sends requests to other brokers, and keeps one connection to each."""

    def __init__(self, timeout_ms: int, dialer: Dialer = PLAIN_DIALER) -> None:
        self._dialer = dialer
        self._timeout_ms = timeout_ms
        self._links: dict[int, tuple[int, ClientLink]] = {}
        """Broker epoch and connection, by broker id."""
        self._connecting: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def call[Q: NamedTuple, R: NamedTuple](
        self, broker: BrokerInfo, api: Api[Q, R], request: Q, version: int | None = 0
    ) -> R:
        """Send a request and return its response. Raises an `Error`.

        Brokers of all releases know version 0; a later one needs a feature level. With None, the
        request has the highest version that both brokers know, and omits the fields of later ones.
        A timeout closes the connection, which discards the requests that are not sent yet.
        """
        link = None
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                async with self._connecting[broker.broker_id]:
                    link = await self._link(broker)
                return (await link.call(api, request, broker_error, version)).message
        except TimeoutError:
            if link is not None:
                link.abort()
            raise RequestTimeoutError(
                f"broker {broker.broker_id} did not answer {api.name} within {self._timeout_ms} ms"
            ) from None

    async def _link(self, broker: BrokerInfo) -> ClientLink:
        if broker.broker_id in self._links:
            epoch, link = self._links[broker.broker_id]
            if epoch >= broker.epoch and not link.closed:
                return link
            link.abort()
        link = await self._dialer.open(broker)
        self._links[broker.broker_id] = (broker.epoch, link)
        return link

    def close(self) -> None:
        """Close all connections."""
        for _, link in self._links.values():
            link.abort()
        self._links.clear()
