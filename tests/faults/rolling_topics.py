"""Create topics with three replicas while one of three brokers is stopped.

    python -m tests.faults.rolling_topics [CHECKOUT]

During a rolling restart, a program with confluent-kafka creates a topic each second, and writes a
record to it. Each record must be stored exactly once, although the producer is not idempotent. Each
creation must succeed, unless it is in flight while a broker shuts down. Its outcome is then
unknown, on Apache Kafka too, and the program repeats it.

With CHECKOUT, the cluster starts from that release, and two more stories come first. The old
release loses a broker, which must still get replicas after the upgrade. The brokers then have mixed
releases while each of them stops.
"""

import asyncio
import sys
from collections.abc import Awaitable
from typing import Final

import confluent_kafka
from confluent_kafka.admin import AdminClient, NewTopic

from duolog import Consumer, TopicPartition
from tests.harness.clusters import SIZE, Kbroker
from tests.harness.waits import until, wait

from .broker_clients import read_to_end
from .rolling import STEP_S, RollingCluster, main

TOPICS_PER_STEP: Final = 3
INTERRUPTED: Final = ("REQUEST_TIMED_OUT", "NOT_CONTROLLER", "BROKER_NOT_AVAILABLE", "_TRANSPORT")
"""The errors of a request whose broker shuts down."""
CALL_S: Final = 30.0
"""Shorter than the client's timeouts, so that a hang cannot pass for an interrupted request."""


class Shutdowns:
    """Stops brokers, and tells whether a call has overlapped one of these shutdowns."""

    def __init__(self) -> None:
        self.begun_count = 0
        self.ended_count = 0

    async def stop(self, broker: Kbroker) -> None:
        self.begun_count += 1
        await asyncio.to_thread(broker.stop)
        self.ended_count += 1
        assert broker.popen.returncode == 0, (broker.server_id, broker.popen.returncode)

    async def watch[T](self, call: Awaitable[T]) -> tuple[T, bool]:
        """Return the result of a call, and whether a broker was shutting down during it."""
        ended_before = self.ended_count
        result = await asyncio.wait_for(call, CALL_S)
        return result, self.begun_count > ended_before

    async def wait_until_over(self) -> None:
        await until(lambda: self.ended_count == self.begun_count, STEP_S)


class TopicWriter:
    """Creates topics, and writes its name to each of them."""

    def __init__(self, servers: str) -> None:
        settings = {"bootstrap.servers": servers, "log_level": 0}
        self._servers = servers
        # From docs/troubleshooting/producers.md: otherwise a call can wait for a stopped broker.
        self._admin = AdminClient(settings | {"topic.metadata.refresh.interval.ms": 5000})
        self._producer = confluent_kafka.Producer(settings)
        self.topics: list[str] = []
        self.is_stopping = False
        self.shutdowns = Shutdowns()
        self.repeated_creations_count = 0

    async def run(self) -> None:
        while not self.is_stopping:
            await asyncio.gather(self.add_topic(), wait(1))

    async def progress(self) -> None:
        count = len(self.topics) + TOPICS_PER_STEP
        await until(lambda: len(self.topics) >= count, STEP_S)

    async def add_topic(self, factor: int = SIZE) -> None:
        name = f"topic-{len(self.topics)}"
        error, met_shutdown = await self.shutdowns.watch(self._create(name, factor))
        if error is not None:
            assert met_shutdown, (name, error)
            assert error.name() in INTERRUPTED, (name, error)
            await self._create_again(name, factor)
        errors = await self._write(name)
        assert errors == [None], (name, errors)
        self.topics.append(name)

    async def _create(self, name: str, factor: int) -> confluent_kafka.KafkaError | None:
        try:
            await asyncio.wrap_future(self._admin.create_topics([NewTopic(name, 1, factor)])[name])
        except confluent_kafka.KafkaException as error:
            return error.args[0]
        return None

    async def _create_again(self, name: str, factor: int) -> None:
        """Follow the remedy in docs/troubleshooting/producers.md."""
        self.repeated_creations_count += 1
        await self.shutdowns.wait_until_over()
        error = await self._create(name, factor)
        assert error is None or error.name() == "TOPIC_ALREADY_EXISTS", (name, error)
        metadata = await asyncio.to_thread(self._admin.list_topics, name, CALL_S)
        replicas = metadata.topics[name].partitions[0].replicas
        assert len(replicas) == factor, (name, replicas)

    async def _write(self, name: str) -> list[confluent_kafka.KafkaError | None]:
        errors = []
        self._producer.produce(name, name, on_delivery=lambda error, _: errors.append(error))
        await asyncio.to_thread(self._producer.flush, CALL_S)
        return errors

    async def expect_refusal(self, factor: int) -> None:
        error = await self._create(f"topic-{len(self.topics)}", factor)
        assert error is not None, f"a topic with {factor} replicas was created"
        assert error.name() == "INVALID_REPLICATION_FACTOR", error

    async def check(self) -> None:
        async with Consumer(bootstrap_servers=self._servers) as consumer:
            for name in self.topics:
                records = await read_to_end(consumer, TopicPartition(name, 0), 0)
                assert [record.value for record in records] == [name.encode()], (name, records)


async def _stop(rolling: RollingCluster, writer: TopicWriter, broker: Kbroker) -> None:
    await writer.shutdowns.stop(broker)
    await asyncio.to_thread(rolling.cluster.wait_until_in_sync, without=broker)


async def _start(rolling: RollingCluster, broker: Kbroker, python: str = sys.executable) -> None:
    await rolling.restart(broker, python=python)
    await asyncio.to_thread(rolling.cluster.wait_until_in_sync)


async def _shrink_and_upgrade(rolling: RollingCluster, writer: TopicWriter) -> None:
    *remaining, former = rolling.cluster.brokers
    await _stop(rolling, writer, former)
    for broker in remaining:
        await rolling.restart(broker)
        await asyncio.to_thread(rolling.cluster.wait_until_in_sync, without=former)
    await writer.add_topic()
    await _start(rolling, former, rolling.first_python)


async def _stop_each_of_mixed_releases(rolling: RollingCluster, writer: TopicWriter) -> None:
    """Each broker returns with the old release, so the first controller is new and the last old."""
    for broker in reversed(rolling.cluster.brokers):
        await _stop(rolling, writer, broker)
        for _ in range(TOPICS_PER_STEP):
            await writer.add_topic()
        print(f"mixed releases without broker {broker.server_id}", flush=True)
        await _start(rolling, broker, rolling.first_python)
        await writer.add_topic()
    for broker in rolling.cluster.brokers:
        await _start(rolling, broker)
        await writer.add_topic()


async def create_topics(rolling: RollingCluster) -> str:
    """Run the stories, check the records and return a summary."""
    writer = TopicWriter(rolling.cluster.bootstrap_servers)
    if rolling.first_python != sys.executable:
        await _shrink_and_upgrade(rolling, writer)
        await _stop_each_of_mixed_releases(rolling, writer)
    await writer.expect_refusal(SIZE + 1)
    restarts = rolling.cluster.brokers * 2
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(writer.run())
        for broker in restarts:
            await _stop(rolling, writer, broker)
            await writer.progress()
            await _start(rolling, broker)
        writer.is_stopping = True
    await writer.check()
    repeated_count = writer.repeated_creations_count
    # A call takes a small part of its second, so most shutdowns must not affect any.
    assert repeated_count <= len(restarts) / 2, repeated_count
    return (
        f"{len(writer.topics)} topics created and written, 0 records lost or duplicated; "
        f"the shutdowns caused {repeated_count} repeated creations"
    )


if __name__ == "__main__":
    main(__doc__, create_topics)
