"""Sends and handles orders in Avro, with asynchronous calls to the schema registry."""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Iterable

from confluent_kafka.schema_registry import AsyncSchemaRegistryClient
from confluent_kafka.schema_registry.avro import AsyncAvroDeserializer, AsyncAvroSerializer
from confluent_kafka.serialization import SerializationError
from httpx2 import TransportError

from duolog import Consumer, ConsumerRecord, Producer, RecordDecodeError, WithContext

FIELDS = [{"name": "id", "type": "long"}, {"name": "customer", "type": "string"}]
SCHEMA = json.dumps({"type": "record", "name": "Order", "fields": FIELDS})
Handler = Callable[[ConsumerRecord], Awaitable[None]]


async def place(servers: str, registry: AsyncSchemaRegistryClient, orders: Iterable[dict]) -> None:
    avro = WithContext(await AsyncAvroSerializer(registry, SCHEMA))
    async with Producer(bootstrap_servers=servers, value_serializer=avro) as producer:
        sent = [await producer.send("orders", each, each["customer"].encode()) for each in orders]
        await asyncio.gather(*sent)  # raises if an order was not stored


def report(error: RecordDecodeError) -> None:
    value = error.value or b""
    has_schema_id = len(value) > 5 and value[0] == 0
    if has_schema_id or not isinstance(error.__cause__, SerializationError):
        raise ConnectionError(f"check the registry and its URL: {error}")
    logging.warning("skipped: %s", error)


async def bill(servers: str, registry: AsyncSchemaRegistryClient, handle: Handler) -> None:
    async with Consumer(
        "orders",
        bootstrap_servers=servers,
        group_id="billing",
        value_deserializer=WithContext(await AsyncAvroDeserializer(registry), awaited=True),
        on_deserializer_error=report,
    ) as consumer:
        await consumer.run(handle, concurrency=10, retry_forever=(TransportError, ConnectionError))
