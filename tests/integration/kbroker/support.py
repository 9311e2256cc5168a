"""Raw connections to a broker, and the values in its logs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from duolog import Consumer, TopicPartition
from duolog_cluster.testing.cluster import Cluster
from tests.unit.kbroker.network.kafka_support import Client
from tests.unit.protocol.kafka.oracle import Codec


async def create(
    client: Client, name: str, *, version: int = 7, validate_only: bool = False, **configs: str
) -> dict[str, Any]:
    topic = {
        "Name": name,
        "NumPartitions": 3,
        "ReplicationFactor": -1,
        "Assignments": [],
        "Configs": [{"Name": k.replace("_", "."), "Value": v} for k, v in configs.items()],
    }
    body = {"Topics": [topic], "timeoutMs": 10_000, "validateOnly": validate_only}
    (made,) = (await client.ask(Codec(19, version), body))["Topics"]
    return made  # type: ignore[no-any-return]


@asynccontextmanager
async def connection(cluster: Cluster) -> AsyncIterator[Client]:
    client = Client(*await asyncio.open_connection("127.0.0.1", cluster.brokers[0].port))
    try:
        yield client
    finally:
        client.writer.transport.abort()


async def values_in(cluster: Cluster, count: int) -> list[bytes | None]:
    async with Consumer(
        bootstrap_servers=cluster.bootstrap_servers, auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign([TopicPartition("t", 0)])
        async with asyncio.timeout(30):
            return [(await anext(consumer)).value for _ in range(count)]
