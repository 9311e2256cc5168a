"""Random histories of a whole cluster: three brokers, three zkservers, producers and consumers.

A seed draws the settings, the clients and a few kinds of faults, then a short history in which
they overlap. Records are in flight when a fault begins, and many faults begin within milliseconds
of an election or a change of an ISR. `ledger`, `observer`, `clients` and `stage` list
the invariants.
"""

import asyncio
import multiprocessing
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

from duolog import NewTopic
from duolog_cluster.sim import SimMachine
from duolog_cluster.sim.cluster import SimMember
from tests.sim.position_limit import drawn_position_limit

from .drawn_settings import drawn_min_isr
from .paths import choose_paths
from .scenarios import restore_metadata
from .stage import IDS, Stage

FAULTS: Final = (3, 6)
"""Minimum and maximum number of faults in a history."""
BUSY_RECORDS: Final = 8
FAMILY_SIZE: Final = 10
"""Number of consecutive seeds that have the same settings and clients, and differ in their faults.

The start of a cluster costs almost as much as a history, so `run_families` does it once for them.
"""


class Result(NamedTuple):
    """The result of one history."""

    seed: int
    violation: str | None
    marks: Counter[str]
    simulated_us: int


class ClusterWorld:
    """One seeded history of a cluster with random faults."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(f"{seed // FAMILY_SIZE} start")
        self.stage = Stage(seed // FAMILY_SIZE)
        self.marks = self.stage.marks
        self.print_journal = self.stage.print_journal
        self.scheduler = self.stage.world.scheduler
        self._has_slow_disks = seed // FAMILY_SIZE % 2 == 0
        self._restores_metadata = False
        self._ends: list[asyncio.Task[None]] = []
        """The tasks that end the faults."""

    async def run(self) -> None:
        """Simulate in another thread, because the simulation has its own event loop."""
        await asyncio.to_thread(self.simulate)

    def simulate(self) -> None:
        """Run the history. Raises Violation."""
        with self.stage.opened(), self.position_limit():
            self.start()
            self.finish(self.seed)

    def position_limit(self) -> AbstractContextManager[None]:
        """Return the context that sets the limit on positions in a follower's fetch."""
        return drawn_position_limit(self.seed // FAMILY_SIZE)

    def start(self) -> None:
        """Start the servers and clients of the seed's family. Raises Violation."""
        rng, cluster = self.rng, self.stage.cluster
        cluster.broker_settings.update(
            leader_imbalance_check_interval_seconds=rng.choice([1, 300, 300]),
            log_flush_offset_checkpoint_interval_ms=rng.choice([500, 60_000, 60_000]),
            log_index_interval_bytes=20,  # a few batches are then worth a checkpoint
            log_retention_check_interval_ms=rng.choice([500, 60_000, 60_000]),
            memory_tail_bytes=rng.choice([0, 100_000]),
            replica_fetch_max_bytes=rng.choice([100, 100_000]),
            zookeeper_session_timeout_ms=rng.choice([1_000, 2_000]),
        )
        choose_paths(cluster, self.seed, FAMILY_SIZE)
        self.stage.run_steps(self.stage.boot, self._draw_disks, self._prepare)

    async def _draw_disks(self) -> None:
        """Give every other family steadily slow disks, on which followers fetch during a sync."""
        rng = random.Random(f"{self.seed // FAMILY_SIZE} disks")
        for member in self.stage.cluster.brokers if self._has_slow_disks else ():
            member.pace.min_work_us = rng.choice([3_000, 10_000])

    def finish(self, seed: int) -> None:
        """Run the faults of one seed of the family, and the recovery. Raises Violation."""
        self.rng = random.Random(f"{seed} history")
        self.stage.run_steps(self._history, self.stage.recover)

    async def _history(self) -> None:
        rng, stage = self.rng, self.stage
        network = stage.world.network.faults
        network.mean_jitter_us = rng.choice([100, 300, 2_000])
        network.mean_notice_ms = rng.choice([5, 300])
        network.reset_rate = 0.3
        network.silent_rate = rng.choice([0.0] * 9 + [0.3])
        for member in stage.cluster.brokers:
            member.pace.mean_work_us = rng.choice([200, 2_000, 15_000])
            member.machine.disk.faults.cache_miss_rate = rng.choice([0.0, 0.5])
        kinds = [
            *[self._kill, self._lose_power, self._stall, self._cut] * 2,
            self._replace_disk,
            self._blackout,
            self._stop,
            self._pause,
            self._expire_session,
            self._fail_zkserver,
            self._elect,
            self._create_again,
            self._delete_records,
            *[self._reassign] * 2,
        ]
        kinds = self._with_lying_disks(kinds)
        for _ in range(rng.randint(*FAULTS)):
            await self._before_fault()
            rng.choice(kinds)()
            await self._send()
            await self._wait()
        await asyncio.gather(*self._ends)
        if self._restores_metadata:
            await stage.recover()
            await restore_metadata(stage)

    async def _before_fault(self) -> None:
        # Records that arrive during a sync keep a slow disk busy.
        for _ in range(BUSY_RECORDS if self._has_slow_disks else 0):
            self.stage.clients.send("first", self.rng.choice(self.stage.keys))
            await self.stage.world.sleep(0.004 * self.rng.random())
        await self._send()

    def _with_lying_disks(self, kinds: list[Callable[[], None]]) -> list[Callable[[], None]]:
        """Choose the kinds of faults of a history. Most have one that is not a crash."""
        rng, stage = self.rng, self.stage
        lies = [self._restore, self._restore, self._fill, self._flip, self._lose_zkservers]
        lie = rng.choice([*lies, *lies, None, None, None, None, restore_metadata])
        harmless = [self._kill, self._stall, self._cut, self._stop, self._pause, self._elect]
        if lie is restore_metadata:
            # With these settings, the first broker would lead before the others have started.
            ledgers = stage.observer.current.values()
            self._restores_metadata = not any(each.allows_unclean for each in ledgers)
            for member in stage.cluster.zk_servers:
                stage.disks.back_up(member)
            return rng.sample(harmless, 3)
        for member in stage.cluster.brokers:
            stage.disks.back_up(member)
        if lie == self._flip:  # the other copies of the batch must survive
            return [lie, *rng.sample([*harmless, self._expire_session], 2)]
        kinds = rng.sample(kinds, rng.randint(2, 5))
        return kinds if lie is None else [lie, lie, *kinds[:3]]

    async def _prepare(self) -> None:
        rng, stage = self.rng, self.stage
        names = rng.choice([["fsync"], ["replicated"], ["fsync", "replicated"]])
        await stage.create(*[self._topic(each, rng.randint(1, 3 - len(names))) for each in names])
        await stage.clients.add_producer("first")
        if rng.random() < 0.4:
            await stage.clients.add_producer("second", rng.choice([1, "all"]))
        for is_member in rng.choice([[False]] * 4 + [[True], [True, True]]):
            await stage.clients.add_consumer(is_member=is_member)
        for key in stage.keys:
            stage.clients.send("first", key)
        await stage.until("ClientsRecover", lambda: stage.clients.unanswered)

    def _topic(self, durability: str, partitions_count: int) -> NewTopic:
        rng = self.rng
        factor = rng.choice([2, 3, 3, 3])
        return NewTopic(
            durability,
            replica_assignments={each: rng.sample(IDS, factor) for each in range(partitions_count)},
            topic_configs={
                "durability": durability,
                **drawn_min_isr(rng, factor),
                "segment.bytes": rng.choice([400, 100_000]),
                "unclean.leader.election.enable": rng.random() < 0.1,
            },
        )

    async def _send(self) -> None:
        rng, clients = self.rng, self.stage.clients
        for _ in range(rng.choice([0, 1, 1, 2, 3])):
            clients.send(rng.choice(list(clients.producers)), rng.choice(self.stage.keys))
            await self.stage.world.sleep(rng.choice([0, 0.001, 0.004]) * rng.random())

    async def _wait(self) -> None:
        """Wait for a random time, or until the cluster reacts."""
        if self.rng.random() < 0.5:
            await self.stage.world.sleep(self._duration() / 2)
            return
        self.stage.observer.changed.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(0.1 if all(each.done() for each in self._ends) else 0.8):
                await self.stage.observer.changed.wait()

    def _duration(self) -> float:
        return self.rng.choice([0.01, 0.1, 0.3, 1.0, 2.2]) * self.rng.uniform(0.5, 1.0)

    def _later(self, end: Callable[..., None], *arguments: object) -> None:
        async def wait(seconds: float) -> None:
            await self.stage.world.sleep(seconds)
            end(*arguments)

        self._ends.append(self.stage.spawn(wait(self._duration())))

    def _victim(self) -> SimMember:
        """Choose a broker; leaders are more likely."""
        leaders = [each.state.leader_id for each in self.stage.observer.current.values()]
        chosen = self.rng.choice(self.rng.choice([IDS, leaders or IDS]))
        return self.stage.brokers[chosen if chosen in IDS else self.rng.choice(IDS)]

    def _directions(self) -> list[tuple[list[SimMachine], list[SimMachine]]]:
        """Choose connections of one broker, in one or both directions."""
        cluster, victim = self.stage.cluster, self._victim()
        brokers = [each.machine for each in cluster.brokers if each is not victim]
        zk = [each.machine for each in cluster.zk_servers]
        others = self.rng.choice(
            [brokers, [self.rng.choice(brokers)], zk, zk, brokers + zk, [cluster.world.home]]
        )
        both = [([victim.machine], others), (others, [victim.machine])]
        return self.rng.sample(both, self.rng.randint(1, 2))

    # ---- faults ---------------------------------------------------------------------------------

    def _interrupt(self, end: Callable[[SimMember], None], member: SimMember) -> None:
        end(member)
        self._later(self.stage.start, member)

    def _switch_off(self, member: SimMember) -> None:
        self.stage.lose_power(member, lose_unsynced=self.rng.random() < 0.5)

    def _kill(self) -> None:
        self._interrupt(self.stage.kill, self._victim())

    def _stop(self) -> None:
        self._interrupt(self.stage.stop, self._victim())

    def _lose_power(self) -> None:
        self._interrupt(self._switch_off, self._victim())

    def _replace_disk(self) -> None:
        self._interrupt(self.stage.replace_disk, self._victim())

    def _restore(self) -> None:
        """Make a copy, or restore one: alone, or after all brokers have ended."""
        rng, stage, victim = self.rng, self.stage, self._victim()

        async def end_all(end: Callable[[SimMember], None], pause: float) -> None:
            for member in rng.sample(stage.cluster.brokers, len(IDS)):
                end(member)
                await stage.world.sleep(pause)
            self._interrupt(stage.disks.restore, victim)
            for member in stage.cluster.brokers:
                self._later(stage.start, member)

        if (way := rng.randrange(5)) == 0:
            stage.disks.back_up(victim)
        elif way == 1:
            self._interrupt(stage.disks.restore, victim)
        else:
            ending = end_all(rng.choice([stage.kill, stage.stop]), rng.choice([0, 0.05, 0.3]))
            self._ends.append(stage.spawn(ending))

    def _fill(self) -> None:
        victim = self._victim()
        self.stage.disks.fill_or_fail(victim)
        self._later(self._later, self.stage.disks.free, victim)

    def _flip(self) -> None:
        self.stage.disks.flip(self._victim(), self.rng)
        self.stage.request(
            "new consumer", partial(self.stage.clients.add_consumer, is_member=False)
        )

    def _lose_zkservers(self) -> None:
        for member in self.stage.cluster.zk_servers:
            self.stage.kill(member)
            self._later(self._later, self._later, self.stage.start, member)

    def _blackout(self) -> None:
        cluster = self.stage.cluster
        self.stage.note("blackout")
        for member in cluster.brokers + self.rng.choice([[], cluster.zk_servers]):
            self._interrupt(self._switch_off, member)

    def _pause(self, member: SimMember | None = None) -> None:
        member = member or self._victim()
        self.stage.pause(member)
        self._later(self.stage.resume, member)

    def _fail_zkserver(self) -> None:
        cluster = self.stage.cluster
        member = self.rng.choice([*cluster.zk_servers, cluster.zk_leader or cluster.zk_servers[0]])
        self.stage.note("zkserver fault")
        if self.rng.random() < 0.3:
            self._pause(member)
        else:
            self._interrupt(self.rng.choice([self.stage.kill, self._switch_off]), member)

    def _cut(self) -> None:
        for sources, targets in self._directions():
            self.stage.cut(sources, targets)
        self._later(self.stage.heal)

    def _stall(self) -> None:
        seconds = self._duration()
        for sources, targets in self._directions():
            self.stage.stall(sources, targets, seconds)
        self._ends.append(self.stage.spawn(self.stage.world.sleep(seconds)))

    def _expire_session(self) -> None:
        broker_id = self._victim().settings["broker_id"]
        self.stage.request("close session", self.stage.expire_session, broker_id)

    # ---- administration -------------------------------------------------------------------------

    def _elect(self) -> None:
        self.stage.request("preferred election", self.stage.admin.elect_leaders)

    def _create_again(self) -> None:
        old = self.rng.choice(list(self.stage.topics.values()))
        new = self.rng.choice([old, self._topic(old.name, len(old.replica_assignments))])
        self.stage.request("create again", self.stage.create_again, new)

    def _delete_records(self) -> None:
        key = self.rng.choice(self.stage.keys)
        committed_count = len(self.stage.observer.history_of(key)[-1].values)
        offset = max(0, committed_count - self.rng.randrange(2))
        self.stage.request("delete records", self.stage.delete_records, key, offset)

    def _reassign(self) -> None:
        rng, stage = self.rng, self.stage
        key = rng.choice(stage.keys)
        cancels = stage.observer.history_of(key)[-1].target and rng.random() < 0.5
        target = None if cancels else rng.sample(IDS, rng.choice([2, 2, 3]))
        stage.request("reassign", stage.admin.alter_partition_reassignments, {key: target})


def run_families(seeds: Iterable[int], kind: type = ClusterWorld) -> Iterator[Result]:
    """Run the histories of `ClusterWorld.simulate`, each in a fork of a started cluster."""
    for _, family in groupby(seeds, lambda seed: seed // FAMILY_SIZE):
        members = list(family)
        world = kind(members[0])
        limit = world.position_limit() if isinstance(world, ClusterWorld) else nullcontext()
        with world.stage.opened(), limit:
            started = _result_of(world, members[0], world.start)
            for seed in members:
                yield started._replace(seed=seed) if started.violation else _in_fork(world, seed)


def _result_of(world: ClusterWorld, seed: int, work: Callable[[], None]) -> Result:
    violation = None
    try:
        work()
    except Exception as error:
        violation = str(error) or repr(error)
    return Result(seed, violation, world.marks, world.scheduler.now_us)


def _in_fork(world: ClusterWorld, seed: int) -> Result:
    context = multiprocessing.get_context("fork")
    reader, writer = context.Pipe(duplex=False)
    child = context.Process(
        target=lambda: writer.send(_result_of(world, seed, lambda: world.finish(seed)))
    )
    with reader, writer:
        child.start()
        writer.close()
        try:
            result: Result = reader.recv()
        finally:
            child.join()
    return result
