"""A short, correct program for each recipe, which checks the promises of that recipe."""

import asyncio
from asyncio import gather
from contextlib import suppress
from datetime import timedelta
from functools import partial

import duolog
from duolog import LockTimeoutError, NodeExistsError, NoNodeError, TransportError
from duolog_cluster.operations.znode_copy import SubtreeCopy, list_source

from .injection import TIMEOUT_SECONDS
from .recipe_stage import CONNECTION_ERRORS

# ---- locks ---------------------------------------------------------------------------------------


async def lock(stage, kind=duolog.Lock, limit=1):
    async def contend():
        mine = kind(stage.victim, "/lock")
        with suppress(LockTimeoutError):
            await mine.acquire(timeout=TIMEOUT_SECONDS)
            await mine.release()
        await stage.use(mine, limit=limit)

    rivals = [stage.use(kind(stage.rival, "/lock"), 2, limit=limit) for _ in range(limit)]
    await gather(stage.act(contend()), *rivals)


async def shared_lock(stage):
    async def read_then_write(zk):
        await stage.use(duolog.ReadLock(zk, "/lock"), is_shared=True)
        await stage.use(duolog.WriteLock(zk, "/lock"))

    await gather(stage.act(read_then_write(stage.victim)), read_then_write(stage.rival))


async def election(stage):
    async def run(zk):
        async def lead():
            await stage.hold(candidate.lock)
            async with candidate.lock.transaction() as transaction:
                transaction.set_data("/leader", b"work")

        candidate = duolog.Election(zk, "/leader")
        await candidate.run(lead)

    await gather(stage.act(run(stage.victim)), run(stage.rival))


async def lease(stage, kind=duolog.NonBlockingLease):
    async def take_turns():
        stage.check(await mine.obtain() and not await theirs.obtain(), "the wrong first holder")
        await mine.release()
        stage.check(await theirs.obtain() and not await mine.obtain(), "the wrong second holder")

    settings = {"path": "/lease", "duration": timedelta(hours=1)}
    mine = kind(stage.victim, identifier="victim", **settings)
    theirs = kind(stage.rival, identifier="rival", **settings)
    await stage.act(take_turns())


# ---- barriers ------------------------------------------------------------------------------------


async def barrier(stage):
    async def block():
        nonlocal is_in_doubt
        try:
            async with duolog.Barrier(stage.victim, "/barrier"):
                await stage.rival.retry(stage.rival.sync)
                stage.check(not await theirs.wait(0.2), "passed a closed barrier")
        except TransportError:
            is_in_doubt = True

    is_in_doubt = False
    theirs = duolog.Barrier(stage.rival, "/barrier")
    await stage.act(block(), then_close=True)
    stage.check(stage.has_expired or not is_in_doubt or _is_long(stage), "an early error")
    stage.check(is_in_doubt or await theirs.wait(5), "the barrier stays after its block")


async def barrier_wait(stage):
    async def wait():
        mine = duolog.Barrier(stage.victim, "/barrier")
        while not await mine.wait(TIMEOUT_SECONDS):
            pass
        stage.check(is_open, "passed a closed barrier")

    is_open = False
    async with duolog.Barrier(stage.rival, "/barrier"):
        await stage.sleep(0.1)
        waiting = asyncio.create_task(stage.act(wait()))
        await stage.sleep(1)
        is_open = True
    await waiting


async def double_barrier(stage, victim_delay):
    async def member(zk, delay):
        await stage.sleep(delay)
        arrived.append(zk)
        with suppress(LockTimeoutError):
            meeting = duolog.DoubleBarrier(zk, "/job", 2, "member")
            await meeting.enter(timeout=15)
            try:
                stage.check(len(arrived) == 2, "entered alone")
                finished.append(zk)
            finally:
                await meeting.leave(timeout=15)
            stage.check(len(finished) == 2 or has_dropped_out(), "left alone")
            left.append(zk)

    def has_dropped_out():
        return "cancel" in stage.injector.fault or _is_long(stage)

    arrived, finished, left = [], [], []
    await gather(stage.act(member(stage.victim, victim_delay)), member(stage.rival, 0.3))
    stage.check(len(left) == 2 or has_dropped_out(), "the members wait for each other forever")


def _is_long(stage):
    """Return whether the fault lasts for longer than the session timeout."""
    return stage.injector.fault.endswith(("expire", "outage"))


# ---- counters and queues -------------------------------------------------------------------------


async def counter(stage):
    async def add(zk, amounts):
        async with duolog.Counter(zk, "/counter") as shared:
            for amount in amounts:
                with suppress(TransportError):
                    await shared.add(amount)
                    confirmed.append(amount)

    confirmed = []
    await gather(stage.act(add(stage.victim, [1, 10])), add(stage.rival, [100, 1000]))
    await stage.rival.retry(stage.rival.sync)

    # Each amount has a digit of its own, which says how often it was added.
    value = await duolog.Counter(stage.rival, "/counter").value()
    times = {amount: value // amount % 10 for amount in (1, 10, 100, 1000)}
    stage.check(all(times[amount] for amount in confirmed), f"an addition is missing in {value}")
    stage.check(max(times.values()) == 1, f"an addition is repeated in {value}")
    is_excused = stage.has_expired or stage.was_cancelled
    stage.check(len(confirmed) == 4 or is_excused, "an unknown outcome in a living session")


async def _drain(stage):
    await stage.rival.retry(stage.rival.sync)
    values = []
    async with duolog.Queue(stage.rival, "/queue") as queue:
        while (value := await queue.get()) is not None:
            values.append(value)
    return values


async def queue_put(stage):
    async def produce():
        async with duolog.Queue(stage.victim, "/queue") as queue:
            for value in (b"1", b"2"):
                with suppress(TransportError):
                    await queue.put(value)
                    confirmed.append(value)

    confirmed = []
    await stage.act(produce())
    values = await _drain(stage)
    stage.check(values == sorted({*values, *confirmed}), f"{values} after putting {confirmed}")
    is_excused = stage.has_expired or stage.was_cancelled
    stage.check(len(confirmed) == 2 or is_excused, "an unknown outcome in a living session")


async def queue_get(stage, count):
    """The victim takes two entries, or stops at the first None. The rival takes the rest."""

    async def consume():
        with suppress(TransportError):
            async with duolog.Queue(stage.victim, "/queue") as queue:
                while len(taken) < 2 and (value := await queue.get(TIMEOUT_SECONDS)):
                    taken.append(value)

    async def put_last():
        await stage.sleep(0.3)
        await theirs.put(values[-1])

    taken, values = [], [b"%d" % number for number in range(count)]
    async with duolog.Queue(stage.rival, "/queue") as theirs:
        for value in values[:-1]:
            await theirs.put(value)
        await gather(stage.act(consume(), then_close=True), put_last())
    taken += await _drain(stage)
    stage.check(taken == sorted(set(taken)), f"repeated or reordered entries: {taken}")
    stage.check(len(taken) >= count - _is_long(stage), f"an entry is lost: {taken}")


async def locking_queue(stage):
    async def work(zk):
        async with duolog.LockingQueue(zk, "/queue") as queue:
            if zk is stage.victim and await queue.get(TIMEOUT_SECONDS):
                await queue.release()
            while await zk.retry(queue.size):
                with suppress(TransportError):
                    async with queue.claim(TIMEOUT_SECONDS) as job:
                        done.extend([job] if job else [])

    async def work_later():
        await stage.sleep(0.6)
        await work(stage.rival)

    done = []
    async with duolog.LockingQueue(stage.rival, "/queue") as theirs:
        await theirs.put_all([b"1", b"2"])
    await stage.sleep(0.1)
    await gather(stage.act(work(stage.victim)), work_later())
    stage.check(set(done) == {b"1", b"2"}, f"a job is lost: {done}")
    is_excused = _is_long(stage) or stage.was_cancelled
    stage.check(len(done) == 2 or is_excused, f"a job is repeated: {done}")


# ---- groups --------------------------------------------------------------------------------------


async def party(stage, kind=duolog.Party):
    async def take_part():
        async with kind(stage.victim, "/party", "victim"):
            await stage.injector.until_calm()
            await stage.until(theirs.members, ["victim"], "the members")

    theirs = kind(stage.rival, "/party")
    await stage.act(take_part())
    await stage.injector.until_calm()
    await stage.until(theirs.members, [], "the members")


async def partitioner(stage):
    def shares():
        stage.check(not {*mine} & {*theirs}, "an item has two holders")
        return list(theirs), list(mine)

    async def follow(member):
        while not member.failed:
            await member.wait_for_release()
            await member.release_set()

    async def take_part():
        async with mine:
            following.append(asyncio.create_task(follow(mine)))
            await stage.until(shares, (["x"], ["y"]), "the shares")

    mine = duolog.SetPartitioner(stage.victim, "/items", ["x", "y"], None, "victim", 0.2)
    theirs = duolog.SetPartitioner(stage.rival, "/items", ["x", "y"], None, "rival", 0.2)
    async with theirs:
        following = [asyncio.create_task(follow(theirs))]
        await stage.act(take_part())
        await stage.until(shares, (["x", "y"], []), "the shares after the victim has left")
    await gather(*following)


# ---- following and copying znodes ----------------------------------------------------------------


async def _change_tree(stage):
    """End with /tree/a, which has the data 2, and /tree/old, which has the child /tree/old/y."""
    zk = stage.rival
    for change in (
        partial(zk.create, "/tree/old/x", makepath=True),
        partial(zk.create, "/tree/a", b"1"),
        partial(zk.set, "/tree/a", b"2"),
        partial(zk.delete, "/tree/old", recursive=True),
        partial(zk.create, "/tree/old/y", makepath=True),
    ):
        with suppress(NodeExistsError, NoNodeError):
            await zk.retry(change)
        await stage.sleep(0.08)


async def tree_cache(stage):
    def content():
        node = cache.get_data("/tree/a")
        return node and node.data, list(cache.get_children("/tree/old") or ()), cache.is_current

    async def follow():
        async with cache:
            await stage.until(content, (b"2", ["y"], True), "the cache")

    cache = duolog.TreeCache(stage.victim, "/tree")
    cache.listen_fault(lambda _error: None)
    await gather(stage.act(follow()), _change_tree(stage))


async def watchers(stage):
    async def follow():
        async for data, _stat in duolog.watch_data(stage.victim, "/tree/a"):
            if data == b"2":
                return

    children = []
    duolog.watch_children(stage.victim, "/tree/old")(children.append)
    await gather(stage.act(follow()), _change_tree(stage))
    await stage.until(lambda: children[-1:], [["y"]], "the last reported children")


async def copy(stage):
    """The work of `duolog zk cp`. After an interruption, the user repeats it with --overwrite."""

    async def run(*, overwrite):
        zk = stage.victim
        copying = SubtreeCopy(zk, "/old", zk, "/new", None, overwrite=overwrite)
        try:
            await copying.run(await list_source(zk, "/old"))
        finally:
            kept.extend(copying.kept)

    kept, rival = [], stage.rival
    read_only = (duolog.make_acl("world", "anyone", read=True, admin=True),)
    await rival.create("/old/child", b"data", makepath=True)
    await rival.set_acls("/old", read_only)
    await stage.sleep(0.1)
    with suppress(*CONNECTION_ERRORS):
        await stage.act(run(overwrite=False))

    stage.injector.is_armed = False
    await stage.injector.until_calm()
    await stage.victim.retry(run, overwrite=True)
    await rival.retry(rival.sync)
    stage.check((await rival.get("/new/child"))[0] == b"data", "the copy lacks the data")
    stage.check((await rival.get_acls("/new"))[0] == read_only and not kept, "the wrong ACL")


PROGRAMS = {
    "lock": lock,
    "shared_lock": shared_lock,
    "semaphore": partial(lock, kind=partial(duolog.Semaphore, max_leases=2), limit=2),
    "election": election,
    "lease": lease,
    "multi_lease": partial(lease, kind=partial(duolog.MultiNonBlockingLease, count=1)),
    "barrier": barrier,
    "barrier_wait": barrier_wait,
    "double_barrier_first": partial(double_barrier, victim_delay=0),
    "double_barrier_last": partial(double_barrier, victim_delay=0.6),
    "counter": counter,
    "queue_put": queue_put,
    "queue_get": partial(queue_get, count=2),
    "long_queue_get": partial(queue_get, count=10),
    "locking_queue": locking_queue,
    "party": party,
    "shallow_party": partial(party, kind=duolog.ShallowParty),
    "partitioner": partitioner,
    "tree_cache": tree_cache,
    "watchers": watchers,
    "copy": copy,
}
