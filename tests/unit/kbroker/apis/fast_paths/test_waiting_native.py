"""Requests of the native protocol that wait on a fast path."""

import asyncio

import pytest

from duolog_protocol.broker import broker_messages as kb
from kbroker.metadata.metadata_image import PartitionImage, TopicImage
from tests.harness.waits import until

from ...network.connections_support import LONG_MS, ask, broker_world, fetch, produce

pytestmark = pytest.mark.one_loop


async def lead(world, isr):
    topic = TopicImage("t", "T" * 22, {0: PartitionImage((1, 2), 1, 0, isr, 0, 1, 1)}, {})
    world.control.image = world.control.image._replace(topics={"t": topic})
    await world.replicas.roles.apply_image(world.control.image)


async def test_a_produce_request_releases_its_frame_and_ends_with_its_connection(tmp_path):
    async with broker_world(tmp_path) as world:
        await lead(world, isr=(1, 2))
        link = await world.client()
        for value in (b"a", b"b"):
            link.send(kb.PRODUCE, produce(value), lambda *_: None, 0)
        (client,) = world.connections._links.values()
        await until(lambda: len(client.requests._waiting) == 2)
        _, request = client.requests._waiting
        assert client.fast_count == 1 and request.call.message.partitions == ()
        link.abort()
        await until(lambda: not world.connections.count)
        assert len(world.purgatory) == 0


async def test_a_fetch_that_leaves_the_fast_path_does_not_wait_again(tmp_path):
    async with broker_world(tmp_path) as world:
        await lead(world, isr=(1,))
        link, producer = await world.client(), await world.client()
        await ask(producer, kb.PRODUCE, produce(b"a"))
        await ask(link, kb.FETCH, fetch(0, LONG_MS)._replace(max_bytes=1))
        waits_ms, handler = [], world.connections.handlers[kb.FETCH.key]

        def on_fetch(context, request):
            waits_ms.append(request.max_wait_ms)
            handler(context, request)

        world.connections.handlers[kb.FETCH.key] = on_fetch
        waiting = asyncio.create_task(ask(link, kb.FETCH, fetch(1, LONG_MS)._replace(max_bytes=1)))
        await until(lambda: len(world.purgatory))
        await ask(producer, kb.PRODUCE, produce(b"more than max_bytes"))
        assert b"more than max_bytes" in bytes((await waiting).partitions[0].records)
        assert waits_ms == [0]
