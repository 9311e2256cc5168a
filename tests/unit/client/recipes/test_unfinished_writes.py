"""A recipe finishes, reverts or reports a write that a timeout or cancellation interrupts."""

import asyncio
import inspect

import pytest

from duolog import Barrier, DoubleBarrier, Queue, RequestTimeoutError, ZkClient
from duolog.recipes.entry_index import _CountedIndex
from duolog_cluster.sim import SimCluster, SimWorld
from duolog_cluster.testing import BlockingCluster

SESSION_SECONDS = 6


def run(story, **settings) -> None:
    async def play() -> None:
        async with SimCluster(world, zk=1) as cluster:
            zk = cluster.zk_client(session_timeout=SESSION_SECONDS, **settings)
            async with zk, cluster.zk_client(session_timeout=30, **settings) as other:
                await story(cluster, zk, other)

    with SimWorld(seed=1) as world:
        world.run(play(), limit_s=120)


def at_next_request(zk, api_name, action) -> None:
    """Call `action` once, just before the client sends such a request."""
    send = zk._keeper._send

    def send_after_action(link, api, *rest):
        if api.name == api_name:
            zk._keeper._send = send
            action()
        return send(link, api, *rest)

    zk._keeper._send = send_after_action


def pause_server(cluster, seconds) -> None:
    cluster.pause(cluster.zk_servers[0])
    asyncio.get_running_loop().call_later(seconds, cluster.resume, cluster.zk_servers[0])


def restart_server(cluster, seconds) -> None:
    cluster.kill(cluster.zk_servers[0])
    asyncio.get_running_loop().call_later(seconds, cluster.start, cluster.zk_servers[0])


def test_queue_get_returns_an_entry_even_if_deleting_it_outlasts_the_timeout() -> None:
    async def story(cluster, zk, _other) -> None:
        async with Queue(zk, "/q") as queue:
            await queue.put(b"job")
            at_next_request(zk, "Multi", lambda: pause_server(cluster, 2))
            assert await queue.get(timeout=1) == b"job"

    run(story)


def test_queue_get_waits_an_extra_session_timeout_before_reporting_unknown_outcome() -> None:
    async def story(cluster, zk, _other) -> None:
        queue = Queue(zk, "/q")
        await queue.put(b"job")
        at_next_request(zk, "Multi", lambda: pause_server(cluster, 100))
        started_ms = cluster.world.elapsed_ms
        with pytest.raises(RequestTimeoutError, match="may be missing from the queue /q"):
            await queue.get(timeout=1)
        assert cluster.world.elapsed_ms - started_ms == pytest.approx(7_000, abs=10)

    run(story)


def test_a_queue_puts_the_entry_of_a_cancelled_get_back_in_its_place() -> None:
    async def story(cluster, zk, other) -> None:
        async with Queue(zk, "/q") as queue:
            await queue.put(b"first")
            await queue.put(b"second")
            at_next_request(zk, "Multi", lambda: pause_server(cluster, 2))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(queue.get(), 1)
        await zk.close()

        theirs = Queue(other, "/q")
        assert [await theirs.get() for _ in range(3)] == [b"first", b"second", None]

    run(story)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_barrier_is_removed_even_if_its_block_ends_during_a_server_restart(is_cancelled) -> None:
    async def story(cluster, zk, other) -> None:
        async def script() -> None:
            try:
                async with Barrier(zk, "/b"):
                    restart_server(cluster, 2)
                    await cluster.world.sleep(1)
            finally:
                await zk.close()

        task = asyncio.create_task(script())
        if is_cancelled:
            asyncio.get_running_loop().call_later(0.5, task.cancel)
        await asyncio.wait([task])
        assert task.cancelled() if is_cancelled else task.exception() is None
        assert await other.exists("/b") is None

    run(story)


def test_a_barrier_that_cannot_be_removed_raises_an_error() -> None:
    async def story(cluster, zk, _other) -> None:
        with pytest.raises(RequestTimeoutError, match="the barrier /b may still exist"):
            async with asyncio.timeout(SESSION_SECONDS + 1), Barrier(zk, "/b"):
                cluster.kill(cluster.zk_servers[0])

    run(story)


def test_a_cancelled_barrier_block_logs_a_warning_if_it_cannot_delete_the_znode(caplog) -> None:
    async def story(cluster, zk, _other) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), Barrier(zk, "/b"):
                cluster.kill(cluster.zk_servers[0])
                await asyncio.Future()
        async with asyncio.timeout(SESSION_SECONDS + 1):
            await zk.close()

    run(story)
    assert caplog.text.count("the barrier /b may still exist") == 1


@pytest.mark.parametrize("has_existed", [False, True])
def test_cancelled_barrier_entry_deletes_the_znode_unless_it_existed_before(has_existed) -> None:
    async def story(_cluster, zk, other) -> None:
        if has_existed:
            await Barrier(other, "/b").create()
        entering = asyncio.create_task(Barrier(zk, "/b").__aenter__())
        at_next_request(zk, "Exists" if has_existed else "Create", entering.cancel)
        await asyncio.wait([entering])
        await zk.close()
        assert entering.cancelled()
        assert bool(await other.exists("/b")) == has_existed

    run(story)


@pytest.mark.parametrize("wire_protocol", ["auto", "zookeeper"])
def test_a_double_barrier_admits_a_member_that_was_disconnected_while_it_opened(
    wire_protocol,
) -> None:
    async def story(cluster, zk, other) -> None:
        async def member(client) -> None:
            async with DoubleBarrier(client, "/d", 2, "member"):
                pass

        async def connect_late(*address, **settings):
            await cluster.world.sleep(1)
            return await connect(*address, **settings)

        first = asyncio.create_task(member(zk))
        await cluster.world.sleep(1)
        connect, zk._keeper._connect_link = zk._keeper._connect_link, connect_late
        zk._keeper._link.abort()
        await asyncio.gather(first, member(other))
        assert await other.get_children("/d") == []

    run(story, wire_protocol=wire_protocol)


@pytest.mark.parametrize("has_died", [False, True])
def test_a_double_barrier_keeps_the_next_group_out_of_a_round_that_is_ending(has_died) -> None:
    async def story(cluster, zk, other) -> None:
        fast, slow = DoubleBarrier(zk, "/d", 2, "fast"), DoubleBarrier(other, "/d", 2, "slow")
        await asyncio.gather(fast.enter(), slow.enter())
        leaving = asyncio.create_task(fast.leave())
        await cluster.world.sleep(1)

        early, late = (DoubleBarrier(zk, "/d", 2, "next") for _ in range(2))
        entering = asyncio.create_task(early.enter())
        await cluster.world.sleep(1)
        if has_died:
            leaving.cancel()
            await other.close()
        else:
            await asyncio.gather(leaving, slow.leave())
        await cluster.world.sleep(1)
        assert not entering.done()

        await asyncio.gather(entering, late.enter())
        await asyncio.gather(early.leave(), late.leave())
        assert await zk.get_children("/d") == []

    run(story)


def test_a_double_barrier_deletes_the_ready_znode_when_only_kazoo_members_remain() -> None:
    """A member of kazoo that is leaving takes `ready` for a member, and waits for its deletion."""

    async def story(cluster, zk, other) -> None:
        kazoo_member = await other.create(f"/d/{'0' * 32}", makepath=True)
        ours = [DoubleBarrier(zk, "/d", 3, "member") for _ in range(2)]
        await asyncio.gather(*[barrier.enter() for barrier in ours])
        leaving = asyncio.gather(*[barrier.leave() for barrier in ours])
        await cluster.world.sleep(1)
        assert await other.get_children("/d") == ["0" * 32] and not leaving.done()
        await other.delete(kazoo_member)
        await leaving

    run(story)


def test_a_wait_for_an_unreachable_server_names_its_znode_at_once(caplog) -> None:
    async def story(cluster, zk, _other) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1), Barrier(zk, "/b"):
                cluster.kill(cluster.zk_servers[0])
                await asyncio.Future()
        await cluster.world.sleep(1.1)
        assert "waiting up to 6.0 s for a ZooKeeper server to change /b" in caplog.text

    run(story)


def test_queue_get_without_a_server_does_not_say_that_the_queue_is_empty() -> None:
    async def story(cluster, zk, _other) -> None:
        cluster.kill(cluster.zk_servers[0])
        with pytest.raises(RequestTimeoutError, match=r"no server has shown /q within 6\.0 s"):
            await Queue(zk, "/q").get()

    run(story)


def test_the_cancellation_of_all_tasks_loses_no_entry_and_ends_the_session(caplog) -> None:
    async def worker(hosts) -> None:
        def cancel_all() -> None:  # as `asyncio.run` does after `sys.exit`
            for task in asyncio.all_tasks():
                task.cancel()

        async with ZkClient(hosts) as zk, Queue(zk, "/q") as queue:
            await zk.create("/alive", ephemeral=True)
            await queue.put(b"job")
            at_next_request(zk, "Multi", cancel_all)
            await queue.get(timeout=None)

    async def remains(hosts):
        async with ZkClient(hosts) as zk, Queue(zk, "/q") as queue:
            return await queue.get(), await zk.exists("/alive")

    with BlockingCluster(brokers=0) as cluster:
        with pytest.raises(asyncio.CancelledError):
            asyncio.run(worker(cluster.zookeeper))
        assert asyncio.run(remains(cluster.zookeeper)) == (b"job", None)
    assert "may be missing" not in caplog.text


async def test_a_cancelled_update_of_a_counted_index_leaves_no_coroutine_unawaited() -> None:
    read = asyncio.sleep(0)
    update = asyncio.create_task(_CountedIndex(ZkClient("unused:1"), "/q").update_during(read))
    asyncio.get_running_loop().call_soon(update.cancel)
    await asyncio.wait([update])
    assert inspect.getcoroutinestate(read) == inspect.CORO_CLOSED
