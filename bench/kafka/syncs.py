"""Counts the syncs that an operation waits for in a row, which sets its time on a cloud volume.

    python -m bench.kafka.syncs [OPERATION ...] [--brokers 1] [--sync 50-serial]
    python -m bench.kafka.syncs independent --sync 3 --times 500 --checkout DIR

Each operation is timed on the real disk, and again with a delay in every sync. The count is the
difference of the medians, divided by that delay, so it hardly depends on the machine. Work that
overlaps a sync is subtracted too, so a busy machine needs a longer delay.
"""

import argparse
import asyncio
import itertools
import logging
import random
import statistics
import sys
import time
import uuid
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from typing import Any, Final, NamedTuple

from confluent_kafka import KafkaException, Producer, TopicPartition
from tests.harness.processes import NoFigureError

import duolog

from ..common.session import Figures, Session, Wanted, claim, parser
from ..common.slow_disk import REAL, parse_disk
from . import rdkafka
from .loads import TIMEOUT_S, VALUE, Target
from .shapes import kbrokers

PARTITIONS: Final = 12
PRODUCERS: Final = 8
ASYNCHRONOUS_COMMITS: Final = 20
RECORDS_PER_SYNC: Final = 5
LEARNING_SYNCS: Final = 34
"""A broker adapts to the shortest of its last 32 syncs."""
WARM_UP_TIMES: Final = 2
UNDELAYED: Final = {"linger.ms": 0, "socket.nagle.disable": True, "enable.idempotence": False}

Sample = Callable[[], list[float]]
"""Performs an operation several times, and returns the durations in seconds."""


def _timed(target: Target, work: Callable[[], object], rest_s: float = 0) -> list[float]:
    durations = []
    for _ in range(WARM_UP_TIMES + target.arguments.times):
        time.sleep(rest_s)
        start = time.perf_counter()
        work()
        durations.append(time.perf_counter() - start)
    return durations[WARM_UP_TIMES:]


def _flush(producer: Producer) -> None:
    if producer.flush(TIMEOUT_S):
        raise NoFigureError(f"records were not acknowledged within {TIMEOUT_S} s")


def _send(producer: Producer, topic: str, partitions: Iterable[int]) -> None:
    for partition in partitions:
        producer.produce(topic, VALUE, partition=partition)
    _flush(producer)


@contextmanager
def lone_record(target: Target) -> Iterator[Sample]:
    with target.topic(1) as topic:
        yield partial(_timed, target, partial(_send, target.producer(UNDELAYED), topic, [0]))


@contextmanager
def steady_records(target: Target) -> Iterator[Sample]:
    """Records arrive at random moments, so each broker leads and follows during the same sync."""
    producer = target.producer(UNDELAYED | {"delivery.report.only.error": False})
    rng = random.Random(1)
    records_per_s = RECORDS_PER_SYNC * 1000 / target.arguments.sync.delay_ms

    def sample() -> list[float]:
        latencies: list[float] = []

        def on_delivery(error: Any, message: Any) -> None:
            if error is not None:
                raise NoFigureError(f"a record was refused: {error}")
            latencies.append(message.latency())

        due = time.perf_counter()
        for _ in range(20 * target.arguments.times):
            due += rng.expovariate(records_per_s)
            while (left_s := due - time.perf_counter()) > 0:
                producer.poll(left_s)  # a latency ends at the callback
            partition = rng.randrange(PARTITIONS)
            producer.produce(topic, VALUE, partition=partition, on_delivery=on_delivery)
        _flush(producer)
        return latencies

    with target.topic(PARTITIONS) as topic:
        yield sample


@contextmanager
def independent_producers(target: Target) -> Iterator[Sample]:
    with target.topic(PARTITIONS) as topic, ThreadPoolExecutor(PRODUCERS) as pool:
        sends = [
            partial(_send, target.producer(UNDELAYED), topic, [partition])
            for partition in range(PRODUCERS)
        ]
        yield lambda: list(itertools.chain(*pool.map(partial(_timed, target), sends)))


@contextmanager
def commits(target: Target, unawaited_count: int) -> Iterator[Sample]:
    offsets = itertools.count()

    def work() -> None:
        for _ in range(unawaited_count):
            consumer.commit(offsets=[TopicPartition(topic, 0, next(offsets))], asynchronous=True)
        consumer.commit(offsets=[TopicPartition(topic, 0, next(offsets))], asynchronous=False)

    with target.topic(1) as topic, target.consumer({"socket.nagle.disable": True}) as consumer:
        yield partial(_timed, target, work)


@contextmanager
def transactions(target: Target) -> Iterator[Sample]:
    async def start() -> duolog.Producer:
        servers = target.settings["bootstrap.servers"]
        started = duolog.Producer(bootstrap_servers=servers, transactional_id=uuid.uuid4().hex)
        await started.start()
        return started

    async def work() -> None:
        async with producer.transaction():
            for partition in range(PARTITIONS):
                await producer.send(topic, VALUE, partition=partition)

    with target.topic(PARTITIONS) as topic, asyncio.Runner() as runner:
        producer = runner.run(start())
        try:
            yield partial(_timed, target, lambda: runner.run(work()))
        finally:
            runner.run(producer.stop())


@contextmanager
def first_records(target: Target) -> Iterator[Sample]:
    """Each record goes to a partition without files, after the syncs of earlier work have ended."""
    arguments = target.arguments
    count = 2 * arguments.pairs * (WARM_UP_TIMES + arguments.times)
    topic = rdkafka.create_topic(target.port, {}, len(target.brokers), count)
    producer = target.producer(UNDELAYED)
    unused = itertools.count()
    rest_s = 3 * arguments.sync.delay_ms / 1000

    yield partial(_timed, target, lambda: _send(producer, topic, [next(unused)]), rest_s)
    rdkafka.delete_topic(target.port, topic)


class Operation(NamedTuple):
    what: str
    start: Callable[[Target], AbstractContextManager[Sample]]
    minimum: int
    """The fewest syncs in a row with which any broker could acknowledge it durably."""
    wanted: float | None = None


OPERATIONS: Final = {
    "record": Operation("one record at a time", lone_record, 1),
    "steady": Operation("steady traffic on 12 partitions", steady_records, 1, 2.2),
    "independent": Operation("eight independent producers", independent_producers, 1, 2.2),
    "commit": Operation("one offset commit at a time", partial(commits, unawaited_count=0), 1),
    "commits": Operation(
        "21 commits, 20 of them asynchronous",
        partial(commits, unawaited_count=ASYNCHRONOUS_COMMITS),
        1,
        2,
    ),
    # Kafka's protocol stores the partitions, the records, the decision and the markers in turn.
    "transaction": Operation("duolog's transactions on 12 partitions", transactions, 4, 6.5),
    "first": Operation("the first record of a new partition", first_records, 1),
}


def measure(session: Session, target: Target, sample: Sample, busy_topic: str) -> Figures:
    """Time an operation on both disks. Writes to `busy_topic` show the brokers the slow one."""
    disk = session.arguments.sync
    fast_ms = statistics.median(sample()) * 1000

    with session.disk.behaving_as(disk):
        producer = target.producer(UNDELAYED)
        for _ in range(LEARNING_SYNCS):
            _send(producer, busy_topic, [0])
        durations = sample()

    slow_ms = statistics.median(durations) * 1000
    if slow_ms < disk.delay_ms:
        raise NoFigureError(f"an operation took {slow_ms:.1f} ms, which is less than one sync")
    return {"syncs": (slow_ms - fast_ms) / disk.delay_ms, "rate": 1 / statistics.mean(durations)}


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    logging.getLogger("duolog").setLevel(logging.ERROR)  # it warns about such slow brokers
    pythons = [sys.executable]
    if arguments.checkout:
        pythons.append(f"{arguments.checkout}/.venv/bin/python")

    with session.disk.preloaded(), session.disk.behaving_as(REAL), ExitStack() as clusters:
        busy_topics = []
        for python in pythons:
            target = clusters.enter_context(kbrokers(session, arguments.brokers, "fsync", python))
            busy_topics.append((target, clusters.enter_context(target.topic(1))))

        for name in arguments.operations or OPERATIONS:
            try:
                compare(session, OPERATIONS[name], busy_topics)
            except KafkaException as error:
                raise NoFigureError(f"a client of {name} failed: {error}") from error


def compare(session: Session, operation: Operation, clusters: list[tuple[Target, str]]) -> None:
    """Add the rows of one operation. The second cluster, if any, is that of another checkout."""
    with ExitStack() as stack:
        measures = [
            partial(measure, session, target, stack.enter_context(operation.start(target)), topic)
            for target, topic in clusters
        ]
        theirs = measures[1] if len(measures) > 1 else None
        pairs = session.alternate(operation.what, measures[0], theirs)

    wanted = operation.wanted and Wanted(operation.wanted, at_most=True, absolute=True)
    session.add(pairs.row(operation.what, "syncs", "syncs", wanted or None))
    if theirs is not None:
        session.add(pairs.row(f"{operation.what}: rate of each", "/s", "rate"))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.set_defaults(secured=False)
    options.add_argument("operations", nargs="*", metavar="OPERATION", help=", ".join(OPERATIONS))
    options.add_argument(
        "--brokers", type=int, choices=[1, 3], default=3, help="brokers, and replicas of each topic"
    )
    options.add_argument(
        "--sync",
        type=parse_disk,
        default="50",
        metavar="MS[-serial]",
        help="time to add to each sync (default %(default)s)",
    )
    options.add_argument(
        "--times", type=int, default=9, help="repetitions of an operation (default %(default)s)"
    )
    options.add_argument("--checkout", metavar="DIR", help="compare with the kbroker in DIR/.venv")
    arguments = options.parse_args(arguments_given)
    if unknown := set(arguments.operations) - set(OPERATIONS):
        options.error(f"unknown operation {min(unknown)!r}; choose from {', '.join(OPERATIONS)}")
    if not arguments.sync.delay_ms:
        options.error("--sync is 0: give a time above 0 ms")
    return claim("Syncs in a row", arguments, [], run)


if __name__ == "__main__":
    sys.exit(main())
