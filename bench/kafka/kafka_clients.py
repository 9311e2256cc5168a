"""Claims about kbroker and Apache Kafka with the same client, librdkafka.

    python -m bench.kafka.kafka_clients --kafka-libs DIR

- Records of 100 bytes and of 1 KB, one partition, acks=all: produce ≥ 1.15 × and ≥ 1.2 ×, consume
  ≥ 1 × of Apache Kafka's rate. If the client uses more CPU time than kbroker, the claim refers to
  the records per CPU second of the broker.
- One record at a time, with client and broker on one core: ≥ 1.2 ×.
- kbroker uses ≤ 60 MB of resident memory when it is idle, and ≤ 150 MB after the load.

Apache Kafka acknowledges records before their fsync, so the claims refer to
`durability=replicated`; results for `fsync` are also in the table.
"""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from tests.harness.originals import measured_kafka
from tests.harness.processes import Process, kbroker, zkserver

from ..common.session import Figures, Session, Wanted, claim, parser
from . import rdkafka

NAMES: Final = ["kafka_libs"]
SIZES: Final = {100: 3, 1000: 1}
"""Record size in bytes -> multiple of `--count`."""
SETTLE_S: Final = 2


def rates(
    arguments: argparse.Namespace, broker: Process, port: int, configs: dict[str, str]
) -> Figures:
    """Measure all rates with new topics."""
    found = Figures()
    for size, factor in SIZES.items():
        topic, count = rdkafka.create_topic(port, configs), arguments.count * factor
        for verb, per_s in ("produce", rdkafka.produced_per_s), ("consume", rdkafka.consumed_per_s):
            name, broker_s, client_s = f"{verb}_{size}", broker.cpu_s(), sum(os.times()[2:4])
            load = partial(per_s, port, topic, size, count)
            found[name], total = rdkafka.repeated(load, count, arguments.seconds)
            broker_s, client_s = broker.cpu_s() - broker_s, sum(os.times()[2:4]) - client_s
            found[f"{name}_cpu"], found[f"{name}_client"] = total / broker_s, client_s / broker_s
        rdkafka.delete_topic(port, topic)
    cores = os.sched_getaffinity(0)
    broker.pin({min(cores)})
    try:
        topic = rdkafka.create_topic(port, configs)
        found |= rdkafka.one_at_a_time(port, topic, arguments.singles)
    finally:
        broker.pin(cores)
    return found


def start_ours(directory: Path) -> Figures:
    """Measure `duolog up` with an empty directory until a record is acknowledged."""
    command = [sys.executable, "-m", "duolog_cluster", "up", "--json", "--port", "0"]
    with Process(
        [*command, "--data", str(directory)], directory.with_suffix(".log"), speaks=True
    ) as pair:
        port = int(json.loads(pair.first_line())["bootstrap_servers"].rpartition(":")[2])
        return {"first_record_s": rdkafka.first_record_at(port, "first") - pair.started_at}


def start_theirs(arguments: argparse.Namespace, directory: Path) -> Figures:
    """Measure Apache Kafka with an empty, formatted directory until a record is acknowledged."""
    with measured_kafka(arguments, directory).start() as kafka:
        return {"first_record_s": rdkafka.first_record_at(kafka.port, "first") - kafka.started_at}


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    numbers = iter(range(1_000_000))

    def directory(name: str) -> Path:
        return session.directory / f"{name}-{next(numbers)}"

    compared = not session.missing
    starts = session.alternate(
        "start",
        lambda: start_ours(directory("up")),
        (lambda: start_theirs(arguments, directory("kafka"))) if compared else None,
    )
    session.add(starts.row("start to the first acknowledged record", "s", "first_record_s"))
    with ExitStack() as stack:
        coordinator = stack.enter_context(zkserver(directory("zkserver")))
        broker = stack.enter_context(kbroker(directory("kbroker"), coordinator.port))
        time.sleep(SETTLE_S)
        idle_mb = broker.rss_mb()

        def ours() -> Figures:
            found = rates(arguments, broker, broker.port, {"durability": "replicated"})
            synced = rates(arguments, broker, broker.port, {"durability": "fsync"})
            found |= {f"fsync_{name}": value for name, value in synced.items()}
            return found | {"idle_mb": idle_mb, "loaded_mb": broker.rss_mb()}

        theirs: Callable[[], Figures] | None = None
        if compared:
            kafka = stack.enter_context(measured_kafka(arguments, directory("kafka")).run())

            def theirs() -> Figures:
                found = rates(arguments, kafka, kafka.port, {})
                return found | {"loaded_mb": kafka.rss_mb()}

            topic = rdkafka.create_topic(kafka.port)
            singles = partial(rdkafka.one_at_a_time, kafka.port, topic, arguments.singles)
            session.warm("Apache Kafka (single records)", singles, ["single"])
            session.warm(
                "Apache Kafka (bulk)", theirs, ["produce_100", "produce_1000", "consume_1000"]
            )
        session.alternate("warm-up", ours, theirs, 1)
        pairs = session.alternate("rates", ours, theirs)
    for size in SIZES:
        bounds = {"produce": Wanted(1.15 if size == 100 else 1.2), "consume": Wanted(1)}
        for verb, wanted in bounds.items():
            what, name = f"{verb} {size} B", f"{verb}_{size}"
            is_limited = statistics.median(each[f"{name}_client"] for each in pairs.ours) > 1
            session.add(
                pairs.row(what, "/s", name, None if is_limited else wanted),
                pairs.row(
                    f"{what}: broker's CPU", "/CPU s", f"{name}_cpu", wanted if is_limited else None
                ),
            )
        name = f"produce_{size}"
        session.add(pairs.row(f"produce {size} B, fsync", "/s", f"fsync_{name}", theirs_name=name))
    session.add(
        pairs.row("one at a time, replicated, one core", "/s", "single", Wanted(1.2)),
        pairs.row("one at a time, fsync, one core", "/s", "fsync_single", theirs_name="single"),
        pairs.row("one at a time p99, replicated", "ms", "single_p99_ms"),
    )
    alone = pairs._replace(theirs=[])
    idle, loaded = (Wanted(bound, at_most=True, absolute=True) for bound in (60, 150))
    session.add(
        alone.row("kbroker resident, idle", "MB", "idle_mb", idle),
        alone.row("kbroker resident, after the load", "MB", "loaded_mb", loaded),
    )
    session.notes.append(
        f"{arguments.count:,} records of 1 KB and three times as many of 100 bytes, repeated for "
        f"{arguments.seconds:g} s in each run; the first pair is a warm-up and not counted"
    )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--count", type=int, default=1_000_000, help="records of 1 KB (default %(default)s)"
    )
    options.add_argument(
        "--singles",
        type=int,
        default=3000,
        help="number of records sent one at a time (default %(default)s)",
    )
    options.add_argument("--seconds", type=float, default=2, help="minimum time of a bulk load")
    arguments = options.parse_args(arguments_given)
    return claim("Kafka's clients: kbroker and Apache Kafka", arguments, NAMES, run)


if __name__ == "__main__":
    sys.exit(main())
