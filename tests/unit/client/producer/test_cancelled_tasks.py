"""A producer after the cancellation of all tasks, with which `asyncio.run` ends."""

import asyncio

import pytest

from ..sim_support import simulated


def cancel_tasks_of(owner: str) -> None:
    for each in asyncio.all_tasks():
        if each.get_name().startswith(f"{owner}: "):
            each.cancel()


@pytest.mark.parametrize("turn_count", range(3))
def test_stop_delivers_also_without_a_connection_and_a_producer_id(turn_count) -> None:
    @simulated()
    async def story(scene) -> None:
        producer = await scene.producer(linger_ms=0)
        future = await producer.send("t", b"a")
        for _ in range(turn_count):
            await asyncio.sleep(0)
        cancel_tasks_of("producer")
        await producer.stop()
        assert future.result().offset == 0

    story()


@simulated(brokers=3)
async def test_stop_finds_a_new_leader(scene) -> None:
    producer = await scene.producer(linger_ms=5_000)
    future = await producer.send("t", b"a")
    cancel_tasks_of("producer")
    scene.cluster.kill(scene.cluster.brokers[0])
    await producer.stop()
    assert future.result().offset == 0


@simulated()
async def test_health_names_a_dead_task(scene) -> None:
    clients = {"producer": await scene.producer(), "consumer": await scene.consumer()}
    for owner, client in clients.items():
        cancel_tasks_of(owner)
        await scene.world.sleep(0.1)
        state, problems = client.health()
        assert state == "failed" and "the task 'metadata' was cancelled" in problems
