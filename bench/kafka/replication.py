"""Claims about three kbrokers and three Apache Kafka nodes with the same client, librdkafka.

    python -m bench.kafka.replication --kafka-libs DIR

The topic has one partition, three replicas and `min.insync.replicas=2`; the client uses acks=all.
After each run, a consumer reads the topic, and counts its records and bytes.

- Records of 100 bytes and of 1 KB: produce ≥ 1.1 × of Apache Kafka's rate. One record at a time, on
  all cores: ≥ 1.3 ×.
- `duolog up --zk 3 --brokers 3` with an empty directory acknowledges the first record of such a
  topic in ≤ 1/4 of the time.

Apache Kafka acknowledges records before their fsync, so the claims refer to
`durability=replicated`; results for `fsync` are also in the table.
"""

import argparse
import json
import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from tests.harness.clusters import MIN_ISR, SIZE, BrokerCluster
from tests.harness.originals import ApacheKafka, kafka_nodes
from tests.harness.processes import Process
from tests.harness.servers import ServerGroup, Settings

from ..common.session import Figures, Measure, Session, Wanted, claim, parser
from . import rdkafka
from .kafka_clients import NAMES, SIZES

REPLICATED: Final = MIN_ISR | {"durability": "replicated"}
FSYNC: Final = MIN_ISR | {"durability": "fsync"}


@contextmanager
def apache_cluster(
    arguments: argparse.Namespace,
    directory: Path,
    count: int = SIZE,
    settings: Settings | None = None,
) -> Iterator[list[ApacheKafka]]:
    """Start the nodes; kill them and delete their data at the end."""
    nodes = kafka_nodes(arguments.java, arguments.kafka_libs, directory, count, settings)
    cluster = ServerGroup(nodes)
    try:
        cluster.launch()
        yield nodes
    finally:
        cluster.kill()  # a controlled shutdown of the last node would wait for a quorum
    shutil.rmtree(directory)


def first_record(process: Process, port: int, configs: dict[str, str]) -> Figures:
    """Measure from the start of a process to the first record with three replicas."""
    rdkafka.wait_for_brokers(port, SIZE)
    topic = rdkafka.create_topic(port, configs, SIZE)
    return {"first_record_s": rdkafka.first_record_at(port, topic) - process.started_at}


def start_ours(directory: Path) -> Figures:
    """Measure the start of `duolog up`."""
    command = [sys.executable, "-m", "duolog_cluster", "up", "--json", "--port", "0"]
    command += ["--zk", str(SIZE), "--brokers", str(SIZE), "--data", str(directory)]
    with Process(command, directory.with_suffix(".log"), speaks=True) as up:
        port = int(json.loads(up.first_line())["bootstrap_servers"].rpartition(":")[2])
        found = first_record(up, port, REPLICATED)
    shutil.rmtree(directory)
    return found


def start_theirs(arguments: argparse.Namespace, directory: Path) -> Figures:
    """Measure the start of Apache Kafka."""
    with apache_cluster(arguments, directory) as nodes:
        return first_record(nodes[0], nodes[0].port, MIN_ISR)


def rates(
    arguments: argparse.Namespace, brokers: Sequence[Process], port: int, configs: dict[str, str]
) -> Figures:
    """Measure all rates, and the CPU time of all brokers per record, with a new topic."""
    found = Figures()

    def cpu_us() -> float:
        return sum(each.cpu_s() for each in brokers) * 1e6

    topic = rdkafka.create_topic(port, configs, SIZE)
    before_us, single_count = cpu_us(), arguments.singles + rdkafka.WARMUP_COUNT
    found |= rdkafka.one_at_a_time(port, topic, arguments.singles, one_core=False)
    found["single_cpu_us"] = (cpu_us() - before_us) / single_count

    sent: dict[int, int] = {}
    for size, factor in SIZES.items():
        name, before_us, count = f"produce_{size}", cpu_us(), arguments.count * factor
        load = partial(rdkafka.produced_per_s, port, topic, size, count)
        found[name], sent[size] = rdkafka.repeated(load, count, arguments.seconds)
        found[f"{name}_cpu_us"] = (cpu_us() - before_us) / sent[size]
    sent[100] += single_count
    total = sum(sent.values())
    mean_size = sum(size * count for size, count in sent.items()) // total
    rdkafka.consumed_per_s(port, topic, mean_size, total)
    rdkafka.delete_topic(port, topic)
    return found


def compare_starts(session: Session, arguments: argparse.Namespace) -> None:
    """Add the row of the start."""
    starts = session.alternate(
        "start",
        partial(start_ours, session.directory / "up"),
        None if session.missing else partial(start_theirs, arguments, session.directory / "kafka"),
    )
    fourth = Wanted(1 / 4, at_most=True)
    session.add(starts.row("start to the first acknowledged record", "s", "first_record_s", fourth))


def warm(session: Session, port: int, all_loads: Measure) -> None:
    """Warm up Apache Kafka. Bulk loads have too few requests to start the JVM's compiler soon."""
    topic = rdkafka.create_topic(port, MIN_ISR, SIZE)
    singles = partial(rdkafka.one_at_a_time, port, topic, session.arguments.singles, one_core=False)
    loaded_s = session.warm("Apache Kafka (single records)", singles, ["single"], SIZE)
    rdkafka.delete_topic(port, topic)
    names = ["single", "produce_100", "produce_1000"]
    session.warm("Apache Kafka (bulk)", all_loads, names, SIZE, loaded_s)


def compare_rates(session: Session, arguments: argparse.Namespace) -> None:
    """Add the rows of the rates."""
    with ExitStack() as stack:
        theirs: Measure | None = None
        if not session.missing:
            nodes = stack.enter_context(apache_cluster(arguments, session.directory / "kafka"))
            rdkafka.wait_for_brokers(nodes[0].port, SIZE)
            theirs = partial(rates, arguments, nodes, nodes[0].port, MIN_ISR)
            for _ in range(arguments.warmups):
                theirs()
            warm(session, nodes[0].port, theirs)
        cluster = stack.enter_context(BrokerCluster(session.directory / "duolog"))
        brokers = cluster.brokers

        def ours() -> Figures:
            found = rates(arguments, brokers, cluster.brokers[0].port, REPLICATED)
            synced = rates(arguments, brokers, cluster.brokers[0].port, FSYNC)
            return found | {f"fsync_{name}": value for name, value in synced.items()}

        pairs = session.alternate("rates", ours, theirs)
    loads = [(f"produce {size} B", f"produce_{size}", 1.1) for size in SIZES]
    for what, name, bound in [*loads, ("one at a time", "single", 1.3)]:
        session.add(
            pairs.row(f"{what}, replicated", "/s", name, Wanted(bound)),
            pairs.row(f"{what}, replicated: CPU of the brokers", "µs/record", f"{name}_cpu_us"),
            pairs.row(f"{what}, fsync", "/s", f"fsync_{name}", theirs_name=name),
        )
    session.add(pairs.row("one at a time p99, replicated", "ms", "single_p99_ms"))
    session.notes.append(
        f"{arguments.count:,} records of 1 KB and three times as many of 100 bytes, repeated for "
        f"{arguments.seconds:g} s in each run"
    )


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    if arguments.only != "rates":
        compare_starts(session, arguments)
    if arguments.only != "start":
        compare_rates(session, arguments)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.set_defaults(pairs=5)
    options.add_argument("--only", choices=["start", "rates"], help="measure only this part")
    for name, default, what in (
        ("--count", 300_000, "records of 1 KB"),
        ("--singles", 2000, "number of records sent one at a time"),
        ("--warmups", 0, "additional warm-up runs of Apache Kafka"),
    ):
        options.add_argument(name, type=int, default=default, help=f"{what} (default {default})")
    options.add_argument("--seconds", type=float, default=2, help="minimum time of a bulk load")
    arguments = options.parse_args(arguments_given)
    return claim("Three replicas: kbroker and Apache Kafka", arguments, NAMES, run)


if __name__ == "__main__":
    sys.exit(main())
