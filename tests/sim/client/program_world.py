"""Random histories of programs that read one topic in a group, as the guides show it.

The programs have slow handlers, raise or catch exceptions, leave their loops, are cancelled at any
await, and come and go. Other programs send records that fail, and drop the futures, or
share a client among tasks (see `shared_clients`).

    NoSkip    each record is handled; with `latest`, each one from the first that a program got
    Committed in the end, the group has committed all records that it had to handle
    Seen      `flush` or the end of its block tells a producer how many records have failed
    StopTime  `stop` returns within its documented time, also in a cancelled program
    Prompt    a cancelled call for records, and a cancelled send, return at once
"""

import asyncio
import contextlib
import logging
import random
import sys
from collections.abc import Coroutine
from typing import Any, Final
from unittest import mock

from duolog import (
    Admin,
    CommitFailedError,
    Consumer,
    ConsumerRecord,
    Error,
    NewTopic,
    Producer,
    TopicPartition,
)
from duolog_cluster.sim import SimCluster, SimMachine
from duolog_cluster.sim.cluster import SimMember
from tests.sim.cluster.request_world import BROKER_SETTINGS, RECOVERY_SECONDS, RequestWorld
from tests.sim.cluster.transaction_ledger import require
from tests.sim.cluster.transaction_wire import Fate, Request

from .shared_clients import PROGRAMS

CLUSTER_SHARE: Final = 16
"""One of this many seeds has three brokers instead of one."""
STOP_MS: Final = 20_000
PROMPT_MS: Final = 5
GROUPS: Final = (
    {"partition_assignment_strategy": "range"},
    {"partition_assignment_strategy": "cooperative-sticky"},
    {"group_protocol": "consumer"},
    {"group_protocol": "consumer"},
)


class HandlerError(Exception):
    """A handler fails before it has handled its record."""


class ProgramWorld(RequestWorld):
    """One seeded history of a group."""

    BURST_COUNT = 8

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        rng = self.rng
        self._size = 1 if (seed + 1) % CLUSTER_SHARE else 3
        self.cluster = SimCluster(
            self.world,
            zk=1,
            brokers=self._size,
            zk_settings={"preallocate_bytes": 4096},
            broker_settings={
                **BROKER_SETTINGS,
                "group_initial_rebalance_delay_ms": 0,
                "group_consumer_heartbeat_interval_ms": 500,
                "group_consumer_min_heartbeat_interval_ms": 500,
                "group_consumer_session_timeout_ms": 2_000,
                "group_consumer_min_session_timeout_ms": 2_000,
                "offsets_topic_replication_factor": self._size,
                "transaction_state_log_replication_factor": self._size,
                "transaction_state_log_min_isr": 1,
            },
        )
        self._is_latest, self._is_manual = rng.random() < 0.4, rng.random() < 0.4
        self._settings = {
            **rng.choice(GROUPS),
            "auto_offset_reset": "latest" if self._is_latest else "earliest",
            "enable_auto_commit": not self._is_manual,
            "auto_commit_interval_ms": rng.choice([200, 5_000]),
            "session_timeout_ms": 2_000,
            "heartbeat_interval_ms": 500,
            "request_timeout_ms": 3_000,
            "fetch_max_wait_ms": 2_000,
        }
        kinds: list[Any] = [self._cancel, self._cancel, self._add_program]
        if not self._is_latest:  # a member that dies before the first commit leaves no offset
            kinds += [Fate.RESPONSE_LOST, self._kill_broker, self._kill_program]
        self._faults = rng.choices(kinds, k=rng.randint(2, 5))
        self._programs: dict[SimMachine, asyncio.Task[None]] = {}
        self._stopping: set[SimMachine] = set()
        self._stored: set[tuple[int, int]] = set()
        self._handled: set[tuple[int, int]] = set()
        self._first: dict[int, int] = {}
        """Lowest offset of each partition that a program has received."""
        self._is_calm = False
        self._failure_rate = 0.04

    def _patched(self) -> Any:
        return mock.patch.object(logging.getLogger("duolog"), "disabled", True)

    def _duration(self) -> float:
        return self.rng.choice([0.1, 1.0, 3.0])

    _downtime = _duration

    def _decide(self, request: Request) -> Fate:
        if self._faults and request.source in self._programs and self.rng.random() < 0.05:
            return self._inject(request, share_before_response=0.5)
        return Fate.DELIVERED

    # ---- the history ----------------------------------------------------------------------------

    async def _history(self) -> None:
        rng, count = self.rng, self.rng.randint(1, 4)
        async with self.cluster.admin() as admin:
            await admin.create_topics(NewTopic("jobs", count, self._size))
            compacted = {"cleanup.policy": "compact"}
            await admin.create_topics(NewTopic("keyed", 1, self._size, topic_configs=compacted))
        self._slow_down()
        await self._add_program()
        async with self.cluster.producer() as producer:
            for _ in range(rng.randint(4, 8)):
                await self.world.sleep(rng.choice([0.05, 0.5, 1.5]))
                partitions = rng.choices(range(count), k=rng.randint(1, self.BURST_COUNT))
                sent = [await self._send(producer, each) for each in partitions]
                await self._within_a_moment(producer.send_and_wait("other", b"cancelled"))
                self._stored |= {(x.partition, x.offset) for x in await asyncio.gather(*sent)}
                living = [x for x, task in self._programs.items() if not task.done()]
                if rng.random() < 0.3 and living:
                    await self._cancel(rng.choice(living))
                if rng.random() < 0.4 or not living:
                    await self._add_program()
        await self._drop_futures()
        self._faults.clear()
        self._at_response, self._is_calm = None, True
        while self._running_faults:
            await self._running_faults.pop()
        sharing = rng.choice(PROGRAMS)
        self.note(sharing.__name__)
        await sharing(self.cluster, rng)
        await self._add_program()
        began_ms = self.world.elapsed_ms
        while skipped := self._skipped():
            waited_s = (self.world.elapsed_ms - began_ms) / 1000
            require(waited_s < RECOVERY_SECONDS, "NoSkip", (sorted(skipped), self._settings))
            await self.world.sleep(0.2)
        async with self.cluster.admin() as admin:
            while left := await self._uncommitted(admin):
                waited_s = (self.world.elapsed_ms - began_ms) / 1000
                require(waited_s < RECOVERY_SECONDS, "Committed", (sorted(left), self._settings))
                await self.world.sleep(1)
        while not all(self._programs[each].done() for each in self._stopping):
            await self.world.sleep(0.2)

    async def _send(self, producer: Producer, partition: int) -> Any:
        return await producer.send("jobs", b"job", partition=partition)

    async def _drop_futures(self) -> None:
        """Send records without a key, which a compacted topic refuses."""
        count, reported_count = self.rng.randint(1, 40), 0
        try:
            async with self.cluster.producer() as producer:
                for _ in range(count):
                    await producer.send("keyed", b"no key")
                if self.rng.random() < 0.5:
                    await producer.flush()
        except Error as error:
            reported_count = getattr(error, "failed_count", 0)
        self.note("dropped futures")
        require(reported_count == count, "Seen", (reported_count, count))

    async def _uncommitted(self, admin: Admin) -> set[tuple[int, int]]:
        found = await admin.list_consumer_group_offsets("workers")
        ends = {tp.partition: each.offset for tp, each in found.items()}
        return {(x, offset) for x, offset in self._handled if offset >= ends.get(x, 0)}

    def _skipped(self) -> set[tuple[int, int]]:
        left = self._stored - self._handled
        if self._is_latest:
            return {(x, offset) for x, offset in left if offset >= self._first.get(x, offset + 1)}
        return left

    async def _within_a_moment(self, call: Coroutine[Any, Any, Any]) -> Any:
        """Cancel a call soon, unless it returns before."""
        limit_ms, began_ms = self.rng.choice([0, 1, 300]), self.world.elapsed_ms
        try:
            async with asyncio.timeout(limit_ms / 1000):
                return await call
        except TimeoutError:
            late_ms = self.world.elapsed_ms - began_ms - limit_ms
            require(late_ms <= PROMPT_MS, "Prompt", late_ms)
            return None

    # ---- faults ---------------------------------------------------------------------------------

    async def _add_program(self, *_where: Any) -> None:
        machine = self.world.machine(f"program {len(self._programs) + 1}")
        machine.boot()
        self._programs[machine] = self._spawn(self._program(machine), machine)

    async def _cancel(self, machine: SimMachine, _broker: SimMember | None = None) -> None:
        task = self._programs[machine]
        # With `latest`, only a commit tells the next member where this one has started.
        if not (task.done() or (self._is_latest and machine in self._stopping)):
            self.note("cancelled in stop" if machine in self._stopping else "cancelled")
            if self._is_latest:
                self._stopping.add(machine)
            machine.process.post(task.cancel)
            await self.world.sleep(0)

    async def _kill_program(self, machine: SimMachine, _broker: SimMember) -> None:
        if machine in self._stopping:
            return  # the simulator cannot close a coroutine that awaits in its `finally`
        self.note("killed")
        machine.kill()
        self._programs[machine] = self._spawn(self.world.sleep(0))

    # ---- the programs ---------------------------------------------------------------------------

    async def _program(self, machine: SimMachine) -> None:
        rng = random.Random(self.rng.getrandbits(64))
        consumer = self.cluster.consumer(group_id="workers", clock=machine.clock, **self._settings)
        consumer.subscribe("jobs")
        stop = consumer.stop

        async def timed_stop() -> None:
            if isinstance(sys.exception(), GeneratorExit):
                return  # the process was killed
            began_ms = self.world.elapsed_ms
            self._stopping.add(machine)
            try:
                await stop()
            finally:
                spent_ms = self.world.elapsed_ms - began_ms
                require(spent_ms <= STOP_MS, "StopTime", spent_ms)

        consumer.stop = timed_stop
        loop = self._choose_loop(rng)
        frame = self._choose_frame(rng)
        try:
            await frame(consumer, loop(consumer, rng), rng)
        except HandlerError:
            self.note("exception")
        except Error as error:
            require(error.retriable, "NoSkip", error)
            await self._add_program()  # a supervisor starts it again

    def _choose_frame(self, rng: random.Random) -> Any:
        return rng.choice([self._block, self._try_finally, self._caught, self._background_task])

    def _choose_loop(self, rng: random.Random) -> Any:
        loops = [self._batches, self._batches, self._single_records, self._workers]
        return rng.choice([self._left_loops, *([self._batches] * 4 if self._is_manual else loops)])

    async def _workers(self, consumer: Consumer, rng: random.Random) -> None:
        tasks = [asyncio.create_task(self._single_records(consumer, rng)) for _ in range(3)]
        try:
            await asyncio.gather(*tasks)
        finally:
            for each in tasks:
                each.cancel()

    async def _block(self, consumer: Consumer, work: Any, _rng: random.Random) -> None:
        with contextlib.closing(work):
            async with consumer:
                await work

    async def _try_finally(self, consumer: Consumer, work: Any, _rng: random.Random) -> None:
        with contextlib.closing(work):
            await consumer.start()
            try:
                await work
            finally:
                await consumer.stop()

    async def _caught(self, consumer: Consumer, work: Any, _rng: random.Random) -> None:
        """The usual script, which catches Ctrl-C and then stops."""
        with contextlib.closing(work):
            await consumer.start()
            try:
                await work
            except HandlerError:
                self.note("caught before the stop")
            finally:
                await consumer.stop()

    async def _background_task(self, consumer: Consumer, work: Any, rng: random.Random) -> None:
        """The lifespan of a web service, which stops the consumer beside its reader."""
        try:
            await consumer.start()
        except BaseException:
            work.close()
            raise
        reader = asyncio.create_task(work)
        try:
            await asyncio.wait([reader], timeout=None if self._is_calm else rng.choice([1, 4]))
            if rng.random() < 0.5 and reader.cancel():
                await asyncio.wait([reader])
            self.note("stopped beside the reader")
        finally:
            reader.add_done_callback(lambda task: task.cancelled() or task.exception())
            try:
                await consumer.stop()
            finally:
                reader.cancel()
        if reader.done() and not reader.cancelled() and self._is_calm:
            await self._add_program()

    async def _single_records(self, consumer: Consumer, rng: random.Random) -> None:
        async for record in consumer:
            self._receive([record])
            await self._handle(record, rng)

    async def _left_loops(self, consumer: Consumer, rng: random.Random) -> None:
        """Leave the loop by `break` or by a caught exception, then loop again or end normally."""
        while True:
            try:
                async for record in consumer:
                    self._receive([record])
                    if not self._is_calm and rng.random() < 0.1:
                        self.note("break")
                        break
                    await self._handle(record, rng)
                    if self._is_manual:
                        with contextlib.suppress(CommitFailedError):
                            await consumer.commit()
                else:
                    return
            except HandlerError:
                self.note("caught")
            if rng.random() < 0.5 or consumer.health().state == "stopped":
                return

    async def _batches(self, consumer: Consumer, rng: random.Random) -> None:
        limit, is_impatient = rng.choice([2, 100]), rng.random() < 0.3
        while True:
            call = consumer.getmany(timeout_ms=1_000, max_records=limit)
            batches = await (self._within_a_moment(call) if is_impatient else call) or {}
            for records in batches.values():
                self._receive(records)
            for partition, records in batches.items():
                for record in records:
                    await self._handle(record, rng)
                if self._is_manual:
                    await self._commit(consumer, partition, records[-1].offset + 1)

    async def _commit(self, consumer: Consumer, partition: TopicPartition, offset: int) -> None:
        try:
            await consumer.commit({partition: offset})
        except CommitFailedError:
            self.note("commit failed")

    def _receive(self, records: list[ConsumerRecord]) -> None:
        partition, offset = records[0].partition, records[0].offset
        self._first[partition] = min(self._first.get(partition, offset), offset)

    async def _handle(self, record: ConsumerRecord, rng: random.Random) -> None:
        if not self._is_calm:
            await self.world.sleep(rng.choices([0, 0.02, 0.4, 3], [4, 4, 3, 1])[0])
        if not self._is_calm and rng.random() < self._failure_rate:
            raise HandlerError
        self._on_handled(record)

    def _on_handled(self, record: ConsumerRecord) -> None:
        if (record.partition, record.offset) in self._handled:
            self.note("repeated")
        self._handled.add((record.partition, record.offset))
