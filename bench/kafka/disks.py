"""Claims about kbroker's default, `durability=fsync`, on disks whose syncs take milliseconds.

    python -m bench.kafka.disks --kafka-libs DIR [--disks 0 3 3-serial] [--brokers 3]
    python -m bench.kafka.disks --checkout DIR      compare with another checkout of duolog

The disks are imitated: each sync of a server sleeps first. A serial disk runs one sync at a time.
Apache Kafka runs first with its defaults, and then with a sync before each acknowledgement. No
load should be slower than on that second Kafka. Other scripts take one such disk with `--disk`.
"""

import argparse
import statistics
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from typing import Final, NamedTuple

from confluent_kafka import KafkaException
from tests.harness.processes import NoFigureError

from ..common.session import Figures, Row, Session, Wanted, claim, parser
from ..common.slow_disk import REAL, parse_disk
from . import loads, rdkafka
from .loads import Run, Target
from .shapes import apache, kbrokers

DEFAULT_KAFKA: Final = "Kafka's defaults"
SYNCING_KAFKA: Final = "Kafka syncs"


class Load(NamedTuple):
    what: str
    start: Callable[[Target], AbstractContextManager[Run]]
    figure: str = "rate"
    per_sync: int = 0
    """The most operations that the client lets one sync cover, if it sets such a limit."""


LOADS: Final = {
    "single": Load("one record at a time", loads.single, per_sync=1),
    # librdkafka keeps five requests in flight, each with the ten records of one partition.
    "keyed": Load("keyed, 100 partitions", loads.keyed, per_sync=50),
    "producers": Load("50 producers", loads.producers),
    "commits": Load("offset commits", loads.commits, per_sync=1),
    "transactions": Load("transactions of 10 records", loads.transactions),
    "rolls": Load("bulk load, 1 MiB segments", loads.rolls),
    "topics": Load("new topics with 12 partitions", loads.new_topics),
}
for _count in (12, 100, 1000):
    LOADS[f"steady_{_count}"] = Load(
        f"p90 at 20 MB/s, {_count:,} partitions", partial(loads.steady, partitions=_count), "p90_ms"
    )


def warm(session: Session, kafka: Target, peer: str, loaded_s: float) -> float:
    """Warm up Apache Kafka with all loads that have a rate, in turns."""
    names = [name for name in session.arguments.loads if LOADS[name].figure == "rate"]
    with ExitStack() as stack:
        runs = [stack.enter_context(LOADS[name].start(kafka)) for name in names or ["keyed"]]

        def measure() -> Figures:
            return {"mean": statistics.geometric_mean(run(0.3)["rate"] for run in runs)}

        what = f"Apache Kafka ({peer})"
        return session.warm(what, measure, ["mean"], len(kafka.brokers), loaded_s)


def compare(session: Session, load: Load, ours: Target, theirs: Target | None, peer: str) -> None:
    """Add the rows of one load for each disk."""
    seconds, is_rate = session.arguments.seconds, load.figure == "rate"
    wanted = Wanted(1, at_most=not is_rate) if peer == SYNCING_KAFKA else None
    if not is_rate:
        seconds *= 5  # long enough to fill the whole journal
    with ExitStack() as stack:
        our_run, their_run = partial(stack.enter_context(load.start(ours)), seconds), None
        if theirs is not None:
            their_run = partial(stack.enter_context(load.start(theirs)), seconds)
        for disk in session.arguments.disks:
            what = f"{load.what}, {disk}"
            with session.disk.behaving_as(disk):
                pairs = session.alternate(what, our_run, their_run)
            row = pairs.row(f"{what}: {peer}", "/s" if is_rate else "ms", load.figure, wanted)
            session.add(row)
            if load.per_sync and disk.delay_ms and len(ours.brokers) == 1 and peer != DEFAULT_KAFKA:
                limits = [load.per_sync * 1000 / disk.delay_ms] * len(row.ours)
                session.add(Row(f"{what}: the disk's limit", "/s", row.ours, limits))


def compare_all(session: Session, ours: Target, theirs: Target | None, peer: str) -> None:
    for name in session.arguments.loads:
        try:
            compare(session, LOADS[name], ours, theirs, peer)
        except KafkaException as error:
            raise NoFigureError(f"a client of {name} failed: {error}") from error


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    session.notes.append("the sync times are imitated, and add to that of the real disk")
    with session.disk.preloaded(), session.disk.behaving_as(REAL), ExitStack() as stack:
        ours = stack.enter_context(kbrokers(session, arguments.brokers, "fsync"))
        if arguments.checkout:
            python = f"{arguments.checkout}/.venv/bin/python"
            other = stack.enter_context(kbrokers(session, arguments.brokers, "fsync", python))
            compare_all(session, ours, other, "other checkout")
        elif session.missing:
            compare_all(session, ours, None, "kbroker")
        else:
            kafka = stack.enter_context(apache(session, arguments.brokers))
            loaded_s = warm(session, kafka, DEFAULT_KAFKA, 0)
            compare_all(session, ours, kafka, DEFAULT_KAFKA)
            rdkafka.sync_each_write(kafka.port)
            warm(session, kafka, SYNCING_KAFKA, loaded_s)
            compare_all(session, ours, kafka, SYNCING_KAFKA)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.set_defaults(secured=False, equal_durability=False)
    options.add_argument(
        "--loads", nargs="+", choices=LOADS, default=list(LOADS), help="default: all"
    )
    options.add_argument(
        "--disks",
        nargs="+",
        type=parse_disk,
        metavar="MS[-serial]",
        help="times to add to each sync (default: that of --disk, or else 0 1 3 10 3-serial)",
    )
    options.add_argument(
        "--brokers", type=int, choices=[1, 3], default=1, help="brokers, and replicas of each topic"
    )
    options.add_argument(
        "--seconds", type=float, default=1, help="duration of each run (default %(default)s)"
    )
    options.add_argument("--checkout", metavar="DIR", help="compare with the kbroker in DIR/.venv")
    arguments = options.parse_args(arguments_given)
    if not arguments.disks:
        usual = [parse_disk(each) for each in ("0", "1", "3", "10", "3-serial")]
        arguments.disks = [arguments.disk] if arguments.disk else usual
    return claim("Slow disks", arguments, [] if arguments.checkout else ["kafka_libs"], run)


if __name__ == "__main__":
    sys.exit(main())
