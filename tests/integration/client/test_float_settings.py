"""A program can write a whole number as a float, such as `50e6`."""

import inspect

import pytest

from duolog import Admin, Consumer, NewTopic, Producer, ShareConsumer
from duolog_cluster.testing.cluster import Cluster

pytestmark = pytest.mark.one_loop


def floats(client):
    defaults = {name: x.default for name, x in inspect.signature(client).parameters.items()}
    defaults.pop("transaction_timeout_ms", None)  # refused by name
    return {name: float(value) for name, value in defaults.items() if type(value) is int}


async def test_each_integer_setting_can_be_a_float():
    async with Cluster() as cluster:
        settings = cluster.client_settings()
        async with Admin(**settings, **floats(Admin)) as admin:
            await admin.create_topics(NewTopic("t", 1, 1))
            await admin.alter_group_configs({"s": {"share.auto.offset.reset": "earliest"}})
        async with Producer(
            **settings, **floats(Producer) | {"request_timeout_ms": 9e3 + 0.5}
        ) as p:
            await p.send_and_wait("t", b"1")
        group = {"group_id": "g", "auto_offset_reset": "earliest"}
        async with Consumer("t", **settings, **group, **floats(Consumer)) as consumer:
            assert (await consumer.getone()).value == b"1"
        async with ShareConsumer("t", **settings, group_id="s", **floats(ShareConsumer)) as shared:
            assert [each.value for each in await shared.poll(30_000)] == [b"1"]
