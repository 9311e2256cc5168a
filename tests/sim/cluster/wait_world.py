"""Histories that bound how long healthy traffic waits for the troubles of others, in virtual time.

A seed draws the disks' speeds, a follower's lag, `acks` and the share of refused batches. Besides
the invariants of `handover_world`, these must hold:

    ShortPause       a planned move delays no record of a light producer by more than 2 s
    MoveEnds         a reassignment completes, even if a producer outruns a follower
    ShortStop        a stop hands over within seconds, even during an election of zkserver
    SteadyLatency    without overload, a write waits only for its syncs, and admission is idle
"""

import asyncio
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Final

from duolog import NewTopic, TopicPartition
from duolog_protocol.broker.broker_messages import PRODUCE, ProducePartition, ProduceRequest
from duolog_protocol.errors import broker_error
from duolog_runtime.net.connection import ClientLink
from kbroker.coordinator.pure.record_batches import encode_batch, record_ends
from tests.sim.violation import Violation

from .handover_world import PlannedWorld
from .paths import choose_paths
from .stage import IDS
from .transaction_wire import raw_link
from .world import FAMILY_SIZE

MOVING: Final = TopicPartition("moving", 0)
HEALTHY: Final = TopicPartition("healthy", 0)
"""Its only replica is on the first leader of `MOVING`."""
BULK_BYTES: Final = 15_000
"""A follower copies one such batch per sync, and `HEALTHY` refuses it."""
MAX_PAUSE_MS: Final = 2_000


class WaitWorld(PlannedWorld):
    """Each history has one kind of trouble, and a producer that should hardly notice it."""

    def position_limit(self) -> AbstractContextManager[None]:
        """Keep the real limit, because a tiny one changes the speeds that the seeds draw."""
        return nullcontext()

    def start(self) -> None:
        """Start with the default timeouts, which let a slow follower stay in the ISR."""
        cluster = self.stage.cluster
        cluster.zk_settings["tick_ms"] = 1_000
        cluster.broker_settings.update(
            broker_session_timeout_ms=3_000,
            replica_fetch_max_bytes=BULK_BYTES + 5_000,
            replica_lag_time_max_ms=30_000,
            zookeeper_session_timeout_ms=18_000,
        )
        choose_paths(cluster, self.seed, FAMILY_SIZE)
        self.stage.run_steps(self.stage.boot, self._prepare)

    async def _prepare(self) -> None:
        self._replicas = self.rng.sample(IDS, 3)
        self._leader_id = self._replicas[0]
        self._leader = self.stage.brokers[self._leader_id]
        self._batches_count = 0
        min_isr = {"min.insync.replicas": self.rng.choice([1, 2])}
        await self.stage.create(
            NewTopic(MOVING.topic, -1, -1, {0: self._replicas}, min_isr),
            NewTopic(HEALTHY.topic, -1, -1, {0: [self._leader_id]}, {"max.message.bytes": 1_000}),
        )
        await self.stage.clients.add_producer("light", acks=1, request_timeout_ms=30_000)

    async def _history(self) -> None:
        stage = self.stage
        stories = [self._move_with_slow_follower, self._write_in_pipeline] * 2
        story = self.rng.choice([*stories, self._stop_without_acks, self._stop_with_zkserver])
        stage.note(story.__name__.strip("_"))

        with closing(await raw_link(self._leader.address, PRODUCE)) as link:
            await story(link)

        for member in stage.cluster.brokers:
            member.pace.heal()
        await stage.recover()
        self._check_stored_once()

    # ---- the troubles ---------------------------------------------------------------------------

    async def _move_with_slow_follower(self, link: ClientLink) -> None:
        rng, stage = self.rng, self.stage
        slow_id, fast_id = rng.sample(self._replicas[1:], 2)
        operation = rng.choice(["elect", "reassign", "reassign", "stop"])
        target = rng.choice([[fast_id, slow_id], [slow_id, fast_id], [fast_id]])
        if operation == "elect":
            target = [*rng.sample([fast_id, slow_id], 2), self._leader_id]
            await stage.admin.alter_partition_reassignments({MOVING: target})

        # Only a replica that the move can spare is too far behind to wait for.
        can_shrink = operation == "reassign" and slow_id not in target
        is_spared = operation == "stop" or can_shrink
        sync_ms = 400 if is_spared else rng.choice([100, 250])
        lag_ms = rng.choice([0, 1_000, 20_000 if is_spared else 4_000])
        stage.note(operation, target, slow_id, sync_ms, lag_ms)
        stage.brokers[slow_id].pace.min_work_us = sync_ms * 500  # a large append takes two jobs
        for _ in range(lag_ms // sync_ms):
            await self._write(link, MOVING, BULK_BYTES, acks=1)

        keys = [MOVING] if operation == "stop" else [MOVING, HEALTHY]
        loads = [stage.spawn(self._write_lightly(keys))]
        if operation != "elect" and rng.random() < 0.5:
            stage.note("fast producer")
            loads.append(stage.spawn(self._outrun(link, interval_ms=0.7 * sync_ms)))

        if operation == "stop":
            await self._stop_leader(limit_ms=6_000)
        elif operation == "elect":
            await stage.admin.elect_leaders([MOVING], timeout=30)
        else:
            await self._reassign_to(target, limit_ms=3_000 if is_spared else 15_000)

        for load in loads:
            load.cancel()
        await stage.until("ClientsRecover", lambda: stage.clients.unanswered)
        _check("ShortPause", stage.clients.longest_wait_ms, MAX_PAUSE_MS)

    async def _write_in_pipeline(self, link: ClientLink) -> None:
        """Send many requests per sync without waiting, as librdkafka does."""
        rng, stage = self.rng, self.stage
        sync_ms = rng.choice([3, 20, 150])
        refused_share = rng.choice([0, 0.1, 0.3])
        acks = rng.choice([1, -1])
        self._leader.pace.min_work_us = sync_ms * 1_000
        self._leader.pace.mean_work_us = sync_ms * 20

        async def longest_wait_ms(syncs_count: int) -> int:
            writes = []
            for _ in range(12 * syncs_count):
                size_bytes = BULK_BYTES if rng.random() < refused_share else 0
                writes.append(asyncio.create_task(self._write(link, HEALTHY, size_bytes, acks)))
                await stage.world.sleep(sync_ms / 12_000)
            return max(await asyncio.gather(*writes))

        await longest_wait_ms(5)  # creates the log's files, and shows the broker the disk's speed
        admission = self._leader.server.connections.admission
        before_ms = admission.paused_ms
        _check("SteadyLatency", await longest_wait_ms(4), 2.4 * sync_ms + 10)
        _check("SteadyLatency", admission.paused_ms - before_ms, 0)

    async def _stop_without_acks(self, link: ClientLink) -> None:
        stage = self.stage
        sync_ms = self.rng.choice([20, 100])
        self._leader.pace.min_work_us = sync_ms * 1_000
        stopping = stage.spawn(self._stop_leader(limit_ms=1_000 + 30 * sync_ms))
        while not (link.closed or stopping.done()):
            link.send(PRODUCE, self._request(HEALTHY, 0, acks=0), None)
            await stage.world.sleep(sync_ms / 2_000)
        await stopping

    async def _stop_with_zkserver(self, link: ClientLink) -> None:
        stage = self.stage
        await self._write(link, MOVING, 0, acks=1)
        assert stage.cluster.zk_leader is not None
        stage.kill(stage.cluster.zk_leader)
        await stage.world.sleep(self.rng.choice([0, 0.02, 0.1]))
        await self._stop_leader(limit_ms=5_000)

    # ---- operations and producers ---------------------------------------------------------------

    async def _stop_leader(self, limit_ms: int) -> None:
        stage = self.stage
        start_ms = stage.world.elapsed_ms
        stage.stop(self._leader)
        await stage.until("ShortStop", lambda: self._leader.is_running)
        _check("ShortStop", stage.world.elapsed_ms - start_ms, limit_ms)
        if stage.marks["leaderships_not_handed_over"]:
            raise Violation("ShortStop: the broker has left without a handover")

    async def _reassign_to(self, target: list[int], limit_ms: int) -> None:
        stage = self.stage
        start_ms = stage.world.elapsed_ms
        await stage.admin.alter_partition_reassignments({MOVING: target})
        await stage.until("MoveEnds", lambda: stage.observer.current[MOVING].replicas != target)
        _check("MoveEnds", stage.world.elapsed_ms - start_ms, limit_ms)

    async def _write_lightly(self, keys: list[TopicPartition]) -> None:
        while True:
            for key in keys:
                self.stage.clients.send("light", key)
            await self.stage.world.sleep(0.3)

    async def _outrun(self, link: ClientLink, interval_ms: float) -> None:
        acks = self.rng.choice([0, 1, -1])
        on_response = (lambda _response: None) if acks else None
        while not link.closed:
            link.send(PRODUCE, self._request(MOVING, BULK_BYTES, acks), on_response)
            await self.stage.world.sleep(interval_ms / 1_000)

    async def _write(
        self, link: ClientLink, key: TopicPartition, size_bytes: int, acks: int
    ) -> int:
        """Send one batch, and return the time until its response in ms."""
        start_ms = self.stage.world.elapsed_ms
        await link.call(PRODUCE, self._request(key, size_bytes, acks), broker_error)
        return self.stage.world.elapsed_ms - start_ms

    def _request(self, key: TopicPartition, size_bytes: int, acks: int) -> ProduceRequest:
        self._batches_count += 1
        record = bytes(size_bytes), b"raw %d" % self._batches_count
        batch = encode_batch(record_ends([record]), -1, None)
        return ProduceRequest(None, acks, 30_000, (ProducePartition(*key, bytes(batch)),))


def _check(invariant: str, waited_ms: int, limit_ms: float) -> None:
    if waited_ms > limit_ms:
        raise Violation(f"{invariant}: a wait of {waited_ms} ms exceeds {limit_ms:.0f} ms")
