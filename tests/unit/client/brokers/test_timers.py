"""The shared timer of a client, its time limits, and the iterations of a `Worker`."""

import asyncio
import contextlib
from functools import partial

import pytest

from duolog.brokers.timers import Timers, Worker
from duolog_cluster.sim import SimWorld


class LoopClock:
    def now_ms(self):
        return asyncio.get_running_loop().time() * 1000  # a program's clock may return floats


def run(story):
    with SimWorld(seed=1) as world:
        world.run(story(world), limit_s=1000)


def test_timers_expire_in_the_order_of_their_deadlines() -> None:
    async def story(world):
        timers, loop, seen = Timers(), asyncio.get_running_loop(), []
        began = loop.time()

        def note(name):
            seen.append((name, round(loop.time() - began, 2)))

        late, early, moved, dropped = (partial(note, x) for x in ("late", "early", "moved", ""))
        for delay_ms, each in ((900, late), (300, early), (100, moved), (200, dropped)):
            timers.start(loop, delay_ms, each)
        timers.start(loop, 600, moved)
        timers.cancel(dropped)
        await world.sleep(2)
        assert seen == [("early", 0.3), ("moved", 0.6), ("late", 0.9)]

    run(story)


def test_only_the_limit_that_has_expired_raises_timeout_error() -> None:
    async def story(world):
        timers = Timers()
        with timers.limit(None), timers.limit(1000):
            with pytest.raises(TimeoutError), timers.limit(100):
                await world.sleep(5)
            await world.sleep(0.5)
        inner_ignored = contextlib.suppress(TimeoutError)
        with pytest.raises(TimeoutError), timers.limit(100), inner_ignored, timers.limit(1000):
            await world.sleep(5)
        await world.sleep(5)
        assert asyncio.current_task().cancelling() == 0

    run(story)


def test_a_cancellation_at_the_moment_of_the_limit_stays_a_cancellation() -> None:
    async def story(_world):
        timers = Timers()

        async def limited():
            with timers.limit(100):
                timers.start(asyncio.get_running_loop(), 100, asyncio.current_task().cancel)
                await asyncio.Event().wait()

        task = asyncio.create_task(limited())
        await asyncio.wait([task])
        assert task.cancelled()

    run(story)


def test_a_worker_iterates_when_woken_and_at_its_deadline_until_it_fails() -> None:
    async def story(world):
        times = []

        def iterate(now_ms):
            times.append(now_ms)
            if len(times) == 4:
                raise KeyError("a bug")
            return now_ms + 1000

        worker = Worker(Timers(), LoopClock(), iterate)
        worker.wake()  # too early
        ended = worker.run()
        await world.sleep(0.3)
        worker.wake()
        worker.wake()
        with pytest.raises(KeyError):
            await ended
        worker.iterate_now()
        await world.sleep(5)
        assert [round(each - times[0], -2) for each in times] == [0, 300, 1300, 2300]

    run(story)
