"""Histories beyond the budget of faults: any fault on any number of replicas and zkservers.

Such a history cannot demand service, or all records. It demands the invariants of `custody`, while
an operator follows the remedies that the cluster prints.
"""

import asyncio
import itertools
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from duolog import Admin, Error, NewTopic, Producer, TopicPartition
from duolog_cluster.sim.cluster import SimMember
from duolog_protocol.errors import DataDirectoryError, DiskFullError

from . import by_hand
from .clients import CONNECTION
from .custody import Custody, watching_the_door
from .drawn_settings import drawn_min_isr
from .remedies import Operator
from .stage import IDS, MARKED_EVENTS, Stage
from .world import FAMILY_SIZE

TOPIC = "orders"
EXPECTED_ERRORS = {"log_damaged", "truncation_refused", "read_failed", "lookup_failed"}


class DisasterStage(Stage):
    """A stage without the observer, whose invariants hold only within the budget."""

    marked_events = (
        MARKED_EVENTS
        | EXPECTED_ERRORS
        | {
            "log_outdated",
            "log_shortened",
            "older_metadata_accepted",
            "partition_put_aside",
            "set_aside_deleted",
        }
    )

    def __init__(self, seed: int, zk_count: int = 1) -> None:
        super().__init__(seed, zk_count)
        for member in (*self.cluster.zk_servers, *self.cluster.brokers):
            member.machine.after_callback = None
        del self.cluster.broker_settings["auto_create_topics_enable"]
        self.custody = Custody(self.cluster.brokers)
        self.saved: set[bytes] = set()
        """The values that the operator has read from copies before their deletion."""
        self._numbers = itertools.count()

    @contextmanager
    def opened(self) -> Iterator[None]:
        with super().opened(), watching_the_door():
            yield

    def explains_error(self, member: SimMember, event: str, values: dict[str, Any]) -> bool:
        return event in EXPECTED_ERRORS

    def explains_end(self, member: SimMember, error: BaseException | None) -> bool:
        if isinstance(error, DataDirectoryError) and "accept_older_metadata=true" in str(error):
            self.note("remedy: accept older metadata", member.name)
            for each in self.cluster.brokers:
                each.settings["accept_older_metadata"] = True
            return True
        if member in self.disks.full and isinstance(error, DiskFullError):
            self.disks.free(member)
            return True
        return False

    async def begin(self, topic: NewTopic) -> None:
        for member in (*self.cluster.zk_servers, *self.cluster.brokers):
            self.start(member)
        await self.cluster.until_registered()
        async with self.cluster.admin(**CONNECTION) as admin:
            await admin.create_topics([topic])
        self.note("topic", topic)
        self.keys = [TopicPartition(topic.name, each) for each in topic.replica_assignments]
        await self.write(12, seconds=20)
        for member in (*self.cluster.zk_servers, *self.cluster.brokers):
            self.disks.back_up(member)

    async def write(self, count: int, seconds: float = 1.0) -> None:
        """Send records to each partition, one at a time, for at most `seconds`."""

        async def send(producer: Producer, key: TopicPartition) -> None:
            for _ in range(count):
                value = b"<record %04d>" % next(self._numbers)
                stored = await producer.send_and_wait(key.topic, value, partition=key.partition)
                self.note("acked", *key, stored.offset, value)
                self.custody.on_acknowledged(value, key, stored.offset)

        settings = {"acks": "all", "enable_idempotence": False, "linger_ms": 0}
        settings["delivery_timeout_ms"] = 2_000  # the producer waits that long when it closes
        with suppress(Error, TimeoutError):
            async with (
                asyncio.timeout(seconds),
                self.cluster.producer(**settings, **CONNECTION) as producer,
            ):
                await asyncio.gather(
                    *[send(producer, x) for x in self.keys], return_exceptions=True
                )

    async def read_all(self, admin: Admin) -> set[bytes] | None:
        """Return the values that a new consumer gets; None if it does not reach the ends."""
        values: set[bytes] = set()
        settings = {"auto_offset_reset": "earliest", "enable_auto_commit": False}
        settings["isolation_level"] = "read_committed"
        with suppress(Error, TimeoutError):
            async with (
                asyncio.timeout(2),
                self.cluster.consumer(**settings, **CONNECTION) as consumer,
            ):
                consumer.assign(self.keys)
                for key, end in (await consumer.end_offsets(self.keys)).items():
                    while await consumer.position(key) < end:
                        polled = await consumer.getmany(key, timeout_ms=200)
                        values.update(each.value for each in polled.get(key, ()))
                return values
        return None

    async def stop_and_wait(self, member: SimMember) -> None:
        if member.is_running:
            self.stop(member)
            await self.until("ServersSurvive", lambda: member.is_running and "it does not stop")

    async def operate(self, patience_s: float = 1.0) -> bool:
        """Let an operator work. Returns whether the cluster is healthy afterwards."""
        self.heal()
        operator = Operator(self, patience_s)
        is_healthy = await operator.work()
        self.custody.check()
        self.note("healthy" if is_healthy else "not healthy", operator.problems)
        return is_healthy


class DisasterWorld:
    """One seeded history. It has the interface of `ClusterWorld`."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(f"{seed // FAMILY_SIZE} disaster start")
        self.stage = DisasterStage(seed // FAMILY_SIZE, zk_count=self.rng.choice([1, 1, 1, 1, 3]))
        self.marks = self.stage.marks
        self.print_journal = self.stage.print_journal
        self.scheduler = self.stage.world.scheduler

    async def run(self) -> None:
        await asyncio.to_thread(self.simulate)

    def simulate(self) -> None:
        with self.stage.opened():
            self.start()
            self.finish(self.seed)

    def start(self) -> None:
        rng = self.rng
        self.stage.cluster.broker_settings.update(
            log_flush_offset_checkpoint_interval_ms=rng.choice([300, 300, 60_000]),
            log_index_interval_bytes=20,  # a few batches are then worth a checkpoint
            replica_fetch_max_bytes=rng.choice([100, 100_000]),
            zookeeper_session_timeout_ms=1_000,
        )
        factor = rng.choice([1, 2, 2, 3, 3, 3, 3])
        topic = NewTopic(
            TOPIC,
            replica_assignments={x: rng.sample(IDS, factor) for x in range(rng.choice([1, 1, 2]))},
            topic_configs={
                "durability": rng.choice(["fsync", "fsync", "replicated"]),
                **drawn_min_isr(rng, factor),
                "segment.bytes": rng.choice([300, 300, 300, 100_000]),
                "unclean.leader.election.enable": rng.random() < 0.2,
            },
        )
        self.stage.run_steps(lambda: self.stage.begin(topic))

    def finish(self, seed: int) -> None:
        self.rng = random.Random(f"{seed} disaster")
        self.stage.run_steps(self._history)

    async def _history(self) -> None:
        rng, stage = self.rng, self.stage
        for is_last in [False] * rng.choice([0, 0, 1, 2]) + [True]:
            await self._ordinary_life()
            await self._disaster()
            await self._return()
            if is_last or rng.random() < 0.4:
                await stage.operate(patience_s=rng.choice([0, 0.5, 1.5]))

    async def _ordinary_life(self) -> None:
        rng, stage = self.rng, self.stage
        for _ in range(rng.randint(0, 2)):
            await stage.world.sleep(rng.choice([0, 0.4]))
            for member in self._some(stage.cluster.brokers, least=0):
                stage.disks.back_up(member)
            if rng.random() < 0.3:
                for member in stage.cluster.zk_servers:
                    stage.disks.back_up(member)
            await stage.write(rng.randint(1, 5))
        await stage.world.sleep(rng.choice([0, 0.4]))

    def _some(self, members: list[SimMember], least: int = 1) -> list[SimMember]:
        return self.rng.sample(members, min(len(members), self.rng.choice([least, 1, 2, 3, 3])))

    async def _disaster(self) -> None:
        rng, stage = self.rng, self.stage
        victims = self._some(stage.cluster.brokers)
        writing = stage.spawn(stage.write(rng.choice([0, 0, 4])))
        await stage.world.sleep(rng.random() * 0.03)
        if rng.random() < 0.3:
            self._harm_zkservers()
        way, is_staggered = rng.randrange(4), rng.random() < 0.3
        for member in victims:
            await self._end(member, rng.randrange(3) if way == 3 else way)
            if is_staggered:
                await stage.write(2, seconds=0.6)
        key, harm, place = rng.choice(stage.keys), self._harm(), rng.random()
        differs = rng.choice(["", "place", "place", "harm"])
        for member in victims:
            harm = self._harm() if differs == "harm" else harm
            place = rng.random() if differs else place
            with stage.custody.fault():
                self._apply(harm, member, f"/data/{key.topic}-{key.partition}", place)
        await writing

    async def _end(self, member: SimMember, way: int) -> None:
        stage = self.stage
        if way == 0:
            await stage.stop_and_wait(member)
        elif way == 1:
            stage.kill(member)
        else:
            with stage.custody.fault():
                stage.lose_power(member, lose_unsynced=self.rng.random() < 0.5)

    def _harm(self) -> Any:
        disks = self.stage.disks
        return self.rng.choice(
            [*by_hand.HARMS, *[disks.restore] * 3, self.stage.replace_disk, disks.fill, None]
        )

    def _apply(self, harm: Any, member: SimMember, directory: str, place: float) -> None:
        if harm in by_hand.HARMS:
            if member.machine.disk.exists(directory):
                self.stage.note(harm.__name__, member.name, directory, place)
                harm(member.machine.disk, directory, place)
        elif harm is not None:
            harm(member)

    def _harm_zkservers(self) -> None:
        rng, stage = self.rng, self.stage
        servers = stage.cluster.zk_servers
        if rng.random() < 0.5:
            stage.disks.restore_zkservers()
            return
        for member in self._some(servers):
            rng.choice([stage.kill, stage.lose_power])(member)

    async def _return(self) -> None:
        """Start some servers, in any order, and let clients use what serves."""
        rng, stage = self.rng, self.stage
        for member in stage.cluster.zk_servers:
            stage.start(member)
        for member in self._some(stage.cluster.brokers, least=0):
            stage.start(member)
            await stage.world.sleep(rng.choice([0, 0.1, 1.5]))
        if rng.random() < 0.3:
            with suppress(Error, TimeoutError):
                async with asyncio.timeout(1), stage.cluster.admin(**CONNECTION) as admin:
                    stage.note("hasty election")
                    await admin.elect_leaders(unclean=True)
        await stage.write(rng.choice([0, 2]))
