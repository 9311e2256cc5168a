"""Compacted topics, group offsets and transactions under any combination of settings and faults.

Each seed draws its settings, its cleanup policy, its workloads and its faults. Whenever the running
replicas are in sync, the invariants of `states` must hold. These are checked as well:

    EachReplicaAgrees   each replica leads once, and a `read_committed` reader gets the right values
    CoordinatorAgrees   the group coordinator answers with the right offsets
    NothingWaits        with all brokers up, no replica keeps expired tombstones for another one
    NoNeedlessCopy      only a restore, a move or an unclean election makes a replica copy its log
    NoNeedlessLoss      the failure of one broker needs no unclean election
    RestoreIsComplete   no records stay set aside after a restore from a rolling backup
"""

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from duolog import Error
from duolog_cluster.sim.cluster import SimMember
from tests.sim import pairs
from tests.sim.position_limit import drawn_position_limit
from tests.sim.violation import Violation

from .compaction_stage import GROUPS, KEY, RETENTION_MS, ROUND_S, Changes, CompactionStage
from .drawn_settings import CHOICES, WEAKER_PROMISES, draw, drawn_early_threshold
from .stage import IDS
from .states import OFFSETS, TRANSACTIONS

KEYS: Final = (b"a", b"b", b"c", b"d", b"e", b"f", b"g", b"h")
POLICIES: Final = ("compact", "compact", "compact", "compact,delete", "compact,delete", "delete")
MECHANISMS: Final = {
    "compaction": f"compacted {KEY.topic}",
    "early compaction": "compacted early",
    "commit": "commit",
    "abort": "abort",
    "group offsets": "offset committed",
    "transactional offsets": "offset in a transaction",
    "producer expiry": "producers expired",
    "checkpoint recovery": "recovered from a checkpoint",
    "power loss": "power loss",
    "truncation": "replica_truncated",
    "unclean election": "unclean election",
    "older copy": "older copy",
    "rolling backup": "older metadata",
    "interrupted copy": "interrupted copy",
    "downgrade": "downgrade",
    "retention": "retention",
    "purge": "purge",
}
"""The mark that shows that a history has used each mechanism."""


class CompactionWorld:
    """One seeded history."""

    mechanisms = tuple(MECHANISMS)

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self.rng = rng = random.Random(f"{seed} compaction")
        self.stage = CompactionStage(seed)
        self.marks = self.stage.marks
        self.print_journal = self.stage.print_journal
        self.scheduler = self.stage.world.scheduler
        self._settings = self.stage.cluster.broker_settings
        del self._settings["log_cleaner_backoff_ms"]
        self._settings |= draw(rng, CHOICES | WEAKER_PROMISES)
        self._has_groups = rng.random() < 0.7
        self._has_transactions = rng.random() < 0.6
        self._policy = rng.choice(POLICIES)

    async def run(self) -> None:
        await asyncio.to_thread(self.simulate)

    def simulate(self) -> None:
        with self.stage.opened(), drawn_early_threshold(self.rng), drawn_position_limit(self._seed):
            self.stage.run_steps(self._begin, self._history, self._check_clients)
        if "offsets_topic_segment_bytes" not in self._settings:
            self.marks["compacted early"] = self.marks[f"compacted {OFFSETS.topic}"]
        reached = [name for name, mark in MECHANISMS.items() if self.marks[mark]]
        self.marks.update(pairs.marks_of(reached))

    async def _begin(self) -> None:
        rng, stage = self.rng, self.stage
        stage.note("settings", self._policy, self._settings, is_marked=False)
        replicas = rng.sample(IDS, rng.choice([2, 3]))
        configs = {"cleanup.policy": self._policy, "retention.ms": -1}
        if "delete" in self._policy and rng.random() < 0.7:
            configs["retention.ms"] = RETENTION_MS
        await stage.begin_with(replicas, configs, transacts=self._has_transactions)
        await stage.put(dict.fromkeys(KEYS, b"0"))
        if self._has_groups:
            for group in GROUPS:
                await stage.commit(group, 0)
        await self._write(3)
        await stage.pass_days(rng.choice([0, 0, 3]))

    async def _history(self) -> None:
        rng, stage = self.rng, self.stage
        restarts = [self._absence, self._restarts]
        of_one_broker = [*restarts, self._restore, self._move]
        of_several = [*[self._outages] * 3, *[self._lagging_winner] * 2, self._rolling_backup]
        episodes = rng.choices([*of_one_broker, *of_several], k=rng.choice([1, 1, 2]))
        for episode in episodes:
            await self._write(rng.randint(0, 2))
            before = self.marks.copy()
            stage.note(episode.__name__.strip("_"))
            await episode()
            await stage.until_in_sync()
            new_marks = self.marks - before
            if episode in restarts and new_marks["log_outdated"]:
                raise Violation("NoNeedlessCopy: a restarted replica has copied its log again")
            if episode in of_one_broker and new_marks["unclean election"]:
                raise Violation(
                    "NoNeedlessLoss: the fault of one broker caused an unclean election"
                )

    async def _check_clients(self) -> None:
        stage = self.stage
        if self._has_transactions:
            await stage.end_transactions()
        if self._has_groups:
            await stage.check_coordinator()
        await stage.settle()
        if self.rng.random() < 0.3:
            await stage.check_each_replica()
        await stage.until("NothingWaits", stage.waiting_brokers)

    # ---- workloads ------------------------------------------------------------------------------

    def _changes(self) -> Changes:
        rng = self.rng
        keys = rng.sample(KEYS, rng.randint(1, 2))
        return {key: rng.choice([None, b"%d" % rng.getrandbits(30)]) for key in keys}

    def _can_transact(self) -> bool:
        return self._has_transactions and self.stage.is_writable(KEY, OFFSETS, TRANSACTIONS)

    async def _write(self, count: int) -> None:
        rng, stage = self.rng, self.stage
        for _ in range(count):
            if self._has_groups and stage.is_writable(OFFSETS):
                await self._use_group(rng.choice(GROUPS))
            if rng.random() < 0.4 and self._can_transact():
                await self._transact()
            elif stage.is_writable(KEY):
                await stage.put(self._changes())

    async def _use_group(self, group: str) -> None:
        for _ in range(self.rng.choice([1, 1, 6])):
            await self.stage.commit(group, self.rng.randrange(1, 10**6))
        if self.rng.random() < 0.1:
            await self.stage.delete_group(group)

    async def _transact(self, meanwhile: Callable[[], Awaitable[None]] | None = None) -> None:
        rng, stage = self.rng, self.stage
        offsets = {}
        if self._has_groups and rng.random() < 0.5:
            offsets[rng.choice(GROUPS)] = rng.randrange(1, 10**6)
        commits = rng.random() < 0.5
        await stage.transact(self._changes(), offsets=offsets, commits=commits, meanwhile=meanwhile)
        # An unclean election can undo a commit whose markers are not written yet.
        if self._can_transact():
            await stage.until_markers_written()

    async def _long_after(self, event: Callable[[], Awaitable[None]], most_days: int = 4) -> None:
        """Let something happen, often during a transaction, and then let time pass."""
        rng, stage = self.rng, self.stage

        async def happen() -> None:
            await event()
            await stage.settle()
            if self._has_transactions and not self._can_transact():
                stage.retire_producers()

        if rng.random() < 0.5 and self._can_transact():
            await self._transact(meanwhile=happen)
        else:
            await happen()
        await self._write(rng.choice([0, 1, 2, 3, 4]))
        if rng.random() < 0.4:
            stage.forget_producers()
        await stage.world.sleep(rng.random() * 3 * ROUND_S)
        await stage.pass_days(rng.randint(max(most_days - 2, 0), most_days))
        if "delete" in self._policy and stage.is_writable(KEY) and rng.random() < 0.5:
            await self._delete_oldest()

    async def _delete_oldest(self) -> None:
        """Let DeleteRecords or retention remove records, often all of them."""
        if self.rng.random() < 0.7:
            await self.stage.purge(self.rng.choice([1, 1, self.rng.random()]))
        else:
            await self.stage.pass_days(2, is_idle=True)

    # ---- faults ---------------------------------------------------------------------------------

    def _any_replica(self) -> SimMember:
        return self.stage.brokers[self.rng.choice(self.stage.state().replicas)]

    async def _end(self, member: SimMember, way: int) -> None:
        """Stop a broker (0), kill it (1) or cut its power (2). An older release may follow."""
        rng, stage = self.rng, self.stage
        if way == 0:
            await stage.stop_and_wait(member)
        elif way == 1:
            stage.kill(member)
        else:
            stage.lose_power(member, lose_unsynced=rng.random() < 0.5)
        if rng.random() < 0.25:
            stage.disks.downgrade(member)

    async def _fail(self, member: SimMember) -> None:
        """End a broker in any way. A leader may be in the middle of a write."""
        rng, stage = self.rng, self.stage
        way = rng.randrange(3)
        if way and stage.brokers.get(stage.state().leader_id) is member and rng.random() < 0.5:
            await stage.put_unreplicated(self._changes())
        await self._end(member, way)
        stage.heal()

    async def _absence(self) -> None:
        await self._long_after(partial(self._fail, self._any_replica()))

    async def _restarts(self) -> None:
        member = self._any_replica()

        async def restart() -> None:
            await self._fail(member)
            self.stage.start(member)

        for _ in range(self.rng.randint(1, 2)):
            await self._long_after(restart, most_days=3)
        await restart()

    async def _restore(self) -> None:
        stage, member = self.stage, self._any_replica()

        async def back_up() -> None:
            stage.disks.back_up(member)

        await self._long_after(back_up)
        await stage.until_in_sync()
        stage.disks.restore(member)
        await stage.settle()
        await self._write(1)
        stage.start(member)
        if self.rng.random() < 0.4:
            await self._until_copying(member)
            await self._end(member, self.rng.randrange(3))

    async def _outages(self) -> None:
        """Let any brokers be down, while an operator elects leaders among the others."""
        stage = self.stage
        electing = stage.spawn(self._elect_when_needed())
        for member in stage.cluster.brokers:
            stage.disks.back_up(member)
        for _ in range(self.rng.choice([2, 2, 2, 3])):
            await self._long_after(self._change_running_brokers, most_days=2)
        await stage.until_in_sync()
        electing.cancel()

    async def _lagging_winner(self) -> None:
        """Let a replica that was down win an unclean election, and the former leader return."""
        rng, stage = self.rng, self.stage
        electing = stage.spawn(self._elect_when_needed())
        winner = self._any_replica()
        await self._long_after(partial(self._fail, winner), most_days=1)
        if "delete" in self._policy and stage.is_writable(KEY):
            await self._write(2)
            await self._delete_oldest()

        former_leader = stage.brokers[stage.state().leader_id]
        for member in stage.cluster.brokers:
            if member.is_running:
                await self._fail(member)
        stage.start(winner)
        await stage.settle()
        stage.retire_producers()
        await self._write(rng.randint(0, 4))

        if rng.random() < 0.5:
            await self._return_as_leader_fails(former_leader)
            await stage.settle()
        await stage.until_in_sync()
        electing.cancel()

    async def _change_running_brokers(self) -> None:
        rng, stage = self.rng, self.stage
        brokers = stage.cluster.brokers
        stopped = [each for each in brokers if not each.is_running]
        if stopped and stage.is_writable(KEY) and rng.random() < 0.6:
            interruption = rng.choice([self._return_briefly, self._return_as_leader_fails])
            await interruption(rng.choice(stopped))
        chosen = rng.sample(brokers, rng.randint(1, 2))
        if stopped and rng.random() < 0.75:
            chosen = stopped
        for member in brokers:
            if member.is_running and member not in chosen:
                await self._fail(member)
        for member in chosen:
            stage.start(member)

    async def _return_briefly(self, member: SimMember) -> None:
        """Let a broker fetch a part of what it lacks, possibly onto an empty or older disk."""
        stage = self.stage
        if harm := self.rng.choice([None, stage.replace_disk, stage.disks.restore]):
            harm(member)
        stage.start(member)
        await self._until_copying(member)
        await self._end(member, self.rng.choice([1, 2]))

    async def _return_as_leader_fails(self, member: SimMember) -> None:
        """Let a broker fetch a part of what it lacks, or nothing, and then lose its leader."""
        stage = self.stage
        leader = stage.brokers[stage.state().leader_id]
        stage.start(member)
        if self.rng.random() < 0.5:
            await self._until_copying(member)
        else:
            await self._until_empty(member)
        await self._end(leader, self.rng.choice([1, 2]))

    async def _elect_when_needed(self) -> None:
        stage, before = self.stage, set()
        while True:
            await stage.world.sleep(0.2)
            offline = {key for key, state in stage.states().items() if state.leader_id < 0}
            if waiting := sorted(offline & before):
                with suppress(Error):
                    await stage.admin.elect_leaders(waiting, unclean=True, timeout=1)
            before = offline

    async def _rolling_backup(self) -> None:
        """Back up one broker at a time, and restore all servers, as the guide describes it."""
        stage = self.stage
        *earlier, last = self.rng.sample(stage.cluster.brokers, len(IDS))
        had_other_history = bool(
            self.marks["unclean election"] or self.marks["partition_put_aside"]
        )

        async def back_up(member: SimMember) -> None:
            await stage.stop_and_wait(member)
            stage.disks.back_up(member)
            await stage.until_in_sync()

        for member in earlier:
            await self._long_after(partial(back_up, member), most_days=0)
        await back_up(last)
        stage.disks.back_up(*stage.cluster.zk_servers)
        for member in stage.cluster.brokers:
            stage.disks.restore(member)
        stage.disks.restore_zkservers()
        for member in (*stage.cluster.zk_servers, *stage.cluster.brokers):
            stage.start(member)
        await stage.cluster.until_registered()
        electing = stage.spawn(self._elect_when_needed())
        await stage.until_in_sync()
        electing.cancel()
        # Once a tombstone is gone, nothing proves that the older value of its key was deleted.
        keeps_tombstones = "log_cleaner_delete_retention_ms" not in self._settings
        may_elect_early = "unclean_leader_election_enable" in self._settings
        if keeps_tombstones and not (had_other_history or may_elect_early):
            await stage.until("RestoreIsComplete", stage.set_aside_copies)

    async def _move(self) -> None:
        """Add a replica, which gets the first records from one leader and the rest from another."""
        rng, stage = self.rng, self.stage
        old = rng.sample(stage.state().replicas, 2)
        await stage.move(old)
        await stage.until_in_sync()
        (new,) = {*IDS} - {*old}

        async def interrupt() -> None:
            moving = stage.spawn(stage.move(rng.choice([[*old, new], [old[0], new]])))
            await self._until_copying(stage.brokers[new])
            await self._end(stage.brokers[new], rng.choice([1, 2]))
            await moving

        await self._long_after(interrupt)
        stage.start(stage.brokers[new])
        if len(stage.state().isr) > 1:
            await stage.world.sleep(rng.random() * 0.1)
            await self._end(stage.brokers[stage.state().leader_id], rng.randrange(2))

    async def _until_empty(self, member: SimMember) -> None:
        """Wait until a log has started over, for at most 1 s."""
        for _ in range(1_000):
            await self.stage.world.sleep(0.001)
            replica = self.stage.replica(member.settings["broker_id"], KEY)
            if replica and not replica.log.size_bytes:
                return

    async def _until_copying(self, member: SimMember) -> None:
        """Wait until a log has fetched some of the records that it lacks, for at most 0.4 s."""
        stage, was_below = self.stage, False
        end_offset = stage.replica(stage.state().leader_id, KEY).log.log_end_offset
        offset = self.rng.randint(0, end_offset)
        for _ in range(400):
            await stage.world.sleep(0.001)
            if replica := stage.replica(member.settings["broker_id"], KEY):
                was_below = was_below or replica.log.log_end_offset <= offset
                if was_below and replica.log.log_end_offset > offset:
                    stage.note("interrupted copy", member.name, replica.log.log_end_offset)
                    return
