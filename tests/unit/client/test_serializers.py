"""Serializers that get the topic and the headers."""

import pytest

from duolog import ConfigError, WithContext

from .sim_support import simulated


@simulated()
async def test_a_serializer_adds_a_header_that_the_deserializer_reads(scene) -> None:
    def dump(value, context):
        context.headers.append((context.field, context.topic.encode()))
        return value.encode()

    producer = await scene.producer(key_serializer=str.encode, value_serializer=WithContext(dump))
    headers = [("a", "b")]
    await producer.send_and_wait("t", "v", "k", headers=headers)
    consumer = await scene.consumer(key_deserializer=WithContext(lambda *given: given))
    record = await consumer.getone()
    assert record.key == (b"k", ("t", "key", [("a", b"b"), ("value", b"t")]))
    assert record.value == b"v" and headers == [("a", "b")]


def test_an_asynchronous_serializer_is_refused() -> None:
    class Dump:
        async def __call__(self, value, context):
            return value

    with pytest.raises(ConfigError, match="not async"):
        WithContext(Dump())
