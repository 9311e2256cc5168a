"""Claim: with few records in a batch, a broker's own jobs need at most twice Kafka's CPU time.

    python -m bench.kafka.log_jobs --kafka-libs DIR [--batch-records 1 10 1000]

One of three brokers gets a partition of keyed records. It answers queries by time, a second broker
copies the partition, that one restarts after SIGKILL, and both compact it. The figures are the CPU
times of all brokers, so they include a JVM's start. The first round is a warm-up.
"""

import argparse
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final

import confluent_kafka
from tests.harness.processes import NoFigureError
from tests.harness.waits import poll

import duolog

from ..common.session import Figures, Session, Wanted, claim, parser
from ..sweep.points import demand
from .three_brokers import TIMEOUT_S, Brokers, apache_brokers, duolog_brokers

JOBS: Final = ("time queries", "replication", "recovery", "compaction")
KEY_COUNT: Final = 1_000
QUERY_COUNT: Final = 1_000
_COMPACTED: Final = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
_SETTINGS: Final = {"log.cleaner.backoff.ms": 500}


class Round:
    """The jobs on one new partition."""

    def __init__(self, brokers: Brokers, admin: duolog.BlockingAdmin, count: int) -> None:
        self._brokers, self._admin, self._count = brokers, admin, count
        self._partition = duolog.TopicPartition(uuid.uuid4().hex, 0)
        self._first_ms = int(time.time() * 1000) - count
        self.figures = Figures()

    @contextmanager
    def _measuring(self, job: str) -> Iterator[None]:
        def cpu_s() -> float:
            return sum(each.cpu_s() for each in self._brokers.processes if each.is_running)

        before_s = cpu_s()
        yield
        self.figures[job] = cpu_s() - before_s

    def _until(self, what: str, holds: Callable[[], object]) -> None:
        poll(holds, TIMEOUT_S, lambda: NoFigureError(f"{what} has not ended"), pause_s=0.1)

    def _send(self, numbers: range, batch_records: int) -> None:
        sizes = {"batch.num.messages": batch_records, "queue.buffering.max.messages": numbers.stop}
        producer: Any = confluent_kafka.Producer(self._brokers.rdkafka_settings | sizes)
        for number in numbers:
            key, time_ms = b"%d" % (number % KEY_COUNT), self._first_ms + number
            producer.produce(self._partition.topic, bytes(100), key, 0, timestamp=time_ms)
        demand(not producer.flush(TIMEOUT_S), "records without a response")

    def _offset_at(self, time_ms: int) -> int:
        return self._admin.list_offsets({self._partition: time_ms})[self._partition].offset

    def _is_copied(self) -> bool:
        state = self._brokers.partitions().get(self._partition)
        return state is not None and len(state.isrs) == 2

    def run(self, batch_records: int) -> None:
        """Fill the partition, and measure each job."""
        admin, topic, count = self._admin, self._partition.topic, self._count
        leader, follower, _ = self._brokers.processes
        admin.create_topics(duolog.NewTopic(topic, replica_assignments={0: [leader.server_id]}))
        self._send(range(count), batch_records)

        with self._measuring("time queries"):
            for number in range(0, count, max(count // QUERY_COUNT, 1)):
                demand(self._offset_at(self._first_ms + number) == number, "an offset")

        with self._measuring("replication"):
            replicas = [leader.server_id, follower.server_id]
            admin.alter_partition_reassignments({self._partition: replicas})
            self._until("the copy", self._is_copied)

        follower.kill()
        self._until("the failover", lambda: not self._is_copied())
        with self._measuring("recovery"):
            follower.start()
            self._until("the recovery", self._is_copied)

        with self._measuring("compaction"):
            admin.alter_configs({topic: {"segment.ms": "100", **_COMPACTED}})
            time.sleep(1)
            self._send(range(count + 1_000, count + 1_001), 1)  # begins a new segment
            self._until("the compaction", lambda: self._offset_at(0) >= count - KEY_COUNT)
        admin.delete_topics(topic)


def _measure(brokers: Brokers, count: int, batch_records: int) -> Figures:
    with duolog.BlockingAdmin(bootstrap_servers=brokers.servers) as admin:
        jobs = Round(brokers, admin, count)
        jobs.run(batch_records)
    return jobs.figures


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    with ExitStack() as stack:
        ours = stack.enter_context(duolog_brokers(session.directory / "duolog", _SETTINGS))
        theirs = None
        if not session.missing:
            directory = session.directory / "apache"
            theirs = stack.enter_context(apache_brokers(arguments, directory, _SETTINGS))

        for place, size in enumerate([1, *arguments.batch_records]):
            measure = partial(_measure, count=arguments.records, batch_records=size)
            sides = partial(measure, ours), None if theirs is None else partial(measure, theirs)
            pairs = session.alternate(f"batches of {size}", *sides, pairs=0 if place else 1)
            for job in JOBS if place else ():
                session.add(pairs.row(f"{job}, {size}", "CPU s", job, Wanted(2, at_most=True)))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("--records", type=int, default=500_000, help="records of the partition")
    options.add_argument("--batch-records", type=int, nargs="+", default=[1, 10, 1000])
    return claim("A broker's own jobs", options.parse_args(arguments_given), ["kafka_libs"], run)


if __name__ == "__main__":
    sys.exit(main())
