"""Claims about kbroker and Apache Kafka under loads with many partitions and many clients.

    python -m bench.kafka.shapes --kafka-libs DIR [SHAPE ...]
    python -m bench.kafka.shapes --alone --pairs 1 wide  only kbroker: rate and CPU per operation
    python -m bench.kafka.shapes --checkout DIR wide    compare with another checkout of duolog

The clients share the cores with the brokers. If they use more CPU time than kbroker, they limit the
rate, and the claim refers to the operations per CPU second of the brokers. The table has both.

Apache Kafka acknowledges records before their fsync, so rows without "fsync" refer to
`durability=replicated`. It gets each load until its figures are steady. `--limit` compares
kbroker with `limit`, a broker that only answers. With `--equal-durability`, both brokers sync each
write before their response; the shapes `*_synced*` do so without that option.
"""

import argparse
import os
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from confluent_kafka import KafkaException
from tests.harness.ports import free_ports
from tests.harness.processes import Daemon, NoFigureError, Process

from duolog_cluster.security.files import SecurityFiles
from duolog_protocol.batches.compression import Codec

from ..common.session import HERE, Figures, Pairs, Row, Session, Wanted, claim, parser
from . import loads, rdkafka, security
from .loads import Run, Target
from .replication import apache_cluster

MAX_MB: Final = 150


class Shape(NamedTuple):
    """A load, and the claimed ratio to Apache Kafka for each `durability` that is measured."""

    what: str
    load: Callable[[Target], AbstractContextManager[Run]]
    wanted: dict[str, float | None]
    brokers: int = 1
    has_limit: bool = False
    """Whether `limit` can serve the load."""
    kafka_syncs: bool = False
    """Whether Apache Kafka syncs each write. Such shapes run last, on the same warm nodes."""


SHAPES: Final = {
    "producers": Shape(
        "50 producers, one record a request",
        loads.producers,
        {"replicated": 1.4, "fsync": 1},
        has_limit=True,
    ),
    "keyed": Shape(
        "keyed, 100 partitions", loads.keyed, {"replicated": 2, "fsync": 0.8}, has_limit=True
    ),
    "single": Shape(
        "one record at a time", loads.single, {"replicated": 1.2, "fsync": None}, has_limit=True
    ),
    "compacted": Shape("compacted topic", loads.compacted, {"replicated": 1.15}),
    "fanout": Shape(
        "20 consumers", partial(loads.round_trips, partitions=12, consumers=20), {"replicated": 2}
    ),
    "commits": Shape(
        "offset commits", loads.commits, {"replicated": 1.6, "fsync": 0.6}, has_limit=True
    ),
    "wide": Shape(
        "consumer of 500 partitions",
        partial(loads.round_trips, partitions=500, consumers=1),
        {"replicated": 1.5},
    ),
    "java": Shape(
        "Java consumer of 500 partitions",
        partial(loads.in_java, load="round_trips", partitions=500),
        {"replicated": 1.5},
    ),
    "latency": Shape(
        "5,000 records/s, 100 partitions", loads.paced, {"replicated": 1, "fsync": None}
    ),
    "replicas": Shape("keyed, 3 replicas", loads.keyed, {"replicated": 1.2, "fsync": 0.8}, 3),
}
for _codec in ("lz4", "zstd"):
    SHAPES[_codec] = Shape(
        f"topic with {_codec}", partial(loads.recompressed, codec=_codec), {"replicated": 0.5}
    )
for _each in Codec:
    SHAPES[f"lockstep_{_each.name.lower()}"] = Shape(
        f"50 raw producers, one record a request, codec {_each.name.lower()}",
        partial(loads.lockstep, codec=_each),
        {"replicated": 1.5},
    )
for _name in ("keyed", "single"):
    SHAPES[f"{_name}_synced"] = Shape(
        f"{SHAPES[_name].what}, both", SHAPES[_name].load, {"fsync": 1}, kafka_syncs=True
    )
_SMALL: Final = {
    "single": (SHAPES["single"].what, loads.single),
    "producers": ("50 producers", loads.producers),
    "commits": (SHAPES["commits"].what, loads.commits),
    "transactions": ("transactions of 10 records", loads.transactions),
}
for _name, (_what, _load) in _SMALL.items():
    SHAPES[f"{_name}_replicas"] = Shape(
        f"{_what}, 3 replicas", _load, {"replicated": 1.3, "fsync": None}, 3
    )
    SHAPES[f"{_name}_synced_replicas"] = Shape(
        f"{_what}, 3 replicas, both", _load, {"fsync": 2}, 3, kafka_syncs=True
    )
IN_JAVA: Final = {
    "producers": partial(loads.in_java, load="producers", partitions=12, clients=50),
    "keyed": partial(loads.in_java, load="keyed", partitions=100),
    "commits": partial(loads.in_java, load="commits", partitions=12),
    "fanout": partial(loads.in_java, load="round_trips", partitions=12, clients=20),
}
"""The shapes of `--java-clients` and `--secured`, with their loads in Java."""


def _names(arguments: argparse.Namespace) -> list[str]:
    """Return the shapes that can be measured with the options."""
    if arguments.equal_durability:
        return ["producers", "keyed", "single", "commits"]
    return list(IN_JAVA if arguments.secured or arguments.java_clients else SHAPES)


def shape_of(name: str, arguments: argparse.Namespace) -> Shape:
    """Return a shape as the options change it."""
    shape = SHAPES[name]
    if arguments.java_clients:
        return Shape(f"{shape.what}, Java", IN_JAVA[name], {"replicated": 1})
    if arguments.equal_durability:
        return Shape(f"{shape.what}, both", shape.load, {"fsync": 1})
    if arguments.secured:
        return Shape(f"{shape.what}, SASL_SSL", shape.load, {"replicated": 1})
    return shape


def secured(session: Session, port: int, broker: Process, secured_port: int) -> Target:
    """Return a target whose clients log in with SASL_SSL, and need ACLs."""
    login = SecurityFiles(session.directory / "security").admin_settings()
    login |= {"sasl.mechanism": "PLAIN", "bootstrap.servers": f"127.0.0.1:{secured_port}"}
    return Target(port, [broker], session.arguments, login)


@contextmanager
def apache(session: Session, count: int) -> Iterator[Target]:
    """Start Apache Kafka."""
    if session.arguments.secured:
        files, (port,) = SecurityFiles(session.directory / "security"), free_ports(1)
        with security.secured_kafka(session, files, port) as node:
            security.create_acls(node.port)
            yield secured(session, node.port, node, port)
        return
    settings = {"log.flush.interval.messages": 1} if session.arguments.equal_durability else {}
    with apache_cluster(session.arguments, session.directory / "kafka", count, settings) as nodes:
        rdkafka.wait_for_brokers(nodes[0].port, count)
        yield Target(nodes[0].port, nodes, session.arguments)


@contextmanager
def kbrokers(
    session: Session,
    count: int,
    durability: str,
    python: str = sys.executable,
    module: str = "kbroker",
) -> Iterator[Target]:
    """Start a zkserver and brokers."""
    home = Path(tempfile.mkdtemp(prefix=durability, dir=session.directory))
    with ExitStack() as stack:
        if session.arguments.secured:
            files, (port,) = SecurityFiles(session.directory / "security"), free_ports(1)
            broker = security.secured_kbroker(stack, home, files, port, "--durability", durability)
            yield secured(session, broker.port, broker, port)
            return
        zk = stack.enter_context(Daemon("zkserver", home / "zkserver", python=python))
        flags = ["--zookeeper", f"127.0.0.1:{zk.port}", "--durability", durability, "--broker-id"]
        brokers = [
            stack.enter_context(
                Daemon(module, home / f"kbroker-{at}", *flags, str(at), python=python)
            )
            for at in range(1, count + 1)
        ]
        rdkafka.wait_for_brokers(brokers[0].port, count)
        yield Target(brokers[0].port, brokers, session.arguments)


def compare(
    session: Session, name: str, kafka: Target | None, warmed_s: dict[object, float]
) -> float:
    """Add the rows of one shape. Returns the peak memory of a kbroker in MB.

    `warmed_s` has the duration of the earlier warm-up of this Apache Kafka for each load.
    """
    shape, arguments = shape_of(name, session.arguments), session.arguments
    durabilities = [arguments.durability] if arguments.durability else list(shape.wanted)

    def measure(runs: dict[str, Run]) -> Figures:
        found = {run: run(arguments.seconds) for run in dict.fromkeys(runs.values())}
        return {
            f"{each}_{key}": value
            for each, run in runs.items()
            for key, value in found[run].items()
        }

    with ExitStack() as stack:
        enter = stack.enter_context
        targets = {each: enter(kbrokers(session, shape.brokers, each)) for each in durabilities}
        ours = {each: enter(shape.load(target)) for each, target in targets.items()}
        if shape.has_limit and arguments.limit:
            answering = kbrokers(session, 1, "replicated", module="bench.kafka.limit")
            ours["limit"] = enter(shape.load(enter(answering)))
        theirs: dict[str, Run] = {}
        if kafka is not None:
            if shape.kafka_syncs:
                rdkafka.sync_each_write(kafka.port)
            run = enter(shape.load(kafka))
            theirs = dict.fromkeys(durabilities, run)
            warmed_s[shape.load] = session.warm(
                f"Apache Kafka ({name})",
                partial(run, 2),
                ["rate", "per_cpu_s"],
                shape.brokers,
                warmed_s.get(shape.load, 0),
            )
        elif arguments.checkout:
            python = f"{arguments.checkout}/.venv/bin/python"
            for each in durabilities:
                theirs[each] = enter(
                    shape.load(enter(kbrokers(session, shape.brokers, each, python)))
                )
        if name == "java" or arguments.java_clients:
            for run in [*ours.values(), *(() if kafka else theirs.values())]:
                session.warm("the Java client", partial(run, 2), ["rate"])
        pairs = session.alternate(
            name, partial(measure, ours), partial(measure, theirs) if theirs else None
        )
        for each in durabilities:
            add_rows(session, name, each, pairs, shape.wanted.get(each) if kafka else None)
        if "limit" in ours and "replicated" in ours:
            limited = pairs._replace(theirs=pairs.ours)
            what = f"{shape.what}: share of the limit"
            session.add(limited.row(what, "/s", "replicated_rate", theirs_name="limit_rate"))
        return max(each.rss_mb("VmHWM") for target in targets.values() for each in target.brokers)


def add_rows(
    session: Session, name: str, durability: str, pairs: Pairs, bound: float | None
) -> None:
    """Add the figures of one shape and durability, with the claim in the row that counts."""
    what = shape_of(name, session.arguments).what + (", fsync" if durability == "fsync" else "")
    wanted = None if bound is None else Wanted(bound, at_most=name == "latency")
    cpu_us, client_us = (
        statistics.median(each[f"{durability}_{key}"] for each in pairs.ours)
        for key in ("cpu_us", "client_us")
    )
    first = pairs.row(what, "/s", f"{durability}_rate", wanted)
    cpu = pairs.row(f"{what}: brokers' CPU", "/CPU s", f"{durability}_per_cpu_s")
    if name == "latency":
        first = pairs.row(f"{what}: p99", "ms", f"{durability}_p99_ms", wanted)
    elif name == "compacted":
        cpu = cpu._replace(wanted=wanted)
    elif client_us > cpu_us:
        first, cpu = first._replace(wanted=None), cpu._replace(wanted=wanted)
    session.add(first, cpu)
    print(
        f"{what}: CPU per operation: kbroker {cpu_us:,.2f} µs, clients {client_us:,.2f} µs",
        flush=True,
    )


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    os.environ["PYTHONPATH"] = str(HERE.parent)  # for the module `limit`
    names, peak_mb = arguments.shapes or _names(arguments), 0.0
    if arguments.secured:
        SecurityFiles(session.directory / "security").create()
    if session.missing and "java" in names:
        names.remove("java")
    names.sort(key=lambda name: SHAPES[name].kafka_syncs)
    for count in sorted({SHAPES[name].brokers for name in names}):
        with ExitStack() as stack:
            kafka = None
            if not (session.missing or arguments.alone or arguments.checkout):
                kafka = stack.enter_context(apache(session, count))
            warmed_s: dict[object, float] = {}
            for name in [each for each in names if SHAPES[each].brokers == count]:
                try:
                    peak_mb = max(peak_mb, compare(session, name, kafka, warmed_s))
                except KafkaException as error:
                    raise NoFigureError(f"a client of {name} failed: {error}") from error
    wanted = Wanted(MAX_MB, at_most=True, absolute=True)
    session.add(Row("kbroker resident, peak", "MB", [peak_mb], [], wanted))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.set_defaults(pairs=5)
    options.add_argument("shapes", nargs="*", metavar="SHAPE", help=", ".join(SHAPES))
    options.add_argument(
        "--seconds", type=float, default=1, help="duration of each run (default %(default)s)"
    )
    options.add_argument("--durability", choices=["replicated", "fsync"], help="measure only this")
    variant = options.add_mutually_exclusive_group()
    variant.add_argument("--secured", action="store_true", help="use SASL_SSL and 1,000 ACLs")
    variant.add_argument("--java-clients", action="store_true", help="use Kafka's Java clients")
    variant.add_argument(
        "--equal-durability", action="store_true", help="let Kafka sync each write"
    )
    variant.add_argument("--limit", action="store_true", help="add the share of the limit")
    other = options.add_mutually_exclusive_group()
    other.add_argument("--alone", action="store_true", help="measure only kbroker")
    other.add_argument("--checkout", metavar="DIR", help="compare with the kbroker in DIR/.venv")
    arguments = options.parse_args(arguments_given)
    known = _names(arguments)
    if unknown := set(arguments.shapes) - set(known):
        options.error(f"unknown shape {min(unknown)!r}; choose from {', '.join(known)}")
    return claim("Many partitions and many clients", arguments, ["kafka_libs"], run)


if __name__ == "__main__":
    sys.exit(main())
