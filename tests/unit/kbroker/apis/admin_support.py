"""A connection to a broker for tests of its administration."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from duolog_protocol.apis import API_VERSIONS, AnyApi, ApiVersionsRequest
from duolog_protocol.broker.broker_messages import (
    CREATE_TOPICS,
    CreateTopicResponse,
    CreateTopicsRequest,
    NewTopicRequest,
    TopicConfig,
)
from duolog_protocol.connection import Push
from duolog_protocol.errors import broker_error
from duolog_runtime.net.connection import ClientLink, connect

LONG_MS = 20_000


class AdminClient:
    """Sends native requests to one broker."""

    def __init__(self, link: ClientLink) -> None:
        self._link = link

    async def ask(self, api: AnyApi, request: Any, version: int = 0) -> Any:
        """The response. Raises BrokerError if the request is refused as a whole."""
        return (await self._link.call(api, request, broker_error, version)).message

    async def create(self, name: str, partitions: int = 1, **configs: str) -> CreateTopicResponse:
        """Create a topic; in names of settings, `_` stands for a dot."""
        settings = tuple(TopicConfig(key.replace("_", "."), text) for key, text in configs.items())
        topics = [NewTopicRequest(name, partitions, -1, (), settings)]
        response = await self.ask(CREATE_TOPICS, CreateTopicsRequest(topics, LONG_MS, False))
        (made,) = response.topics
        return made


@asynccontextmanager
async def admin_client(port: int) -> AsyncIterator[AdminClient]:
    """A client of the broker at a port."""

    def on_push(push: Push) -> None:
        raise AssertionError(push)

    link = await connect(
        "127.0.0.1",
        port,
        max_frame_bytes=1 << 24,
        on_push=on_push,
        on_closed=lambda _reason: None,
    )
    try:
        client = AdminClient(link)
        await client.ask(API_VERSIONS, ApiVersionsRequest("test", "0"))
        yield client
    finally:
        link.abort()
