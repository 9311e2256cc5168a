"""Claim: the native protocol is ≥ 1 × Kafka's, and reaches the ratios of `JOBS` to confluent-kafka.

    python -m bench.kafka.python_clients [--kafka-libs DIR]

The jobs are those of `python_jobs`, on uvloop, with `durability=replicated`. On Apache Kafka, keyed
records and iteration must reach three times the rates of aiokafka.
"""

import argparse
import sys
from functools import partial
from typing import Final

import uvloop
from tests.harness.originals import measured_kafka
from tests.harness.processes import kbroker, zkserver

from ..common.session import Figures, Session, Wanted, claim, parser
from .python_jobs import measure

JOBS: Final = {
    "keyed": ("keyed records", 0.7),
    "iterate": ("async for", 1.3),
    "single": ("one record at a time", 0.7),
    "round_trip": ("send and receive", 0.9),
    "wide_round_trip": ("send and receive, 1,000 partitions", 0.9),
    "commit": ("commit of 12 offsets", 0.95),
}
"""The title of each job, and its wanted ratio to confluent-kafka."""
PER_RECORD: Final = ("keyed", "iterate")
PEERS: Final = {
    "kafka": "Kafka's protocol",
    "confluent-kafka": "confluent-kafka",
    "aiokafka": "aiokafka",
}
"""The title of each client that the native protocol can be compared with on kbroker."""


def _measure(client: str, port: int) -> Figures:
    found: Figures = uvloop.run(measure(client, f"127.0.0.1:{port}"))
    return found


def _on_kbroker(session: Session) -> None:
    directory = session.directory
    with (
        zkserver(directory / "zkserver") as coordinator,
        kbroker(
            session.directory / "kbroker", coordinator.port, "--durability=replicated"
        ) as broker,
    ):
        rates = partial(_measure, port=broker.port)
        rates("native")  # the broker loads its coordinators
        for other in session.arguments.peers or ("kafka", "confluent-kafka"):
            title = PEERS[other]
            pairs = session.alternate(title, partial(rates, "native"), partial(rates, other))
            for name, (job, ratio) in JOBS.items():
                wanted = {"kafka": Wanted(1), "confluent-kafka": Wanted(ratio)}.get(other)
                session.add(pairs.row(f"{job}, to {title}", "/s", name, wanted))


def _on_apache(session: Session, arguments: argparse.Namespace) -> None:
    with measured_kafka(arguments, session.directory / "kafka").run() as kafka:
        ours, theirs = (partial(_measure, each, kafka.port) for each in ("kafka", "aiokafka"))
        session.warm("Apache Kafka", ours, PER_RECORD)
        pairs = session.alternate("aiokafka", ours, theirs)
    for name, (job, _) in JOBS.items():
        wanted = Wanted(3) if name in PER_RECORD else None
        session.add(pairs.row(f"{job}, to aiokafka on Apache Kafka", "/s", name, wanted))


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    _on_kbroker(session)
    if not (session.missing or arguments.peers):
        _on_apache(session, arguments)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.set_defaults(pairs=5)
    options.add_argument(
        "--peers", nargs="+", choices=PEERS, help="compare only with these clients, on kbroker"
    )
    arguments = options.parse_args(arguments_given)
    return claim("Python clients", arguments, [] if arguments.peers else ["kafka_libs"], run)


if __name__ == "__main__":
    sys.exit(main())
