"""Random histories of a share group.

python -m tests.sim.cluster.share_world 17      print the journal of seed 17

Whole brokers and the client library run on simulated machines. Faults begin at the requests of the
members. `share_ledger` lists the invariants of the records. These are checked as well:

    ServersSurvive    no broker ends by itself, or logs an error
    Progress          after the faults, the group finishes all records
    Monotonic         the stored state never forgets a finished record
"""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import sys
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final
from unittest import mock

from duolog import Admin, Error, NewTopic, TopicPartition
from duolog_cluster.sim import SimCluster, SimMachine, SimWorld
from duolog_cluster.sim.cluster import SimMember
from duolog_protocol.broker.share_messages import ShareProgress
from kbroker.groups.shares.progress import GroupProgress
from kbroker.server.coordinators.share_fetches import DelayedShareFetch
from tests.checkers.share_ledger import ShareLedger
from tests.sim.violation import Violation

from .transaction_ledger import require
from .transaction_wire import Answered, Fate, Request, Wire
from .transaction_world import BROKER_SETTINGS, RECOVERY_SECONDS, BrokerLog

CLUSTER_SHARE: Final = 16
"""One of this many seeds has three brokers instead of one."""
LOCK_MS: Final = 700
GROUP: Final = "workers"
STEPS: Final = {"ShareAcknowledge": 0.3, "ShareFetch": 0.08, "ShareGroupHeartbeat": 0.08}
"""The requests at which faults begin, with their probabilities."""


class ShareWorld:
    """One seeded history of a share group with random faults."""

    def __init__(self, seed: int) -> None:
        rng = self.rng = random.Random(f"{seed} history")
        self.world, self.wire = SimWorld(seed), Wire()
        self.scheduler = self.world.scheduler
        self._limit = rng.choice([2, 3, 4])
        self.ledger = ShareLedger(self._limit)
        self.marks = self.ledger.marks
        self.journal: list[tuple[Any, ...]] = []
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
            *[Fate.DELAYED, Fate.RESPONSE_LOST, self._kill_broker, self._lose_power],
            *[self._lose_power, self._kill_worker, self._pause_worker],
            *[self._pause_broker, self._expel_broker] * (self._size - 1),
        ]
        self._faults = rng.choices(rng.sample(kinds, 3), k=rng.randint(2, 3))
        self._at_response: Callable[[], Coroutine[Any, Any, None]] | None = None
        self._running_faults: list[asyncio.Task[None]] = []
        self._workers: list[SimMachine] = []
        self._outcome: asyncio.Future[None] = self.world.loop.create_future()

    async def run(self) -> None:
        """Simulate in another thread, because the simulation has its own event loop."""
        await asyncio.to_thread(self.simulate)

    def simulate(self) -> None:
        """Run the history. Raises Violation."""

        async def story() -> None:
            self._spawn(self._history())
            await self._outcome

        def on_error(_: object, context: dict[str, Any]) -> None:
            self.fail(context.get("exception") or Violation(f"ServersSurvive: {context}"))

        self.world.loop.set_exception_handler(on_error)
        self.wire.decide, self.wire.observe = self._decide, self._observe
        gc.disable()
        try:
            with self.wire.installed(), self._watched_brokers(), self.world:
                self.world.run(story(), limit_s=600)
        finally:
            gc.enable()

    def note(self, mark: str, *details: object, is_marked: bool = True) -> None:
        if is_marked or mark in ("share_state_refused", "share_member_expired"):
            self.marks[mark] += 1
        self.journal.append((self.world.elapsed_ms, mark, *details))

    def fail(self, error: BaseException) -> None:
        if not self._outcome.done():
            self._outcome.set_exception(error)

    def _spawn(
        self, work: Coroutine[Any, Any, None], machine: SimMachine | None = None
    ) -> asyncio.Task[None]:
        task = (machine or self.world.home).process.start(work)
        self.world.home.process.post(task.add_done_callback, self._on_ended)
        return task

    def _on_ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    @contextlib.contextmanager
    def _watched_brokers(self) -> Iterator[None]:
        """Observe the stored states, and the deliveries that never reach a member."""
        put, deliver = GroupProgress._put, DelayedShareFetch._deliver

        def checked_put(progress: GroupProgress, topic_id: str, number: int, state: Any) -> None:
            old = progress.state_of(topic_id, number).progress
            if lost := _finished(old) - _finished(state.progress):
                violation = Violation(f"Monotonic: partition {number} loses {sorted(lost)}")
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
        cluster.start(cluster.zk_servers[0])
        await cluster.until_zk_serves()
        for member in cluster.brokers:
            member.log = BrokerLog(self, member.name)
            self._start_broker(member)
        await cluster.until_registered()
        await self.world.sleep(0.05)
        partitions = [TopicPartition("jobs", each) for each in range(rng.choice([1, 2]))]
        async with cluster.admin(request_timeout_ms=1_500) as admin:
            await admin.create_topics([NewTopic("jobs", len(partitions), self._size)])
            await admin.alter_share_group_offsets(GROUP, dict.fromkeys(partitions, 0))
            await self._queue(admin, len(partitions))
            self.world.network.faults.mean_jitter_us = rng.choice([100, 1_000])
            self.world.network.faults.mean_notice_ms = 20
            for member in cluster.brokers:
                member.pace.mean_work_us = rng.choice([200, 3_000])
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
        if not self._outcome.done():
            self._outcome.set_result(None)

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
        fault = self._faults.pop()
        if isinstance(fault, Fate):
            self.note(f"{fault.value}: {request.api.name}")
            return fault
        (asked,) = [each for each in self.cluster.brokers if each.address == request.peer]
        begin = partial(
            fault, request.source, rng.choice([asked, rng.choice(self.cluster.brokers)])
        )
        if rng.random() < 0.4:
            self._begin(begin)
        else:
            self._at_response = begin
        return Fate.DELIVERED

    def _observe(self, _request: Request) -> Answered:
        fault, self._at_response = self._at_response, None

        def on_response(_response: Any) -> None:
            if fault is not None:
                self._running_faults.append(self._spawn(fault()))

        return on_response

    def _begin(self, fault: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        async def run() -> None:
            await self.world.sleep(self.rng.choice([0.001, 0.004, 0.012]) * self.rng.random())
            await fault()

        self._running_faults.append(self._spawn(run()))

    def _start_broker(self, broker: SimMember) -> None:
        if not broker.is_running:
            self.cluster.start(broker)
            broker.task.add_done_callback(self._on_ended)

    async def _restart(self, broker: SimMember) -> None:
        await self.world.sleep(self.rng.choice([0.01, 0.2]))
        self._start_broker(broker)

    async def _kill_broker(self, _worker: SimMachine, broker: SimMember) -> None:
        self.note("kill", broker.name)
        self.cluster.kill(broker)
        await self._restart(broker)

    async def _lose_power(self, _worker: SimMachine, broker: SimMember) -> None:
        self.note("power loss", broker.name)
        self.cluster.lose_power(broker, lose_unsynced=self.rng.random() < 0.7)
        await self._restart(broker)

    async def _pause_broker(self, _worker: SimMachine, broker: SimMember) -> None:
        if broker.is_running:
            self.note("pause", broker.name)
            self.cluster.pause(broker)
            await self.world.sleep(self.rng.choice([0.3, 2.5]))
            self.cluster.resume(broker)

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


def _finished(progress: ShareProgress) -> set[int]:
    offset, found = progress.start_offset, set(range(progress.start_offset))
    for length, _, is_done in progress.ranges:
        found.update(range(offset, offset + length * is_done))
        offset += length
    return found


if __name__ == "__main__":
    history = ShareWorld(int(sys.argv[1]))
    try:
        history.simulate()
    finally:
        for entry in history.journal:
            print(*entry)
