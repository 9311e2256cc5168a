"""The loads of `shapes` and `disks`: context managers that connect clients and yield a `Run`.

A figure exists only if every record was acknowledged, and arrived where the load has consumers.
`single`, `producers` and `transactions` also read their records back, after the last run.
"""

import argparse
import itertools
import math
import os
import subprocess
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.harness.clusters import MIN_ISR
from tests.harness.processes import NoFigureError, Process

from duolog_protocol.batches.compression import Codec
from duolog_protocol.batches.records import BatchBuilder

from ..common import programs
from ..common.session import Figures
from . import rdkafka
from .raw_requests import produce_request, response_layout

TIMEOUT_S: Final = 60
VALUE: Final = b'{"id":"%s","kind":"click","page":"/catalog/tools","agent":"mobile","ms":12}' % (
    uuid.uuid4().hex.encode()
)
LARGE_VALUE: Final = bytes(10_000)
PACED_PER_S: Final = 5_000
STEADY_PER_S: Final = 2_000
_LOCKSTEP_COUNT: Final = 30_000
Run = Callable[[float], Figures]
"""Applies a load for some seconds. `rate` and `per_cpu_s` count operations per second and per CPU
second of the brokers; `cpu_us` and `client_us` are the CPU times of brokers and clients for one."""


class Target(NamedTuple):
    """A cluster under load. Its topics have a replica on each broker."""

    port: int
    brokers: Sequence[Process]
    arguments: argparse.Namespace
    login: dict[str, str] | None = None
    """Address and credentials of a secured listener, which the clients of a load then use."""

    @property
    def settings(self) -> dict[str, Any]:
        """The settings that all clients need."""
        return {"bootstrap.servers": f"127.0.0.1:{self.port}", "log_level": 0} | (self.login or {})

    def producer(self, more: dict[str, Any] | None = None) -> Producer:
        """Return an idempotent producer whose `flush` raises if a record was refused."""
        checks = {"delivery.report.only.error": True, "on_delivery": _on_failure}
        return Producer(self.settings | {"enable.idempotence": True} | checks | (more or {}))

    def consumer(self, more: dict[str, Any] | None = None) -> closing[Consumer]:
        """Return a consumer with a new group."""
        group = {"group.id": f"bench-{uuid.uuid4().hex}", "enable.auto.commit": False}
        return closing(Consumer(self.settings | group | (more or {})))

    @contextmanager
    def topic(self, partitions: int, configs: dict[str, str] | None = None) -> Iterator[str]:
        """Create a topic with one record in each partition, and delete it afterwards."""
        replicas = len(self.brokers)
        configs = (configs or {}) | (MIN_ISR if replicas > 1 else {})
        name = rdkafka.create_topic(self.port, configs, replicas, partitions)
        producer = self.producer()
        for number in range(partitions):
            producer.produce(name, VALUE, b"first", number)
        _flush(producer)
        del producer
        yield name
        rdkafka.delete_topic(self.port, name)

    @contextmanager
    def reader(self, topic: str, partitions: int) -> Iterator[Consumer]:
        """Yield a consumer that has read the first record of each partition."""
        with self.consumer() as consumer:
            consumer.assign([TopicPartition(topic, number, 0) for number in range(partitions)])
            for _ in range(partitions):
                _expect(consumer, b"first")
            yield consumer

    def repeat(
        self, step: Callable[[], int], client_s: Callable[[], float] = time.process_time
    ) -> Run:
        """Return the run that repeats `step`, which returns its number of operations."""

        def clocks() -> tuple[float, float, float]:
            return time.monotonic(), sum(each.cpu_s() for each in self.brokers), client_s()

        def run(seconds: float) -> Figures:
            before, count = clocks(), step()
            while time.monotonic() < before[0] + seconds:
                count += step()
            wall, cpu, client = ((b - a) / count for a, b in zip(before, clocks(), strict=True))
            return {
                "rate": 1 / wall,
                "per_cpu_s": 1 / cpu,
                "cpu_us": cpu * 1e6,
                "client_us": client * 1e6,
            }

        step()
        return run

    @contextmanager
    def repeat_and_read(
        self,
        step: Callable[[], int],
        topic: str,
        partitions: int,
        records: int = 1,
        client_s: Callable[[], float] = time.process_time,
    ) -> Iterator[Run]:
        """Like `repeat`, for operations that write `records` each. Reads them all at the end."""
        sent = partitions  # `topic` has written one record to each

        def counted() -> int:
            nonlocal sent
            operations = step()
            sent += operations * records
            return operations

        yield self.repeat(counted, client_s)
        if (found := self._count_records(topic, partitions)) != sent:
            raise NoFigureError(f"{sent} records were acknowledged, but the topic has {found}")

    def _count_records(self, topic: str, partitions: int) -> int:
        count, ended = 0, set[int | None]()
        with self.consumer({"enable.partition.eof": True, "fetch.queue.backoff.ms": 1}) as consumer:
            consumer.assign([TopicPartition(topic, number, 0) for number in range(partitions)])
            # The markers of the last transaction can arrive after the end of a partition.
            while (
                message := consumer.poll(TIMEOUT_S if len(ended) < partitions else 1)
            ) is not None:
                error = message.error()
                if error and error.name() == "_PARTITION_EOF":
                    ended.add(message.partition())
                elif error or message.value() != VALUE:
                    raise NoFigureError(f"a consumer got {error or message.value()!r}")
                else:
                    count += 1
        return count


def _on_failure(error: object, _message: object) -> None:
    raise NoFigureError(f"a record was refused: {error}")


def _on_report(error: object, message: object) -> None:
    if error is not None:
        _on_failure(error, message)


_AT_ONCE: Final = {"linger.ms": 0, "delivery.report.only.error": False, "on_delivery": _on_report}
"""Settings of a producer that sends each record, and reports its result, without a delay."""


def _flush(producer: Producer) -> None:
    # Without delivery reports, librdkafka checks only every 10 ms whether a long flush is over.
    deadline = time.monotonic() + TIMEOUT_S
    while left := producer.flush(0.001):
        if time.monotonic() > deadline:
            raise NoFigureError(f"{left} records were not acknowledged within {TIMEOUT_S} s")


def _expect(consumer: Consumer, key: bytes) -> None:
    message = consumer.poll(TIMEOUT_S)
    if message is None or message.key() != key:
        found = None if message is None else message.error() or message.key()
        raise NoFigureError(f"a consumer got {found!r} instead of the record {key!r}")


def _burst(
    topic: str, producers: Sequence[Producer], count: int, value: bytes = VALUE
) -> Callable[[], int]:
    sends = [(producers[at % len(producers)].produce, b"user-%d" % at) for at in range(count)]

    def step() -> int:
        for produce, key in sends:
            produce(topic, value, key)
        for each in producers:
            _flush(each)
        return count

    return step


@contextmanager
def keyed(target: Target) -> Iterator[Run]:
    """Send bursts of 1,000 keyed records to 100 partitions."""
    with target.topic(100) as topic:
        yield target.repeat(_burst(topic, [target.producer()], 1_000))


@contextmanager
def compacted(target: Target) -> Iterator[Run]:
    """Send lz4 batches with 50,000 keys to a compacted topic."""
    with target.topic(6, {"cleanup.policy": "compact"}) as topic:
        yield target.repeat(_burst(topic, [target.producer({"compression.type": "lz4"})], 50_000))


@contextmanager
def recompressed(target: Target, codec: str) -> Iterator[Run]:
    """Send uncompressed batches to a topic with a `compression.type`."""
    with target.topic(6, {"compression.type": codec}) as topic:
        yield target.repeat(_burst(topic, [target.producer()], 50_000))


@contextmanager
def producers(target: Target) -> Iterator[Run]:
    """Send one record in each request, from 50 producers."""
    with target.topic(12) as topic:
        single = {"linger.ms": 0, "batch.num.messages": 1}
        step = _burst(topic, [target.producer(single) for _ in range(50)], 500)
        with target.repeat_and_read(step, topic, 12) as run:
            yield run


@contextmanager
def lockstep(target: Target, codec: Codec = Codec.NONE) -> Iterator[Run]:
    """Do what `producers` does with a generator in C, which needs less CPU time than a broker."""
    program = programs.build([Path(__file__).with_name("lockstep.c")])
    builder = BatchBuilder()
    builder.append(int(time.time() * 1000), b"user", VALUE)

    with target.topic(12) as topic:
        name = topic.encode()
        requests = [produce_request(name, number, builder.build(codec)) for number in range(12)]
        numbers = target.port, 50, _LOCKSTEP_COUNT, len(requests[0]), *response_layout(name)

        def step() -> int:
            command = [str(each) for each in (program, *numbers)]
            if subprocess.run(command, input=b"".join(requests), check=False).returncode:
                raise NoFigureError("the generator has failed")
            return _LOCKSTEP_COUNT

        with target.repeat_and_read(step, topic, 12, client_s=lambda: sum(os.times()[2:4])) as run:
            yield run


@contextmanager
def single(target: Target) -> Iterator[Run]:
    """Send the next record when the previous one is acknowledged."""
    with target.topic(1) as topic:
        producer = target.producer(_AT_ONCE)

        def step() -> int:
            producer.produce(topic, VALUE)
            if not producer.poll(TIMEOUT_S):
                raise NoFigureError(f"a record was not acknowledged within {TIMEOUT_S} s")
            return 1

        with target.repeat_and_read(step, topic, 1) as run:
            yield run


@contextmanager
def round_trips(target: Target, partitions: int, consumers: int) -> Iterator[Run]:
    """Send the next record when all consumers have read the previous one."""
    with target.topic(partitions) as topic, ExitStack() as stack:
        readers = [stack.enter_context(target.reader(topic, partitions)) for _ in range(consumers)]
        producer, numbers = target.producer({"linger.ms": 0}), itertools.count()

        def step() -> int:
            key = b"key-%d" % next(numbers)
            producer.produce(topic, VALUE, key)
            for each in readers:
                _expect(each, key)
            return 1

        yield target.repeat(step)
        _flush(producer)


@contextmanager
def in_java(target: Target, load: str, partitions: int, clients: int = 1) -> Iterator[Run]:
    """Run a load of this module with Kafka's Java clients, whose consumer uses a fetch session."""
    with target.topic(partitions) as topic:
        command = [
            target.arguments.java,
            "-XX:+UseSerialGC",
            "-cp",
            f"{target.arguments.kafka_libs}/*",
        ]
        command += [str(Path(__file__).with_name("Loads.java"))]
        command += [f"127.0.0.1:{target.port}", topic, str(partitions), load, str(clients)]
        log = target.brokers[0].log.with_name(f"{topic}.log")
        with Process(command, log, speaks=True, listens=True) as java:
            yield target.repeat(
                lambda: int(java.ask("1" if load in {"producers", "keyed"} else "20")), java.cpu_s
            )


@contextmanager
def commits(target: Target) -> Iterator[Run]:
    """Commit 12 offsets at a time, and wait for each response."""
    with target.topic(12) as topic, target.consumer() as consumer:
        offsets = [TopicPartition(topic, number, 1) for number in range(12)]

        def step() -> int:
            found = consumer.commit(offsets=offsets, asynchronous=False)
            if any(each.error for each in found):
                raise NoFigureError(f"a commit failed: {found}")
            return 1

        def has_coordinator() -> bool:
            try:
                return bool(step())
            except KafkaException:
                return False

        target.brokers[0].wait_for(has_coordinator)
        yield target.repeat(step)


@contextmanager
def transactions(target: Target) -> Iterator[Run]:
    """Commit transactions of 10 keyed records over 12 partitions."""
    with target.topic(12) as topic:
        producer = target.producer(_AT_ONCE | {"transactional.id": topic})
        producer.init_transactions(TIMEOUT_S)

        def step() -> int:
            producer.begin_transaction()
            for number in range(10):
                producer.produce(topic, VALUE, b"%d" % number)
            producer.commit_transaction(TIMEOUT_S)
            return 1

        with target.repeat_and_read(step, topic, 12, records=10) as run:
            yield run


@contextmanager
def paced(target: Target) -> Iterator[Run]:
    """Send 5,000 records a second over 100 partitions to a consumer; adds the figure `p99_ms`.

    The latency of a record begins when it is due, so a stall also counts for the records behind it.
    """
    with target.topic(100) as topic, target.reader(topic, 100) as consumer:
        producer, latencies = target.producer(), list[float]()

        def step() -> int:
            start, sent, received = time.monotonic(), 0, 0
            while received < PACED_PER_S:
                elapsed = time.monotonic() - start
                if elapsed > TIMEOUT_S:
                    raise NoFigureError(f"only {received} of {sent} records arrived")
                while sent < min(elapsed, 1) * PACED_PER_S:
                    producer.produce(topic, VALUE, b"%d" % sent)
                    sent += 1
                if (message := consumer.poll(0.001)) is not None:
                    if (key := message.key()) is None:
                        raise NoFigureError(f"the consumer failed: {message.error()}")
                    latencies.append(time.monotonic() - start - int(key) / PACED_PER_S)
                    received += 1
            _flush(producer)  # frees the queue of the producer
            return received

        repeated = target.repeat(step)

        def run(seconds: float) -> Figures:
            latencies.clear()
            figures = repeated(seconds)
            return figures | {"p99_ms": sorted(latencies)[len(latencies) * 99 // 100] * 1e3}

        yield run


@contextmanager
def steady(target: Target, partitions: int) -> Iterator[Run]:
    """Send 2,000 keyed records of 10 KB per second, with librdkafka's default settings.

    The only figure is `p90_ms`, the 90th percentile of the time until an acknowledgement.
    """
    latencies = list[float]()

    def on_report(error: object, message: Any) -> None:
        _on_report(error, message)
        latencies.append(message.latency())

    with target.topic(partitions) as topic:
        producer = Producer(target.settings | {"on_delivery": on_report})

        def run(seconds: float) -> Figures:
            latencies.clear()
            start = time.monotonic()
            for number in range(math.ceil(STEADY_PER_S * seconds)):
                while time.monotonic() < start + number / STEADY_PER_S:
                    producer.poll(0)
                    time.sleep(0.001)
                producer.produce(topic, LARGE_VALUE, b"user-%d" % number)
            _flush(producer)
            return {"p90_ms": sorted(latencies)[len(latencies) * 9 // 10] * 1e3}

        run(2)
        yield run


@contextmanager
def rolls(target: Target) -> Iterator[Run]:
    """Send bursts of 10 KB records, each of which fills a segment in all 12 partitions."""
    with target.topic(12, {"segment.bytes": str(1 << 20)}) as topic:
        yield target.repeat(_burst(topic, [target.producer()], 1_200, LARGE_VALUE))


@contextmanager
def new_topics(target: Target) -> Iterator[Run]:
    """Create a topic with 12 partitions, and wait until each has acknowledged a record."""
    admin = AdminClient(target.settings)

    def step(producer: Producer, names: list[str]) -> int:
        name = f"bench-{uuid.uuid4().hex[:12]}"
        names.append(name)
        admin.create_topics([NewTopic(name, 12, len(target.brokers))])[name].result(TIMEOUT_S)
        for number in range(12):
            producer.produce(name, VALUE, partition=number)
        # Otherwise, librdkafka looks for a new topic only once per second.
        target.brokers[0].wait_for(lambda: not producer.list_topics(name).topics[name].error)
        _flush(producer)
        return 1

    def run(seconds: float) -> Figures:
        names = list[str]()
        with target.producer({"enable.idempotence": False, "retry.backoff.ms": 5}) as producer:
            figures = target.repeat(partial(step, producer, names))(seconds)
        for each in admin.delete_topics(names).values():
            each.result(TIMEOUT_S)
        time.sleep(rdkafka.DELETION_S)
        return figures

    yield run
