"""The start and the stop of all clients of Kafka."""

import asyncio
import inspect

import pytest

import duolog
from duolog import ConnectionClosedError
from duolog.brokers.client_core import CONNECTION_OPTIONS

from .sim_support import T0, Scene, simulated

CALLS = {
    "Producer": [("send", "t", b"a"), ("flush",), ("partitions_for", "t")],
    "Admin": [("list_topics",), ("create_topics", "v"), ("list_consumer_group_offsets", "g")],
    "ShareConsumer": [("poll",), ("commit",), ("acknowledge", ("t", 0, 0))],
    "Consumer": [("getone",), ("commit",), ("partitions_for_topic", "t")],
}
SET_UP_CALLS = [
    ("subscribe", "t"),
    ("assign", [T0]),
    ("seek", T0, 0),
    ("seek_to_beginning",),
    ("seek_to_end",),
]


def new_client(scene: Scene, kind: str):
    settings = {"bootstrap_servers": scene.cluster.bootstrap_servers}
    settings["clock"] = scene.world.home.clock
    if kind.endswith("Consumer"):
        return getattr(duolog, kind)("t", group_id=kind, **settings)
    return getattr(duolog, kind)(**settings)


async def assert_all_raise(client, calls, text: str) -> None:
    for name, *arguments in calls:
        with pytest.raises(ConnectionClosedError, match=text):
            await getattr(client, name)(*arguments)


@pytest.mark.parametrize("kind", CALLS)
def test_a_client_starts_once_and_then_says_to_create_a_new_one(kind) -> None:
    @simulated(group_initial_rebalance_delay_ms=0)
    async def story(scene: Scene) -> None:
        client = new_client(scene, kind)
        await client.stop()  # has no effect yet
        await assert_all_raise(client, CALLS[kind], "not started")

        scene.cluster.pause(scene.cluster.brokers[0])
        with pytest.raises(duolog.TransportError):
            await client.start(0.1)
        scene.cluster.resume(scene.cluster.brokers[0])
        async with client:
            await assert_all_raise(client, [("start",)], "only once")

        await client.stop()
        later_calls = [("start",), *CALLS[kind], *(SET_UP_CALLS if kind == "Consumer" else ())]
        await assert_all_raise(client, later_calls, "create a new one")
        assert client.health().state == "stopped"

    story()


@pytest.mark.parametrize("kind", CALLS)
def test_a_stop_during_the_start_is_final(kind) -> None:
    @simulated()
    async def story(scene: Scene) -> None:
        client = new_client(scene, kind)
        scene.cluster.pause(scene.cluster.brokers[0])
        starting = asyncio.create_task(client.start())
        await scene.world.sleep(0.1)
        await client.stop()
        with pytest.raises(ConnectionClosedError):
            await starting
        await assert_all_raise(client, [("start",)], "create a new one")

    story()


@simulated()
async def test_only_the_first_loop_after_the_stop_of_another_task_ends_quietly(
    scene: Scene,
) -> None:
    async def on_signal() -> None:
        await consumer.stop()

    consumer = await scene.consumer()
    await consumer.stop()
    await assert_all_raise(consumer, [("run", print), ("__aiter__",)], "create a new one")

    consumer = await scene.consumer()
    await asyncio.create_task(on_signal())
    await consumer.run(print)
    await assert_all_raise(consumer, [("run", print), ("__aiter__",)], "create a new one")


@pytest.mark.parametrize("kind", CALLS)
def test_a_second_stop_returns_only_when_the_client_has_stopped(kind) -> None:
    @simulated(group_initial_rebalance_delay_ms=0)
    async def story(scene: Scene) -> None:
        client = new_client(scene, kind)
        await client.start()
        first = asyncio.create_task(client.stop())
        await asyncio.sleep(0)
        await client.stop()
        stopped_ms = scene.world.elapsed_ms
        await first
        assert scene.world.elapsed_ms == stopped_ms

    story()


@pytest.mark.parametrize("kind", CALLS)
def test_a_cancelled_start_can_be_repeated_and_a_cancelled_stop_is_final(kind) -> None:
    @simulated(group_initial_rebalance_delay_ms=0)
    async def story(scene: Scene) -> None:
        client = new_client(scene, kind)
        for call in (client.start, client.stop):
            task = asyncio.create_task(call())
            await asyncio.sleep(0)
            assert task.cancel()
            await asyncio.wait([task])
            assert client.health().state == "stopped"
            if call == client.start:
                await client.start()
                assert client.health().state == "healthy"
        await client.stop()
        await assert_all_raise(client, [("start",), *CALLS[kind]], "create a new one")

    story()


@pytest.mark.parametrize("kind", CALLS)
def test_each_client_has_all_connection_options_with_the_same_defaults(kind) -> None:
    own, usual = (inspect.signature(getattr(duolog, x)).parameters for x in (kind, "Admin"))
    for name in set(CONNECTION_OPTIONS) - {"client_id"}:
        assert own[name].default == usual[name].default, name


@pytest.mark.parametrize("kind", ["BlockingProducer", "BlockingConsumer", "BlockingAdmin"])
def test_a_blocking_client_cannot_be_entered_again(kind, duolog_cluster) -> None:
    client = getattr(duolog, kind)(bootstrap_servers=duolog_cluster.bootstrap_servers)
    with client:
        client.start()
    with pytest.raises(ConnectionClosedError, match="create a new one"), client:
        pass
