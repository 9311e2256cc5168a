"""Random histories of a share group.

Whole brokers and the client library run on simulated machines. Faults begin at the requests of the
members. `share_ledger` lists the invariants of the records. These are checked as well:

    ServersSurvive    no broker ends by itself, or logs an error
    Progress          after the faults, the group finishes all records
    NoStarvation      then a member gets records from each partition with a backlog, even a new one
    Monotonic         the stored state never forgets a finished record
    LostTail          after its partition has lost records, a group gets exactly the new ones
"""

import asyncio
import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any, Final
from unittest import mock

from duolog import Admin, Error, NewTopic, ShareConsumer, TopicPartition
from duolog.values import NewPartitions
from duolog_cluster.sim import SimCluster, SimMachine
from duolog_cluster.sim.cluster import SimMember
from duolog_protocol.broker.share_messages import ShareProgress
from kbroker.groups.pure.shares.progress import GroupProgress
from kbroker.shares.share_fetches import DelayedShareFetch
from kbroker.storage.repair.lost_offsets import LostOffsets
from tests.checkers.share_ledger import ShareLedger
from tests.sim.violation import Violation

from .request_world import BROKER_SETTINGS, RECOVERY_SECONDS, RequestWorld
from .transaction_ledger import require
from .transaction_wire import Fate, Request

CLUSTER_SHARE: Final = 16
"""One of this many seeds has three brokers instead of one."""
LOCK_MS: Final = 700
GROUP: Final = "workers"
UNSYNCED: Final = "unsynced"
"""The name of a topic that loses records, and of its group."""
STEPS: Final = {"ShareAcknowledge": 0.3, "ShareFetch": 0.08, "ShareGroupHeartbeat": 0.08}
"""The requests at which faults begin, with their probabilities."""


class ShareWorld(RequestWorld):
    """One seeded history of a share group with random faults."""

    marked_events = (*RequestWorld.marked_events, "share_state_refused", "share_member_expired")

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        rng = self.rng
        self._limit = rng.choice([2, 3, 4])
        self.ledger = ShareLedger(self._limit)
        self.marks = self.ledger.marks
        self._size = 1 if (seed + 1) % CLUSTER_SHARE else 3
        self.cluster = SimCluster(
            self.world,
            zk=1,
            brokers=self._size,
            zk_settings={"preallocate_bytes": 4096},
            broker_settings={
                **BROKER_SETTINGS,
                "group_share_delivery_count_limit": self._limit,
                "group_share_heartbeat_interval_ms": 1_000,
                "group_share_partition_max_record_locks": rng.choice([4, 2_000]),
                "group_share_record_lock_duration_ms": LOCK_MS,
                "group_share_session_timeout_ms": 2_500,
                "offsets_commit_timeout_ms": 1_000,
                "offsets_topic_replication_factor": self._size,
            },
        )
        kinds: list[Any] = [
            Fate.DELAYED,
            Fate.RESPONSE_LOST,
            self._kill_broker,
            self._lose_power,
            self._lose_power,
            self._kill_worker,
            self._pause_worker,
            *[self._pause_broker, self._expel_broker] * (self._size - 1),
        ]
        self._faults = rng.choices(rng.sample(kinds, 3), k=rng.randint(2, 3))
        self._workers: list[SimMachine] = []

    @contextlib.contextmanager
    def _patched(self) -> Iterator[None]:
        """Observe the stored states, and the deliveries that never reach a member."""
        put, deliver = GroupProgress._put, DelayedShareFetch._deliver

        def checked_put(progress: GroupProgress, topic_id: str, number: int, state: Any) -> None:
            old = progress.state_of(topic_id, number).progress
            lost = _lost(old, state.progress)
            if lost and progress._group_id != UNSYNCED:
                violation = Violation(f"Monotonic: partition {number} loses {lost}")
                self.world.home.process.post(self.fail, violation)
            put(progress, topic_id, number, state)

        def counted_deliver(fetch: DelayedShareFetch, *arguments: Any) -> bool:
            result = deliver(fetch, *arguments)
            for (_, number), delivery in fetch._deliveries.items():
                self.ledger.on_acquired(number, delivery.acquired)
            return result

        with (
            mock.patch.object(GroupProgress, "_put", checked_put),
            mock.patch.object(DelayedShareFetch, "_deliver", counted_deliver),
        ):
            yield

    # ---- the history ----------------------------------------------------------------------------

    async def _history(self) -> None:
        cluster, rng = self.cluster, self.rng
        partitions = [TopicPartition("jobs", each) for each in range(rng.choice([1, 2]))]
        async with cluster.admin(request_timeout_ms=1_500) as admin:
            await admin.create_topics([NewTopic("jobs", len(partitions), self._size)])
            await admin.alter_share_group_offsets(GROUP, dict.fromkeys(partitions, 0))
            await self._queue(admin, len(partitions))
            self._slow_down()
            for _ in range(2):
                self._start_worker()
            await self._until_finished(admin)
            self._faults.clear()
            self._at_response = None
            while self._running_faults:
                await self._running_faults.pop()
            while self.wire.delayed:
                await self.wire.deliver(self.wire.delayed.pop())
            await self._until_finished(admin)
            self.ledger.check_finished(lost_deliveries=0)
            await self._check_backlogs(admin)
            if self._seed % 4 == 3:
                await self._check_lost_tail(admin)

    async def _check_lost_tail(self, admin: Admin) -> None:
        """Let a power failure drop records that a group has finished, and write new ones."""
        broker = self.rng.choice(self.cluster.brokers)
        replicas = {0: [broker.server.replicas.broker_id]}
        await admin.create_topics([NewTopic(UNSYNCED, -1, -1, replicas)])
        await admin.alter_group_configs({UNSYNCED: {"share.auto.offset.reset": "earliest"}})
        await self._write_and_finish("synced")

        await admin.alter_configs({UNSYNCED: {"durability": "replicated"}})
        await self.world.sleep(0.2)  # until the leader knows the setting
        await self._write_and_finish("unsynced")

        self.note("tail lost", broker.name)
        self.cluster.lose_power(broker, lose_unsynced=True)
        with contextlib.ExitStack() as stack:
            if self.rng.random() < 0.5:  # reuse offsets, as replicas do that all lose their tails
                stack.enter_context(mock.patch.object(LostOffsets, "add_doubt"))
            await self._restart(broker)
            await self._write_and_finish("new")

    async def _write_and_finish(self, name: str) -> None:
        values = [f"{name} {number}".encode() for number in range(self.rng.randint(1, 5))]
        async with self.cluster.producer() as producer:
            for value in values:
                await producer.send_and_wait(UNSYNCED, value)

        received: list[bytes] = []
        async with self.cluster.share_consumer(UNSYNCED, group_id=UNSYNCED) as member:
            while len(received) < len(values) and (records := await member.poll(20_000)):
                received += [record.value for record in records]
            require(await member.commit() == {}, "NotReached", "the commit has failed")
        require(received == values, "LostTail", "the group got", received, "of", values)

    async def _check_backlogs(self, admin: Admin) -> None:
        """Let a single member read a topic that has grown, and whose partitions share a leader."""
        cluster = self.cluster
        count = self.rng.choice([2, 3, 4])
        replicas = [self.rng.choice((await admin.describe_cluster()).brokers)[0]]
        await admin.create_topics([NewTopic("backlog", -1, -1, {0: replicas})])
        await self.world.sleep(1)  # until the coordinator knows the topic
        await admin.alter_share_group_offsets("lone", {TopicPartition("backlog", 0): 0})
        await admin.create_partitions({"backlog": NewPartitions(count, [replicas] * (count - 1))})
        await self.world.sleep(1)

        async with cluster.producer(linger_ms=50) as producer:
            for partition in [*range(count)] * 3 * count:
                await producer.send("backlog", b"job", partition=partition)
        async with cluster.share_consumer(
            "backlog", group_id="lone", max_poll_records=1, share_acquire_mode="record_limit"
        ) as member:
            await self._check_turns(member, count)

    async def _check_turns(self, member: ShareConsumer, partitions_count: int) -> None:
        polls_per_commit = self.rng.choice([1, 1, 2, 100])
        served = []
        for number in range(1, 3 * partitions_count + 1):
            served += [record.partition for record in await member.poll(10_000)]
            if number % polls_per_commit == 0:
                await member.commit()

        # In the first round, the leader may still be claiming some partitions.
        starved = set(range(partitions_count)) - set(served[partitions_count:])
        require(not starved, "NoStarvation", "the records came from the partitions", served)

    async def _queue(self, admin: Admin, partitions_count: int) -> None:
        rng, name = self.rng, "writer" if self.rng.random() < 0.15 else None
        if name:
            await admin.alter_group_configs({GROUP: {"share.isolation.level": "read_committed"}})
        async with self.cluster.producer(transactional_id=name) as producer:
            for number in range(4):
                is_aborted = name and number == 1
                values = rng.choices([b"job", b"poison"], [9, 1], k=rng.randint(1, 4))
                values = [b"aborted"] * 2 if is_aborted else values
                partition = number % partitions_count
                if name:
                    await producer.begin_transaction()
                sent = [await producer.send("jobs", each, partition=partition) for each in values]
                stored = await asyncio.gather(*sent)
                if is_aborted:
                    await producer.abort_transaction()
                    continue
                if name:
                    await producer.commit_transaction()
                self.ledger.queued.update((partition, each.offset) for each in stored)

    async def _until_finished(self, admin: Admin) -> None:
        began_ms, found = self.world.elapsed_ms, None
        while True:
            waited_s = (self.world.elapsed_ms - began_ms) / 1000
            require(waited_s < RECOVERY_SECONDS, "Progress", found)
            await self.world.sleep(0.15 + waited_s / 4)
            with contextlib.suppress(Error):
                found = await admin.list_share_group_offsets(GROUP)
                if {each.lag for each in found.values()} == {0}:
                    return

    def _start_worker(self) -> None:
        machine = self.world.machine(f"worker-{len(self._workers)}")
        self._workers.append(machine)
        machine.boot()
        self._spawn(self._work(), machine)

    async def _work(self) -> None:
        rng = self.rng
        while True:
            consumer = self.cluster.share_consumer(
                "jobs",
                group_id=GROUP,
                share_acknowledgement_mode="explicit",
                share_acquire_mode=rng.choice(["batch_optimized", "record_limit"]),
                max_poll_records=rng.choice([1, 3]),
                fetch_max_wait_ms=1_000,
                request_timeout_ms=2_500,
            )
            self.ledger.watch(consumer)
            with contextlib.suppress(Error):
                await consumer.start(RECOVERY_SECONDS)
                break
        while True:
            records = await consumer.poll(600_000)
            pause = rng.choices([0, 0.02, LOCK_MS / 900], [8, 4, 1])[0]
            if records and rng.random() < 0.15:
                await self.world.sleep(pause / 2)
                consumer.acknowledge(records[0], "renew")
                await consumer.commit()
            await self.world.sleep(pause)
            await self.ledger.settle(consumer, records, rng)

    # ---- faults ---------------------------------------------------------------------------------

    def _decide(self, request: Request) -> Fate:
        rng, weight = self.rng, STEPS.get(request.api.name)
        if weight is None:
            return Fate.DELIVERED
        self.note("request", request.source.name, request.peer, request.message, is_marked=False)
        if self.wire.delayed and rng.random() < 0.2:
            self._begin(partial(self.wire.deliver, self.wire.delayed.pop(0)))
        if not self._faults or rng.random() > weight:
            return Fate.DELIVERED
        return self._inject(request, share_before_response=0.4)

    def _duration(self) -> float:
        return self.rng.choice([0.3, 2.5])

    def _downtime(self) -> float:
        return self.rng.choice([0.01, 0.2])

    async def _lose_power(self, _worker: SimMachine, broker: SimMember) -> None:
        self.note("power loss", broker.name)
        self.cluster.lose_power(broker, lose_unsynced=self.rng.random() < 0.7)
        await self._restart(broker)

    async def _expel_broker(self, _worker: SimMachine, broker: SimMember) -> None:
        """Let a leader be deposed without noticing it, and then reach the coordinator again."""
        self.note("deposed", broker.name)
        network, address = self.world.network, broker.machine.address
        network.stall(self.cluster.zk_servers[0].machine.address, address, 5_000)
        for other in self.cluster.brokers:
            if other is not broker:
                network.stall(address, other.machine.address, 3_000)
        await self.world.sleep(5)

    async def _kill_worker(self, worker: SimMachine, _broker: SimMember) -> None:
        self.note("worker killed", worker.name)
        worker.kill()
        self._start_worker()

    async def _pause_worker(self, worker: SimMachine, _broker: SimMember) -> None:
        if worker.process is not None:
            self.note("worker paused", worker.name)
            worker.pause()
            await self.world.sleep(self.rng.choice([0.9, 3.0]))
            worker.resume()


def _runs(progress: ShareProgress, *, are_done: bool) -> list[range]:
    """Return the finished offsets, or the others. A gap is too long for a set."""
    offset = progress.start_offset
    runs = [(range(offset), True)]
    for length, _, is_done in progress.ranges:
        runs.append((range(offset, offset + length), is_done))
        offset += length
    runs.append((range(offset, 1 << 62), False))
    return [run for run, is_done in runs if is_done == are_done]


def _lost(old: ShareProgress, new: ShareProgress) -> list[range]:
    return [
        common
        for done in _runs(old, are_done=True)
        for undone in _runs(new, are_done=False)
        if (common := range(max(done.start, undone.start), min(done.stop, undone.stop)))
    ]
