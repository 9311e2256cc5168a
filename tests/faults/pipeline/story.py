"""One run of the pipeline: servers, input, faults and checks.

A reader with `read_committed` checks the output all the time. After each fault, every partition
must catch up and every program must commit new records. At the end, another client reads the whole
output again.
"""

import asyncio
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from typing import Final

import confluent_kafka

from duolog import Admin, Consumer, NewTopic, Producer
from duolog_cluster.launch.processes import Daemon, kbroker, zkserver
from tests.harness.waits import until, wait
from tests.sim.violation import Violation

from . import GROUP, INPUT, OUTPUT, SESSION_TIMEOUT_MS, TRANSACTION_TIMEOUT_MS
from .checks import Checker, Output, check, missed, planted_faults
from .programs import Program

PARTITIONS: Final = range(6)
INPUT_INTERVAL_SECONDS: Final = 0.1
INPUTS_AT_ONCE: Final = 5
"""Number of records for each partition in each interval."""
PROGRESS_SECONDS: Final = 60
"""Maximum time for the recovery from a fault."""
BROKER_ARGUMENTS: Final = (
    "--group-min-session-timeout-ms",
    str(SESSION_TIMEOUT_MS),
    "--offsets-topic-num-partitions",
    "3",
    "--transaction-state-log-num-partitions",
    "3",
    # With small segments, transactions span segments, and the internal topics are compacted.
    "--log-segment-bytes",
    "65536",
    "--offsets-topic-segment-bytes",
    "32768",
    "--transaction-state-log-segment-bytes",
    "32768",
    "--log-cleaner-backoff-ms",
    "1000",
    "--log-flush-offset-checkpoint-interval-ms",
    "2000",
)


class Story:
    """The state of one run."""

    def __init__(self, data: Path, clients: Sequence[str], rng: random.Random) -> None:
        self._data = data
        self._rng = rng
        self._programs = [Program(client, data) for client in clients]
        self._brokers: list[Daemon] = []
        self._input_count = 0
        """Number of inputs in each partition."""
        self._checker = Checker()
        self._outputs: list[Output] = []
        self._by_client: Counter[str] = Counter()
        self._faults: Counter[str] = Counter()
        self._longest_recovery_seconds = 0.0

    @property
    def _servers(self) -> str:
        return ",".join(each.address for each in self._brokers)

    async def run(self, broker_count: int, seconds: float) -> str:
        """Return a summary. Raises Violation, also in an exception group."""
        async with AsyncExitStack() as stack:
            await self._start_servers(stack, broker_count)
            async with asyncio.TaskGroup() as tasks:
                stop = asyncio.Event()
                feeding = tasks.create_task(self._feed(stop))
                endless = [tasks.create_task(each.run(self._servers)) for each in self._programs]
                endless.append(tasks.create_task(self._read()))
                await self._until_progress()
                await self._check_versions()
                await self._inject_faults(time.monotonic() + seconds)
                stop.set()
                await feeding
                await self._until_output(self._input_count)
                await self._check_offsets()
                for task in endless:
                    task.cancel()
            return await asyncio.to_thread(self._check_again)

    async def _start_servers(self, stack: AsyncExitStack, count: int) -> None:
        zk = zkserver(f"{self._data}/zkserver", 0)
        stack.push_async_callback(zk.kill)
        await zk.start()
        for number in range(count):
            arguments = ["--broker-id", str(number), *BROKER_ARGUMENTS]
            broker = kbroker(f"{self._data}/kbroker-{number}", 0, zk.address, arguments)
            stack.push_async_callback(self._end_broker, broker)
            self._brokers.append(broker)
            await broker.start()
        configs = {"min.insync.replicas": min(count, 2)}
        async with Admin(bootstrap_servers=self._servers) as admin:
            async with asyncio.timeout(PROGRESS_SECONDS):
                while len((await admin.describe_cluster()).brokers) < count:
                    await wait(0.05)
            for name in (INPUT, OUTPUT):
                topic = NewTopic(name, len(PARTITIONS), min(count, 3), topic_configs=configs)
                await admin.create_topics([topic])

    async def _end_broker(self, broker: Daemon) -> None:
        """Kill a broker and keep its log. Raises Violation if the broker has failed."""
        was_running = broker.is_running
        await broker.kill()
        with (self._data / f"kbroker-{self._brokers.index(broker)}.log").open("a") as log:
            print(broker.last_words, file=log)
        has_ended = not was_running and await broker.wait() != -signal.SIGKILL
        if has_ended or "Traceback" in broker.last_words:
            raise Violation(f"crash: a broker has failed:\n{broker.last_words}")

    async def _feed(self, stop: asyncio.Event) -> None:
        async with Producer(bootstrap_servers=self._servers) as producer:
            while not stop.is_set():
                start = self._input_count
                self._input_count += INPUTS_AT_ONCE
                sent = [
                    await producer.send(INPUT, b"%d" % number, partition=partition)
                    for partition in PARTITIONS
                    for number in range(start, self._input_count)
                ]
                await asyncio.gather(*sent, wait(INPUT_INTERVAL_SECONDS))

    async def _read(self) -> None:
        async with Consumer(
            OUTPUT,
            bootstrap_servers=self._servers,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
        ) as consumer:
            async for record in consumer:
                output = Output.parse(record.partition, record.offset, record.value)
                self._checker.add(output)
                self._outputs.append(output)
                self._by_client[output.transactional_id.partition("-")[0]] += 1

    async def _check_versions(self) -> None:
        """Check that the epochs grow without a restart, except that of librdkafka (KIP-890)."""
        ids = [f"{each.client}-0" for each in self._programs if each.client != "confluent"]
        async with Admin(bootstrap_servers=self._servers) as admin:
            before = await admin.describe_transactions(ids)
            for _ in range(2):
                await self._until_progress()
            after = await admin.describe_transactions(ids)
        for old, new in zip(before, after, strict=True):
            if new.producer_epoch <= old.producer_epoch:
                raise Violation(f"version: {new} has not used version 2 of transactions")

    async def _inject_faults(self, end: float) -> None:
        """Kill everything once, then inject random faults until the monotonic time `end`."""
        await self._kill_all()
        await self._until_progress()
        while time.monotonic() < end:
            await wait(self._rng.uniform(0, 1))
            program, broker = self._rng.choice(self._programs), self._rng.choice(self._brokers)
            weights = {
                partial(self._kill_broker, broker): 10,
                partial(self._kill_program, program): 7,
                partial(self._replace_program, program): 1,
                partial(self._pause_program, program, SESSION_TIMEOUT_MS): 2,
                partial(self._pause_program, program, TRANSACTION_TIMEOUT_MS): 0.5,
                self._kill_all: 1,
            }
            (fault,) = self._rng.choices(list(weights), list(weights.values()))
            await fault()
            if self._rng.random() < 0.25:  # another fault during the recovery
                await wait(self._rng.uniform(0, 1.5))
                await self._kill_broker(self._rng.choice(self._brokers))
            await self._until_progress()

    async def _kill_broker(self, broker: Daemon) -> None:
        self._faults["kills of a broker"] += 1
        await self._end_broker(broker)
        await wait(self._rng.uniform(0, 0.3 * len(self._brokers)))
        await broker.start()

    async def _kill_program(self, program: Program) -> None:
        self._faults[f"kills of {program.client}"] += 1
        program.send_signal(signal.SIGKILL)

    async def _replace_program(self, program: Program) -> None:
        """Restart with another transactional id, so that only the timeout ends the transaction."""
        program.id_number += 1
        await self._kill_program(program)

    async def _pause_program(self, program: Program, timeout_ms: int) -> None:
        """Let a program continue its transaction when others own its partitions (KIP-447)."""
        self._faults["pauses of a program"] += 1
        program.send_signal(signal.SIGSTOP)
        await wait(timeout_ms / 1000 + self._rng.uniform(0, 2))
        program.send_signal(signal.SIGCONT)

    async def _kill_all(self) -> None:
        await asyncio.gather(
            *map(self._kill_broker, self._brokers), *map(self._kill_program, self._programs)
        )

    async def _until_progress(self) -> None:
        """Wait for outputs of new inputs, in every partition and from every program."""
        start = time.monotonic()
        await self._until_output(self._input_count + 1)
        before = self._by_client.copy()
        clients = {each.client for each in self._programs}
        await _until_none(lambda: sorted(clients - set(self._by_client - before)), "programs")
        seconds = time.monotonic() - start
        self._longest_recovery_seconds = max(self._longest_recovery_seconds, seconds)

    async def _until_output(self, count: int) -> None:
        counts = self._checker.counts
        await _until_none(lambda: [at for at in PARTITIONS if counts[at] < count], "partitions")

    async def _check_offsets(self) -> None:
        """Wait until the offsets of the group are at the end of the input."""
        end = time.monotonic() + PROGRESS_SECONDS
        async with Admin(bootstrap_servers=self._servers) as admin:
            while True:
                found = await admin.list_consumer_group_offsets(GROUP)
                offsets = {key.partition: each.offset for key, each in found.items()}
                if offsets == dict.fromkeys(PARTITIONS, self._input_count):
                    return
                if time.monotonic() > end:
                    raise Violation(f"offsets: {offsets} after {self._input_count} inputs each")
                await wait(0.05)

    def _check_again(self) -> str:
        """Read the output with librdkafka, prove the check, and return the summary."""
        input_counts = dict.fromkeys(PARTITIONS, self._input_count)
        committed = _read_all(self._servers, "read_committed")
        check(committed, input_counts)
        if changed := set(committed) ^ set(self._outputs):
            raise Violation(f"changed: only one of two readers got {min(changed)}")
        stored = _read_all(self._servers, "read_uncommitted")
        faulty = planted_faults(committed, self._rng) | {"visible aborted records": stored}
        if names := missed(faulty, input_counts):
            raise Violation(f"planted faults were not found: {names}")
        return (
            f"{len(committed)} inputs, each exactly once: {_listed(self._by_client)}\n"
            f"{_listed(self._faults)}\n"
            f"{len(stored) - len(committed)} aborted records, "
            f"{sum(each.fenced_count for each in self._programs)} fenced programs, "
            f"{sum(each.stuck_count for each in self._programs)} hanging calls of librdkafka, "
            f"longest recovery {self._longest_recovery_seconds:.1f} s, "
            f"{len(faulty)} planted faults found"
        )


def _listed(counts: Counter[str]) -> str:
    return ", ".join(f"{count} {name}" for name, count in sorted(counts.items()))


async def _until_none(late: Callable[[], Sequence[object]], kind: str) -> None:
    def violation() -> Violation:
        return Violation(f"no progress: {kind} {late()} lack output after {PROGRESS_SECONDS} s")

    await until(lambda: not late(), PROGRESS_SECONDS, violation, pause_s=0.05)


def _read_all(servers: str, isolation_level: str) -> list[Output]:
    settings = {
        "bootstrap.servers": servers,
        "group.id": "reader",
        "isolation.level": isolation_level,
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "fetch.wait.max.ms": 10,
    }
    outputs, unfinished = [], set(PARTITIONS)
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(OUTPUT, each, 0) for each in PARTITIONS])
        while unfinished:
            message = consumer.poll(PROGRESS_SECONDS)
            if message is None:
                raise Violation(f"no progress: a reader does not reach the end of {unfinished}")
            if not message.error():
                outputs.append(Output.parse(message.partition(), message.offset(), message.value()))
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                unfinished.discard(message.partition())
            else:
                raise Violation(f"unreadable: {message.error()}")
    return outputs
