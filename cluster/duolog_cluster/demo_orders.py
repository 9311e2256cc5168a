"""The traffic that keeps the demo alive: a slow stream of JSON orders, and a group that reads it.

A visitor may kill every server, delete the topic or write anything to it. Each job therefore starts
over after any error of its client.
"""

import asyncio
import contextlib
import itertools
import json
import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

from duolog import Admin, Consumer, Error, NewTopic, Producer

TOPIC: Final = "demo-orders"
GROUP: Final = "demo-shipping"
_PARTITIONS: Final = 6
_RETENTION: Final = {"retention.bytes": str(1 << 20), "segment.bytes": str(1 << 20)}
"""Each replica keeps one or two segments, which hold the orders of a few hours."""
_ORDERS_PER_SECOND: Final = 3
_RETRY_SECONDS: Final = 1.0
_CUSTOMERS: Final = (
    ("Ada Okafor", "Lagos"),
    ("Jürgen Weiß", "Köln"),
    ("Inês Araújo", "São Paulo"),
    ("Haruka Sato", "Kyōto"),
    ("Sam Taylor", "Portland"),
)
_PRICES: Final = {"chair": 49, "desk": 180, "lamp": 25, "rug": 90, "cup": 6}


class OrderStream:
    """The topic with its producer and its consumer."""

    def __init__(self, bootstrap_servers: str) -> None:
        self._servers = bootstrap_servers
        self._numbers = itertools.count(1)
        self._has_topic = asyncio.Event()

    async def run(self) -> None:
        """Run until cancelled. A second cancellation interrupts the clean stop of the clients."""
        jobs = (self._keep_topic, self._produce, self._consume)
        tasks = [asyncio.create_task(_repeat(job)) for job in jobs]
        try:
            ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            ended.pop().result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep_topic(self) -> None:
        prepared_id = None
        async with Admin(bootstrap_servers=self._servers, client_id="demo") as admin:
            while True:
                if TOPIC not in await admin.list_topics():
                    await admin.create_topics(NewTopic(TOPIC, _PARTITIONS))

                # After a deletion, any producer can create the topic with the brokers' defaults.
                (topic,) = await admin.describe_topics(TOPIC, from_controller=True)
                if topic.topic_id != prepared_id:
                    await admin.alter_configs({TOPIC: _RETENTION})
                    if len(topic.partitions) < _PARTITIONS:
                        await admin.create_partitions({TOPIC: _PARTITIONS})
                    prepared_id = topic.topic_id
                self._has_topic.set()
                await asyncio.sleep(_RETRY_SECONDS)

    def _settings(self, client_id: str) -> dict[str, Any]:
        return {
            "bootstrap_servers": self._servers,
            "client_id": client_id,
            "metadata_max_age_ms": 5000,  # a visitor who adds partitions soon sees them in use
        }

    async def _produce(self) -> None:
        await self._has_topic.wait()
        headers = [("content-type", b"application/json"), ("source", b"web-shop")]
        async with Producer(**self._settings("demo-shop"), acks="all") as producer:
            while True:
                order = _order(next(self._numbers))
                value = json.dumps(order, ensure_ascii=False).encode()
                # With one order at a time, nothing piles up during an outage.
                await producer.send_and_wait(TOPIC, value, order["id"].encode(), headers=headers)
                await asyncio.sleep(random.uniform(0.2, 1.8) / _ORDERS_PER_SECOND)

    async def _consume(self) -> None:
        await self._has_topic.wait()
        async with Consumer(
            TOPIC,
            **self._settings("demo-warehouse"),
            group_id=GROUP,
            auto_offset_reset="earliest",
            auto_commit_interval_ms=2000,
            session_timeout_ms=10_000,
        ) as consumer:
            while True:
                await consumer.getmany(timeout_ms=1000)


async def _repeat(job: Callable[[], Awaitable[None]]) -> None:
    task = asyncio.current_task()
    assert task is not None
    # A client that fails to stop raises Error in place of the cancellation.
    while not task.cancelling():
        with contextlib.suppress(Error):
            await job()
        await asyncio.sleep(_RETRY_SECONDS)


def _order(number: int) -> dict[str, Any]:
    name, city = random.choice(_CUSTOMERS)
    items = random.sample(list(_PRICES), random.randint(1, 3))
    counts = {item: random.randint(1, 4) for item in items}
    return {
        "id": f"ORD-{number:05}",
        "state": random.choice(("NEW", "PAID")),
        "total": sum(_PRICES[item] * count for item, count in counts.items()),
        "customer": {"name": name, "city": city},
        "items": [{"name": item, "count": count} for item, count in counts.items()],
    }
