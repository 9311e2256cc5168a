"""Kill a broker at random moments while many kinds of clients use it, and check what they saw.

Idempotent producers of duolog and aiokafka write, consumer groups read and commit, a compacted
topic is overwritten and compacted, and topics are created and deleted. In each round the broker is
killed once or more often, sometimes while it starts. The clients then finish their work, and the
history of the round is checked (`broker_history`). At the end all records are read again, and
faults are planted in the histories to prove that the checks find them.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from aiokafka import AIOKafkaProducer

from duolog import Admin, Consumer, NewTopic, Producer
from duolog_cluster.launch.processes import Daemon, DaemonFailedError, kbroker, zkserver
from duolog_runtime.daemon.tasks import first_of
from kbroker.storage.directory.text_files import RECOVERY_POINT_FILE
from tests.checkers.broker_faults import missed_faults
from tests.checkers.broker_history import Delivery, History, LogRead, Stored, check
from tests.harness.waits import wait
from tests.sim.violation import Violation

from .broker_clients import (
    Group,
    RecordWriter,
    Table,
    TableWriter,
    TopicOwner,
    read_log,
    read_table,
    stop_client,
)

SECONDS_BEFORE_A_KILL: Final = (0.02, 0.5)
SECONDS_OF_A_START: Final = (0.0, 0.5)
BYTES_TO_HALVE: Final = 6000
"""The second half of such a log contains acknowledged records, also on a busy machine."""
KILLED_WHILE_STARTING: Final = 0.15
ROUND_SECONDS: Final = 90.0
END_SECONDS: Final = 10.0
"""Maximum time for the members of groups to leave at the end."""
PARTITIONS: Final = 2
RECORDS, TABLE = "records", "table"
KEPT_HISTORIES: Final = 20
ARGUMENTS: Final = (
    "--log-cleaner-backoff-ms",
    "50",
    "--log-cleaner-min-cleanable-ratio",
    "0.01",
    "--log-flush-offset-checkpoint-interval-ms",
    "100",
    "--log-retention-check-interval-ms",
    "100",
    "--log-segment-bytes",
    "65536",
    "--log-segment-delete-delay-ms",
    "100",
    "--offsets-topic-num-partitions",
    "3",
    "--offsets-topic-segment-bytes",
    "8192",
)
TABLE_SETTINGS: Final = {
    "cleanup.policy": "compact",
    "delete.retention.ms": "200",
    "segment.bytes": "8192",
}


class PartitionState:
    """What was read of a partition in earlier rounds."""

    def __init__(self) -> None:
        self.end = 0
        self.checksum = 0
        self.last_numbers: dict[str, int] = {}
        self.offsets: set[int] = set()

    def add(self, end: int, stored: list[Stored]) -> None:
        """Take over what a round has added."""
        self.end = end
        self.checksum = checksum(stored, self.checksum)
        self.offsets.update([each.offset for each in stored])
        for each in stored:
            self.last_numbers[each.producer] = each.number


def checksum(stored: list[Stored], start: int = 0) -> int:
    """Return a checksum of records and their order."""
    for each in stored:
        start = crc32(repr(tuple(each)).encode(), start)
    return start


class BrokerChaos:
    """One broker with its clients."""

    def __init__(self, data: str, rng: random.Random, *, plant: bool = False) -> None:
        """With `plant`, the broker loses the end of a log, which must be found."""
        self.rng = rng
        self.kills = 0
        self.histories: list[History] = []
        """Of the last rounds."""
        self._data = data
        self._plant = plant
        self._partitions = {number: PartitionState() for number in range(PARTITIONS)}
        self._table = Table(TABLE)
        self._zk = zkserver(f"{data}/zk", 0)
        self._broker: Daemon
        self._writers: list[RecordWriter | TableWriter] = []
        self._groups: list[Group] = []
        self._owners: list[TopicOwner] = []

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Start the servers and the clients; stop them at the end."""
        async with AsyncExitStack() as stack:
            await self._zk.start()
            stack.push_async_callback(self._zk.stop)
            self._broker = kbroker(f"{self._data}/broker", 0, self._zk.address, ARGUMENTS)
            await self._broker.start()
            stack.push_async_callback(self._broker.stop)
            address = self._broker.address
            self._admin = Admin(bootstrap_servers=address)
            self._consumer = Consumer(bootstrap_servers=address)
            native = Producer(
                bootstrap_servers=address,
                enable_idempotence=True,
                linger_ms=1,
                retry_backoff_ms=5,
                retry_backoff_max_ms=50,
            )
            foreign = AIOKafkaProducer(
                bootstrap_servers=address, enable_idempotence=True, retry_backoff_ms=20
            )
            for client in (self._admin, self._consumer, native, foreign):
                await client.start()
                stack.push_async_callback(stop_client, client)
            await self._admin.create_topics(
                [
                    NewTopic(RECORDS, PARTITIONS),
                    NewTopic(TABLE, 1, topic_configs=TABLE_SETTINGS),
                ]
            )
            for name, producer in (("duolog", native), ("aiokafka", foreign)):
                table_rng = random.Random(self.rng.random())
                self._writers += [
                    RecordWriter(name, producer, RECORDS, PARTITIONS),
                    TableWriter(name, producer, self._table, table_rng),
                ]
            self._owners = [
                TopicOwner(f"temporary-{number}", self._admin, native, self.rng)
                for number in range(2)
            ]
            self._groups = [
                Group("calm", RECORDS, PARTITIONS, address),
                Group("restless", RECORDS, PARTITIONS, address),
            ]
            self._members = members = [
                asyncio.create_task(group.consume(random.Random(self.rng.random()), seconds))
                for group, seconds in (
                    (self._groups[0], (1e9, 1e9)),
                    (self._groups[1], (0.5, 5.0)),
                    (self._groups[1], (0.5, 5.0)),
                )
            ]
            try:
                yield
            finally:
                for member in members:
                    member.cancel()
                # A member that does not end must not hide a violation.
                await asyncio.wait(members, timeout=END_SECONDS)

    async def round(self) -> History:
        """Work, kill the broker, finish the work, and check. Raises Violation."""
        history = History()
        try:
            async with asyncio.timeout(ROUND_SECONDS):
                await self._work(history)
                await self._look(history)
        except ExceptionGroup as group:
            raise first_of(group) from group
        self.histories = [*self.histories[1 - KEPT_HISTORIES :], history]
        found = check(history)
        found += [f"a producer failed: {error!r}" for w in self._writers for error in w.errors]
        if found:
            raise Violation("\n".join(found[:10]))
        return history

    async def _work(self, history: History) -> None:
        """Kill the broker while all clients work; return when they have finished."""
        stop = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for client in self._writers:
                tasks.create_task(client.write(stop))
            # Every history needs a created and a deleted topic, in which faults can be planted.
            remaining = self.rng.choice(self._owners)
            for owner in self._owners:
                tasks.create_task(owner.work(stop, ends_with_topic=owner is remaining))
            reading = tasks.create_task(read_table(self._consumer, self._table))
            await self._kill_and_restart()
            history.tables.append(await reading)
            stop.set()

    async def _kill_and_restart(self) -> None:
        await wait(self.rng.uniform(*SECONDS_BEFORE_A_KILL))
        while self._plant and sum(x.stat().st_size for x in self._segments()) < BYTES_TO_HALVE:
            await wait(0.02)
        await self._broker.kill()
        self._after_kill()
        while self.rng.random() < KILLED_WHILE_STARTING:
            starting = asyncio.create_task(self._broker.start())
            await wait(self.rng.uniform(*SECONDS_OF_A_START))
            while not starting.done() or self._broker.is_running:
                await self._broker.kill()
                await wait(0)
            with contextlib.suppress(DaemonFailedError):
                starting.result()
            self._after_kill()
        try:
            await self._broker.start()
        except DaemonFailedError as error:
            raise Violation(f"the broker does not start: {error}") from error

    def _segments(self) -> list[Path]:
        """Return the segments of the log in which the loss is planted."""
        return list(Path(self._data, "broker", f"{RECORDS}-0").glob("*.log"))

    def _after_kill(self) -> None:
        self.kills += 1
        problems = ("Traceback", "AssertionError")
        words = self._broker.last_words
        if any(each in words for each in problems):
            raise Violation(f"the broker has logged an unhandled error:\n{words}")
        if self._plant:
            segment = max(self._segments())
            with segment.open("r+b") as file:
                file.truncate(segment.stat().st_size // 2)
            for ticket in segment.parent.glob("*.journal.tmp"):
                ticket.unlink()  # else the start restores the records from the journal
            # Without this checkpoint, the broker does not know that the records were synced.
            Path(self._data, "broker", RECOVERY_POINT_FILE).unlink(missing_ok=True)

    async def _look(self, history: History) -> None:
        """Record the state after the clients have finished their work."""
        records = [each for each in self._writers if isinstance(each, RecordWriter)]
        for number, state in self._partitions.items():
            sent = [each for writer in records for each in writer.sent.pop(number, [])]
            end, stored = await read_log(self._consumer, RECORDS, number, state.end)
            history.logs.append(
                LogRead(
                    f"{RECORDS}-{number}",
                    state.end,
                    end,
                    sent,
                    stored,
                    dict(state.last_numbers),
                )
            )
            state.add(end, stored)
        history.tables.append(await read_table(self._consumer, self._table))
        self._table.forget_old_writes()
        history.topics += [await owner.look(self._consumer) for owner in self._owners]
        if check(history):
            return  # a consumer may never pass lost records, which would hide the cause
        for group in self._groups:
            await self._catch_up(group, history)

    async def _catch_up(self, group: Group, history: History) -> None:
        """Wait until a group has committed all records."""
        ends = {number: state.end for number, state in self._partitions.items()}
        try:
            async with asyncio.timeout(ROUND_SECONDS / 2):
                while (committed := await group.look_up(self._admin)) != ends:
                    await wait(0.02)
        except TimeoutError:
            (state,) = await self._admin.describe_consumer_groups([group.name])
            ended = [each.exception() for each in self._members if each.done()]
            raise Violation(
                f"group {group.name} has committed {committed} of {ends}: {state}; members that "
                f"ended: {ended}"
            ) from None
        for number, state in self._partitions.items():
            history.deliveries.append(
                Delivery(
                    group.name,
                    f"{RECORDS}-{number}",
                    committed[number],
                    frozenset(state.offsets),
                    frozenset(group.delivered[number]),
                )
            )
        history.commits += group.commits
        group.commits.clear()

    async def finish(self) -> None:
        """Read all records again, and prove the checks. Raises Violation."""
        for number, state in self._partitions.items():
            end, stored = await read_log(self._consumer, RECORDS, number, 0)
            if (end, checksum(stored)) != (state.end, state.checksum):
                raise Violation(f"{RECORDS}-{number} has changed below {state.end}")
        missed = missed_faults(self.histories, self.rng)
        if missed:
            raise Violation(f"planted faults were not found: {missed}")

    @property
    def summary(self) -> str:
        """What the clients did."""
        count = sum([state.end for state in self._partitions.values()])
        return f"{self.kills} kills, {count} records, none lost or duplicated"


async def broker_story(data: str, kills: int, rng: random.Random, **options: Any) -> str:
    """Kill a broker `kills` times; return a summary. Raises Violation."""
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # lost connections are expected
    chaos = BrokerChaos(data, rng, **options)
    async with chaos.running():
        while chaos.kills < kills:
            await chaos.round()
        await chaos.finish()
    return chaos.summary
