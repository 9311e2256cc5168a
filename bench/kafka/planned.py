"""Claim: restarts, elections and reassignments lose and duplicate no record.

    python -m bench.kafka.planned --kafka-libs DIR [--pairs 2] [--disk 3] [--tls]

Four producers with their default settings write to three brokers, and two consumer groups read.
A round has 15 operations. Each broker is drained, refilled and elected again, and then each one is
stopped with SIGTERM, started, and elected again. An operation's pause is the longest time for which
one of its records waited; the table has the median over the operations that move leaders.

Apache Kafka first runs the same load for 90 s. A restart leaves its JVM cold again,
as it does in production.
"""

import argparse
import asyncio
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from typing import Final

import confluent_kafka
from tests.harness.clusters import SIZE
from tests.harness.processes import NoFigureError
from tests.harness.waits import poll

from duolog import Admin, TopicPartition
from duolog_protocol.errors import PreferredLeaderNotAvailableError

from ..common.session import Figures, Pairs, Session, Wanted, claim, parser
from .steady_producers import CLIENTS, Load, Sent, SteadyProducer
from .three_brokers import TIMEOUT_S, Brokers, WatchingMember, apache_brokers, duolog_brokers

NONE: Final = Wanted(0, at_most=True, absolute=True)
MOVING: Final = ("drain", "elect", "stop")
WARM_S: Final = 90
_SETTLE_S: Final = 0.7
Plan = dict[TopicPartition, list[int]]


def _elect(brokers: Brokers) -> None:
    async def elect() -> bool:
        async with Admin(bootstrap_servers=brokers.plain_servers) as admin:
            try:
                await admin.elect_leaders(timeout=TIMEOUT_S)
            except PreferredLeaderNotAvailableError:
                return False  # the controller can learn of a full ISR later than another broker
            return True

    late = NoFigureError("the preferred leaders are not available")
    poll(lambda: asyncio.run(elect()), TIMEOUT_S, lambda: late, pause_s=0.3)


def _reassign(brokers: Brokers, plan: Plan, replicas_count: int) -> None:
    async def begin() -> None:
        async with Admin(bootstrap_servers=brokers.plain_servers) as admin:
            await admin.alter_partition_reassignments(plan, timeout=TIMEOUT_S)

    asyncio.run(begin())
    brokers.wait_until_in_sync(replicas_count)


def _round(brokers: Brokers) -> Iterator[tuple[str, Callable[[], None]]]:
    """Yield the steps of one round, with their names."""
    plan = {TopicPartition(*key): state.replicas for key, state in brokers.partitions().items()}
    for drained in sorted(next(iter(plan.values()))):
        others = {key: [x for x in replicas if x != drained] for key, replicas in plan.items()}
        yield "drain", partial(_reassign, brokers, others, SIZE - 1)
        yield "refill", partial(_reassign, brokers, plan, SIZE)
        yield "elect", partial(_elect, brokers)

    for index in range(SIZE):
        yield "stop", partial(brokers.stop, index)
        yield "start", partial(brokers.start, index)
        yield "elect", partial(_elect, brokers)


def _operate(brokers: Brokers, rounds_count: int) -> list[range]:
    """Run the rounds, and return the time span of each operation that moves leaders, in ns."""
    spans = []
    for _ in range(rounds_count):
        for name, operation in _round(brokers):
            start_ns = time.monotonic_ns()
            time.sleep(_SETTLE_S / 2)
            operation()
            time.sleep(_SETTLE_S)
            if name in MOVING:
                spans.append(range(start_ns, time.monotonic_ns()))
    return spans


def _stored(brokers: Brokers, load: Load) -> Counter[int]:
    """Return the number of copies of each record."""
    settings = brokers.rdkafka_settings | {"group.id": "check", "enable.partition.eof": True}
    unread = set(range(load.partitions_count))
    copies = Counter[int]()
    with closing(confluent_kafka.Consumer(settings)) as consumer:
        consumer.assign([confluent_kafka.TopicPartition(load.topic, x, 0) for x in unread])
        while unread:
            record = consumer.poll(TIMEOUT_S)
            if record is None:
                raise NoFigureError(f"the partitions {unread} of {load.topic} cannot be read")
            if (error := record.error()) is None:
                copies[int(record.value() or b"")] += 1
            elif error.name() == "_PARTITION_EOF":
                unread -= {record.partition()}
    return copies


def _figures(records: list[Sent], copies: Counter[int], spans: list[range]) -> Figures:
    acknowledged = {record.sent_ns for record in records if record.outcome == "ok"}
    pauses = [
        max([record.latency_s for record in records if record.sent_ns in span], default=0)
        for span in spans
    ]
    return {
        "sent": len(records),
        "lost": len(acknowledged - copies.keys()),
        "duplicated": copies.total() - len(copies),
        "failed": len(records) - len(acknowledged),
        "pause": statistics.median(pauses),
        "longest pause": max(pauses),
    }


def measure(session: Session, brokers: Brokers, system: str, warm_s: float) -> Figures:
    """Run the operations under load, and compare the logs with the acknowledgements."""
    arguments = session.arguments
    loads = {name: Load(name, arguments.partitions, arguments.rate) for name in CLIENTS}
    for load in loads.values():
        brokers.create_topic(load.topic, load.partitions_count)

    with ExitStack() as stack:
        members = [
            stack.enter_context(closing(WatchingMember(brokers, "duolog", protocol)))
            for protocol in ("classic", "consumer")
        ]
        producers = {}
        for name, load in loads.items():
            log = session.directory / f"{system}-{name}.log"
            producers[name] = stack.enter_context(
                SteadyProducer(name, brokers, load, log, arguments)
            )

        time.sleep(warm_s)
        spans = _operate(brokers, arguments.pairs)
        records = {name: producer.finish() for name, producer in producers.items()}

    errors = Counter(error for member in members for error in member.errors)
    if errors:
        session.notes.append(f"errors of the consumers on {system}: {dict(errors)}")
    figures: Figures = {
        "groups: rebalances": sum(member.rebalances_count for member in members),
        "groups: errors": errors.total(),
    }
    for name, load in loads.items():
        for what, value in _figures(records[name], _stored(brokers, load), spans).items():
            figures[f"{name}: {what}"] = value
    return figures


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    results = Pairs([], [])
    with duolog_brokers(session.directory / "duolog", has_tls=arguments.tls) as brokers:
        results.ours.append(measure(session, brokers, "duolog", warm_s=1))
    if not (arguments.only_duolog or arguments.tls):
        with apache_brokers(arguments, session.directory / "apache") as brokers:
            results.theirs.append(
                measure(session, brokers, "Kafka", min(arguments.max_warm, WARM_S))
            )

    for name in results.ours[0]:
        is_claimed = name.endswith(("lost", "duplicated", "failed", "rebalances"))
        unit = "s" if name.endswith("pause") else ""
        session.add(results.row(name, unit, name, NONE if is_claimed else None))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("--rate", type=int, default=200, help="records per second per producer")
    options.add_argument("--partitions", type=int, default=6, help="partitions per producer")
    options.add_argument("--tls", action="store_true", help="use TLS; implies --only-duolog")
    options.add_argument("--only-duolog", action="store_true", help="skip Apache Kafka")
    arguments = options.parse_args(arguments_given)
    return claim("Planned operations under load", arguments, ["kafka_libs"], run, ["kafka_libs"])


if __name__ == "__main__":
    sys.exit(main())
