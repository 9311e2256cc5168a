"""Compare a pinned kbroker with the same release of Apache Kafka, and run clients on it.

    python -m tests.oracle.releases           # 2.8, 3.6 and 4.0
    python -m tests.oracle.releases 3.9 4.1   # other releases
    python -m tests.oracle.releases --record  # ask every release, and write kbroker's table

To add a release, put it into `apache.py` and record again.
"""

import argparse
import asyncio
import sys
import tempfile
from pathlib import Path
from typing import Any

from duolog_cluster.launch.processes import ProcessCluster
from duolog_protocol.kafka.layouts import KAFKA_APIS
from duolog_protocol.kafka.switched_off import SWITCHED_OFF
from kbroker.metadata.features import LACKING
from kbroker.metadata.group_config import SETTINGS
from kbroker.metadata.topic_rules.topic_config import RULES
from tests.compat.kafka.clients import CLIENTS
from tests.compat.kafka.runs import run_client

from .apache import VERSIONS, apache_kafka
from .offers import offers_of, refused_produce_versions
from .operations import verdicts_of
from .table import write_table

CLIENT_NAMES = ("java-4", "confluent-kafka", "aiokafka")
SCENARIOS = ("group-rebalance", "transaction-abort", "transaction-offsets")


async def answers_of(port: int) -> dict[str, Any]:
    """Return a broker's answers, without the APIs, features and settings that kbroker never has."""
    offers = await offers_of(port)
    found = {f"API {key}": offers["apis"].get(str(key)) for key in (*KAFKA_APIS, *SWITCHED_OFF)}
    found |= {f"topic {name}": name in offers["topic_settings"] for name in RULES}
    found |= {f"group {name}": name in offers["group_settings"] for name in SETTINGS}
    found |= {name: code for name, (code, _) in offers["errors"].items()}
    found["features"] = {k: level for k, level in offers["finalized"].items() if k not in LACKING}
    verdicts = await asyncio.to_thread(verdicts_of, port)
    verdicts["refused versions of Produce"] = str(await refused_produce_versions(port))
    print("  ", *verdicts.values(), flush=True)
    return found | verdicts


async def compare(release: str, directory: Path) -> list[str]:
    """Return the differences, and the scenarios that fail on kbroker."""
    with apache_kafka(release, directory / "kafka") as port:
        expected = await answers_of(port)
    flags = ("--log-level=error", f"--pinned-kafka-version={release}")
    async with ProcessCluster(str(directory), kbroker_arguments=flags) as cluster:
        found = await answers_of(int(cluster.bootstrap_servers.rpartition(":")[2]))
        different = [name for name in expected if found[name] != expected[name]]
        problems = [f"{name}: Kafka {expected[name]}, kbroker {found[name]}" for name in different]
        for client in (each for each in CLIENTS if each.name in CLIENT_NAMES):
            run = await run_client(cluster, client.prepare(), SCENARIOS)
            failed = {name: x.reason for name, x in run.outcomes.items() if x.status != "ok"}
            problems += [f"{client.name} {name}: {reason}" for name, reason in failed.items()]
    print(f"{release}: {len(expected)} answers, {len(problems)} problems", *problems, sep="\n  ")
    return problems


def record(directory: Path) -> None:
    answers = {}
    for release in VERSIONS:
        with apache_kafka(release, directory / release) as port:
            answers[release] = asyncio.run(offers_of(port))
    write_table(answers)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.oracle.releases")
    parser.add_argument("releases", nargs="*", default=["2.8", "3.6", "4.0"])
    parser.add_argument("--record", action="store_true", help="write the table of all releases")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="kafka-releases-") as directory:
        if options.record:
            record(Path(directory))
            return 0
        problems = [asyncio.run(compare(x, Path(directory, x))) for x in options.releases]
    return int(any(problems))


if __name__ == "__main__":
    sys.exit(main())
