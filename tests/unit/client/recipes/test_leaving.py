"""How recipes end while no server is reachable, and how an election survives a lost connection."""

import asyncio
import contextlib

import pytest

from duolog import (
    Barrier,
    DoubleBarrier,
    Election,
    Lock,
    LockingQueue,
    NoNodeError,
    Party,
    RequestTimeoutError,
    Semaphore,
    SessionState,
    SetPartitioner,
)
from duolog_cluster.sim import SimCluster, SimWorld


def run(story) -> None:
    async def play() -> None:
        async with SimCluster(world, zk=1) as cluster, cluster.zk_client(session_timeout=6) as zk:
            await story(world, cluster, zk)

    with SimWorld(seed=1) as world:
        world.run(play(), limit_s=120)


@contextlib.asynccontextmanager
async def claimed(zk):
    async with LockingQueue(zk, "/r") as queue:
        await queue.put(b"job")
        async with queue.claim():
            yield


@contextlib.asynccontextmanager
async def share(zk):
    async with SetPartitioner(zk, "/r", ["a", "b"], time_boundary=0.1) as partitioner:
        await partitioner.wait_for_acquire()
        yield


BLOCKS = {
    "lock": lambda zk: Lock(zk, "/r"),
    "election": lambda zk: Election(zk, "/r"),
    "semaphore": lambda zk: Semaphore(zk, "/r"),
    "party": lambda zk: Party(zk, "/r"),
    "barrier": lambda zk: Barrier(zk, "/barrier"),
    "double barrier": lambda zk: DoubleBarrier(zk, "/r", 1, "a"),
    "queue": claimed,
    "partitioner": share,
}


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("name", BLOCKS)
def test_a_recipe_cancelled_in_an_outage_ends_at_once_and_cleans_up_later(name, is_silent) -> None:
    async def story(world, cluster, zk) -> None:
        async def work() -> None:
            async with BLOCKS[name](zk):
                inside.set()
                await asyncio.Future()

        inside, (server,) = asyncio.Event(), cluster.zk_servers
        task, session = asyncio.create_task(work()), zk.client_id
        await inside.wait()
        (cluster.pause if is_silent else cluster.kill)(server)
        await world.sleep(0.3)
        task.cancel()
        await asyncio.wait([task], timeout=1.01 if is_silent else 0.01)
        assert task.cancelled()
        (cluster.resume if is_silent else cluster.start)(server)
        await world.sleep(5)
        assert zk.client_id == session
        assert await zk.get_ephemerals() == [] and await zk.exists("/barrier") is None

    run(story)


def test_a_locking_queue_that_cannot_consume_its_entry_reports_an_unknown_outcome() -> None:
    async def story(world, cluster, zk) -> None:
        with pytest.raises(RequestTimeoutError):
            async with asyncio.timeout(15), claimed(zk):
                cluster.kill(cluster.zk_servers[0])
                await world.sleep(0.3)
        assert zk.state is SessionState.LOST

    run(story)


@pytest.mark.parametrize("in_task_group", [False, True])
def test_a_leader_that_loses_its_connection_runs_for_election_again(in_task_group) -> None:
    async def story(world, cluster, zk) -> None:
        async def lead() -> int:
            terms.append(election.lock.token)
            if len(terms) == 1:
                cluster.pause(cluster.zk_servers[0])
                asyncio.get_running_loop().call_later(5, cluster.resume, cluster.zk_servers[0])
            if in_task_group:
                async with asyncio.TaskGroup() as group:
                    group.create_task(zk.set("/", b"now"))
            await zk.set("/", b"now")
            return len(terms)

        election, terms = Election(zk, "/leader"), []
        assert await election.run(lead) == 2 and terms[0] < terms[1]

    run(story)


def test_election_run_propagates_a_zookeeper_error_of_its_function_while_connected() -> None:
    async def story(_world, _cluster, zk) -> None:
        with pytest.raises(NoNodeError):
            await Election(zk, "/leader").run(zk.get, "/missing")

    run(story)


def test_listeners_and_watches_can_be_coroutine_functions(caplog) -> None:
    async def story(world, cluster, zk) -> None:
        async def note(what) -> None:
            seen.append(getattr(what, "path", what))

        seen = []
        zk.add_listener(note)
        await zk.exists("/a", note)
        await zk.create("/a")
        cluster.kill(cluster.zk_servers[0])
        cluster.start(cluster.zk_servers[0])
        await world.sleep(5)
        assert seen == ["/a", SessionState.SUSPENDED, SessionState.CONNECTED]

    run(story)
    assert [x.getMessage() for x in caplog.records] == ["the ZooKeeper session is SUSPENDED"]


def test_acquiring_a_lost_lock_without_releasing_it_first_is_refused() -> None:
    async def story(world, cluster, zk) -> None:
        async with Lock(zk, "/r") as lock:
            await zk.delete(lock.node)
            await lock.lost.wait()
            with pytest.raises(RuntimeError, match="call release before acquire"):
                await lock.acquire(timeout=1)
            other_task = asyncio.create_task(lock.acquire())
            await world.sleep(1)
        assert await other_task

    run(story)
