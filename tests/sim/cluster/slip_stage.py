"""The cluster of `slips`, and its operator."""

import asyncio
import re
from contextlib import suppress
from typing import Any

from duolog import Admin, Error, NewTopic, TopicPartition
from duolog_cluster.sim.cluster import SimMember
from tests.sim.violation import Violation

from . import slip_table
from .clients import CONNECTION
from .disaster_world import DisasterStage
from .remedies import Operator
from .slip_table import Slip, Tree
from .wrong_broker import ACTIONS, WrongBroker

KEPT = {"segment.bytes": 300, "retention.ms": -1}
"""The records are old and have one key, so default or foreign settings would delete them."""
OLD_MS = 1_600_000_000_000
TOPICS = (
    NewTopic("triple", -1, -1, {0: [1, 2, 3], 1: [2, 3, 1]}, KEPT),
    NewTopic("moved", -1, -1, {0: [2]}, KEPT),
    NewTopic("again", -1, -1, {0: [2]}, KEPT),
    NewTopic("latest", -1, -1, {0: [3, 1, 2]}, {"segment.bytes": 300, "cleanup.policy": "compact"}),
)


class SlipStage(DisasterStage):
    """Any server may refuse to work. It must not end with an error that it does not expect."""

    def __init__(self, zk_count: int) -> None:
        super().__init__(seed=0, zk_count=zk_count)
        self.cluster.zk_settings.update(snap_count=100)
        self.cluster.broker_settings.update(
            log_cleaner_backoff_ms=700,
            log_flush_offset_checkpoint_interval_ms=500,
            log_retention_check_interval_ms=700,
            memory_tail_bytes=0,
        )
        self.members = {x.name: x for x in (*self.cluster.zk_servers, *self.cluster.brokers)}
        self.older_files: dict[str, Tree] = {}
        self.older_znodes: Tree = {}
        self.znodes: Tree = {}
        self.refusals: dict[SimMember, str] = {}
        """The error with which each server has last ended, until the operator has read it."""
        self.outcome = ""

    def explains_error(self, member: SimMember, event: str, values: dict[str, Any]) -> bool:
        return True

    def explains_end(self, member: SimMember, error: BaseException | None) -> bool:
        self.note("ended", member.name, repr(error))
        self.refusals[member] = str(error)
        return super().explains_end(member, error) or isinstance(error, Error | OSError | None)

    async def prepare(self) -> None:
        for member in self.members.values():
            self.start(member)
        await self.cluster.until_registered()
        async with self.cluster.admin(**CONNECTION) as admin, self.cluster.zk_client() as zk:
            await admin.create_topics(TOPICS)
            assert await self.write_to_all(admin, 2)
            await self.world.sleep(1)
            self.older_files = {x: y.machine.disk.contents() for x, y in self.members.items()}
            self.older_znodes = await slip_table.read_znodes(zk)
            self.custody.on_deletion_ordered(TopicPartition("again", 0), 1 << 62)
            await admin.delete_topics("again")
            await admin.create_topics(TOPICS[2])
            await admin.alter_partition_reassignments({TopicPartition("moved", 0): [1]})
            async with self.cluster.producer(**CONNECTION) as producer:
                for _ in range(4):
                    await producer.send_and_wait("latest", b"replaced", key=b"replaced")
            assert await self.write_to_all(admin, 3)
            await self.world.sleep(2)
            self.znodes = await slip_table.read_znodes(zk)

    async def partitions(self, admin: Admin) -> list[TopicPartition]:
        names = [each for each in await admin.list_topics() if not each.startswith("__")]
        topics = await admin.describe_topics(names) if names else []
        return [TopicPartition(x.name, each.partition) for x in topics for each in x.partitions]

    async def write_to_all(self, admin: Admin, count: int, seconds: float = 5.0) -> bool:
        """Return whether each partition has acknowledged its records in time."""

        async def send(key: TopicPartition) -> None:
            for _ in range(count):
                value = b"<record %04d>" % next(self._numbers)
                stored = await producer.send_and_wait(
                    key.topic,
                    value,
                    key=value if key.topic == "latest" else b"one",
                    partition=key.partition,
                    timestamp_ms=OLD_MS,
                )
                self.note("acked", *key, stored.offset, value)
                self.custody.on_acknowledged(value, key, stored.offset)

        settings = {"acks": "all", "enable_idempotence": False, "linger_ms": 0, **CONNECTION}
        with suppress(Error, TimeoutError):
            async with (
                asyncio.timeout(seconds),
                self.cluster.producer(**settings, delivery_timeout_ms=3_000) as producer,
            ):
                sent = map(send, await self.partitions(admin))
                return not any(await asyncio.gather(*sent, return_exceptions=True))
        return False

    async def suffer(self, slip: Slip) -> None:
        """Make a slip, and let the operator work. A restart shows what a running server hides."""
        if slip.action in ACTIONS:
            await WrongBroker(self, slip).play()
            self.outcome = "healthy"
            return
        victims = [self.members[each] for each in slip.servers] or self.cluster.brokers
        peers = (
            self.cluster.brokers if victims[0] in self.cluster.brokers else self.cluster.zk_servers
        )
        victims = peers if slip.action == "swap" else victims
        if not slip.is_running:
            await self._stop_all(victims)
        else:  # only POSIX lets an operator remove the files of a running server
            for each in victims:
                each.machine.disk.checks_open_files = False
        self.note("slip", slip)
        if slip.servers:
            with self.custody.fault():
                disks = {each.name: each.machine.disk for each in peers}
                slip_table.harm_files(slip, disks, self.older_files)
        else:
            async with self.cluster.zk_client() as zk:
                await slip_table.harm_znodes(slip, zk, self.older_znodes)
        if slip.is_running:
            await self.world.sleep(0.8)
            self.custody.check()
            await SlipOperator(self, limit_s=3).work()
            await self._stop_all(victims)
        operator = SlipOperator(self, limit_s=12)
        is_healthy = await operator.work()
        await self.world.sleep(0.8)
        self.custody.check()
        self.outcome = "healthy" if is_healthy else f"reported: {operator.last_message}"

    async def _stop_all(self, members: list[SimMember]) -> None:
        for member in reversed(members):
            await self.stop_and_wait(member)


class SlipOperator(Operator):
    """Also follows the errors of a start, and gets past a refusal by force."""

    def __init__(self, stage: SlipStage, limit_s: float) -> None:
        super().__init__(stage, patience_s=0.5, limit_s=limit_s)
        self._stage: SlipStage = stage
        self._last_refusal = ""
        self._failures_count = 0

    @property
    def last_message(self) -> str:
        return self._last_refusal or "; ".join(self.problems) or "no broker answers"

    def start_servers(self) -> None:
        stage = self._stage
        while stage.refusals:
            member, self._last_refusal = stage.refusals.popitem()
            text, disk = self._last_refusal, member.machine.disk
            if found := re.match(r"(/\S+), line \d+: .*delete (it|the file)", text):
                stage.note("remedy: delete", found[1])
                slip_table.remove(disk, found[1])
            elif re.search("belongs? to broker|meta.properties", text):
                stage.note("remedy: delete meta.properties", member.name)
                slip_table.remove(disk, "/data/meta.properties")
        super().start_servers()

    async def serves(self, admin: Admin) -> bool:
        stage = self._stage
        stage.keys = await stage.partitions(admin)
        has_written = await stage.write_to_all(admin, 1)
        served = await stage.read_all(admin) if stage.keys else set()
        await self.health(admin)
        if self.problems:
            return False
        if not has_written or served is None:
            self._failures_count += 1  # a problem can begin and end between two looks
            if self._failures_count < 2:
                return False
            raise Violation(f"HealthIsTrue: a {'read' if has_written else 'write'} fails")
        self.check_served(served)
        return True
