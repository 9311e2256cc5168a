"""Claim: with the traffic of small installations, the client needs at most 1.5 × the CPU time of
confluent-kafka to read, and 3 × for blocking calls that wait for each record.

    python -m bench.kafka.small_traffic [JOB ...] [--batch-records N] [--partitions N]

A producer that sends slowly leaves one record in each batch. The CPU time is that of all threads,
from the first record to the last. Every value is checked, and both consumers verify checksums.
"""

import argparse
import sys
import time
import uuid
from collections.abc import Callable
from fnmatch import fnmatch
from functools import partial
from typing import Any, Final

import confluent_kafka
import uvloop
from tests.harness.processes import kbroker, zkserver

import duolog
from duolog.consumer.pure.sticky_assignment import FormerAssignment, assign_sticky

from ..common.session import Figures, Row, Session, Wanted, claim, parser
from ..sweep.points import demand

CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
VALUE: Final = b'{"state":"OPEN","mail":"customer@example.com","note":"%s"}' % (b"chair " * 7)
"""100 bytes that each codec can shorten, because librdkafka would otherwise not compress them."""
_TIMEOUT_S: Final = 60

type _Side = Callable[[str], Figures]


class Meter:
    """Checks values, and measures the CPU time of a number of them."""

    def __init__(self, count: int) -> None:
        self._count = self.left_count = count
        self._began_s = time.process_time()

    def note(self, value: bytes | None) -> None:
        """Count one record."""
        if value != VALUE:
            demand(False, "a value")
        self.left_count -= 1

    def figures(self) -> Figures:
        """Return the microseconds for each record."""
        return {"cpu": (time.process_time() - self._began_s) / self._count * 1e6}


class Traffic:
    """The jobs, on one broker."""

    def __init__(self, servers: str, arguments: argparse.Namespace) -> None:
        self._ours: dict[str, Any] = {"bootstrap_servers": servers}
        self._theirs: dict[str, Any] = {"bootstrap.servers": servers, "log_level": 0}
        self._arguments = arguments
        self._count: int = arguments.records
        self._step_count = max(self._count // 20, 1)

    def topic(self, codec: str, count: int) -> str:
        """Return a new topic with small batches."""
        name = uuid.uuid4().hex
        with duolog.BlockingAdmin(**self._ours) as admin:
            admin.create_topics(duolog.NewTopic(name, self._arguments.partitions))
        small = {"batch.num.messages": self._arguments.batch_records, "compression.type": codec}
        producer: Any = confluent_kafka.Producer(
            self._theirs | small | {"queue.buffering.max.messages": count + 1}
        )
        for number in range(count):
            producer.produce(name, VALUE, b"%d" % number)
        demand(not producer.flush(10 * _TIMEOUT_S), "records without a response")
        return name

    def _their_consumer(self, topic: str) -> Any:
        own = {"group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest", "check.crcs": True}
        quick = {"enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        consumer: Any = confluent_kafka.Consumer(self._theirs | own | quick)
        consumer.list_topics(topic, _TIMEOUT_S)
        numbers = range(self._arguments.partitions)
        consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in numbers])
        return consumer

    def read(self, topic: str) -> Figures:
        """Read all records with `async for`."""

        async def read() -> Figures:
            consumer = duolog.Consumer(topic, auto_offset_reset="earliest", **self._ours)
            async with consumer:
                meter = Meter(self._count)
                async for record in consumer:
                    meter.note(record.value)
                    if not meter.left_count:
                        break
                return meter.figures()

        figures: Figures = uvloop.run(read())
        return figures

    def their_read(self, topic: str) -> Figures:
        """Read them with `poll`."""
        consumer, meter = self._their_consumer(topic), Meter(self._count)
        while meter.left_count:
            meter.note(consumer.poll(_TIMEOUT_S).value())
        figures = meter.figures()
        consumer.close()
        return figures

    def _share_group(self) -> str:
        group = uuid.uuid4().hex
        with duolog.BlockingAdmin(**self._ours) as admin:
            admin.alter_group_configs({group: {"share.auto.offset.reset": "earliest"}})
        return group

    def share(self, topic: str) -> Figures:
        """Take and accept all records as a share group."""

        async def read(group: str) -> Figures:
            async with duolog.ShareConsumer(topic, group_id=group, **self._ours) as consumer:
                meter = Meter(self._count)
                while meter.left_count > 0:
                    for record in await consumer.poll():
                        meter.note(record.value)
                return meter.figures()

        figures: Figures = uvloop.run(read(self._share_group()))
        return figures

    def their_share(self, topic: str) -> Figures:
        """Do the same with confluent-kafka's share consumer."""
        settings = self._theirs | {"group.id": self._share_group(), "check.crcs": True}
        consumer: Any = confluent_kafka.ShareConsumer(settings)
        consumer.subscribe([topic])
        meter = Meter(self._count)
        while meter.left_count > 0:
            for record in consumer.poll(1):
                meter.note(record.value())
        figures = meter.figures()
        consumer.close()
        return figures

    def send_and_wait(self, topic: str) -> Figures:
        """Wait for each record of a `BlockingProducer`."""
        with duolog.BlockingProducer(**self._ours) as producer:
            first = producer.send_and_wait(topic, VALUE, partition=0).offset
            meter = Meter(self._step_count)
            for number in range(1, self._step_count + 1):
                stored = producer.send_and_wait(topic, VALUE, partition=0)
                demand(stored.offset == first + number, "an offset")
            return meter.figures()

    def their_send_and_wait(self, topic: str) -> Figures:
        """Flush after each record, with a callback for its result."""
        producer: Any = confluent_kafka.Producer(self._theirs | {"enable.idempotence": True})

        def send() -> None:
            producer.produce(topic, VALUE, partition=0, on_delivery=on_delivery)
            producer.flush(_TIMEOUT_S)

        def on_delivery(error: object, _record: object) -> None:
            demand(error is None, "the result of a record")

        send()
        meter = Meter(self._step_count)
        for _ in range(self._step_count):
            send()
        return meter.figures()

    def commit_each(self, topic: str) -> Figures:
        """Commit after each record of a `BlockingConsumer`."""
        own: dict[str, Any] = {"group_id": uuid.uuid4().hex, "enable_auto_commit": False}
        with duolog.BlockingConsumer(topic, **self._ours | own) as consumer:
            consumer.getone()
            consumer.commit()
            meter = Meter(self._step_count)
            while meter.left_count:
                meter.note(consumer.getone().value)
                consumer.commit()
            return meter.figures()

    def their_commit_each(self, topic: str) -> Figures:
        """Commit synchronously after each `poll`."""
        consumer = self._their_consumer(topic)
        consumer.poll(_TIMEOUT_S)
        consumer.commit(asynchronous=False)
        meter = Meter(self._step_count)
        while meter.left_count:
            meter.note(consumer.poll(_TIMEOUT_S).value())
            consumer.commit(asynchronous=False)
        figures = meter.figures()
        consumer.close()
        return figures


def sticky_seconds() -> float:
    """Return the time of the sticky assignor when 250 members on 10,000 partitions become 500."""
    partitions = {f"topic-{number}": 100 for number in range(100)}
    topics = {f"member-{number}": frozenset(partitions) for number in range(500)}
    first = assign_sticky(partitions, dict(list(topics.items())[:250]), {})
    claims = {member: FormerAssignment(tuple(owned), 1) for member, owned in first.items()}

    began_s = time.process_time()
    second = assign_sticky(partitions, topics, claims)
    seconds = time.process_time() - began_s
    demand({len(owned) for owned in second.values()} == {20}, "the balance")
    demand(all(set(second[member]) <= set(first[member]) for member in first), "the stickiness")
    return seconds


def _measure(session: Session, traffic: Traffic, arguments: argparse.Namespace) -> None:
    topics: dict[str, str] = {}

    def compare(job: str, codec: str, bound: float, ours: _Side, theirs: _Side) -> None:
        if any(fnmatch(job, pattern) for pattern in arguments.jobs):
            if codec not in topics:
                topics[codec] = traffic.topic(codec, arguments.records)
            topic = traffic.topic(codec, 0) if job == "send_and_wait" else topics[codec]
            pairs = session.alternate(job, partial(ours, topic), partial(theirs, topic))
            session.add(pairs.row(job, "µs", "cpu", Wanted(bound, at_most=True)))

    for codec in CODECS:
        compare(f"consumer-{codec}", codec, 1.5, traffic.read, traffic.their_read)
        compare(f"share-{codec}", codec, 1.5, traffic.share, traffic.their_share)
    compare("send_and_wait", "none", 3, traffic.send_and_wait, traffic.their_send_and_wait)
    compare("getone-commit", "none", 3, traffic.commit_each, traffic.their_commit_each)
    if any(fnmatch("sticky", pattern) for pattern in arguments.jobs):
        times = [sticky_seconds() for _ in range(arguments.pairs)]
        session.add(Row("sticky", "s", times, [], Wanted(0.1, at_most=True, absolute=True)))


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    flags = "--durability=replicated", "--group-initial-rebalance-delay-ms=0"
    with (
        zkserver(session.directory / "zkserver") as coordinator,
        kbroker(session.directory / "kbroker", coordinator.port, *flags) as broker,
    ):
        _measure(session, Traffic(f"127.0.0.1:{broker.port}", arguments), arguments)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    text = "consumer-CODEC, share-CODEC, send_and_wait, getone-commit or sticky; * matches any text"
    options.add_argument("jobs", nargs="*", default=["*"], metavar="JOB", help=text)
    options.add_argument("--records", type=int, default=200_000, help="records of each topic")
    options.add_argument("--batch-records", type=int, default=1, help="records in a batch")
    options.add_argument("--partitions", type=int, default=1, help="partitions of each topic")
    return claim("Small traffic", options.parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
