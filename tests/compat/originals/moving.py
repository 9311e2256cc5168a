"""Move the example of event sourcing and its schemas to Apache Kafka, as `mirroring.md` says."""

import os
import subprocess
import sys
from pathlib import Path

from duolog_cluster.testing.blocking import BlockingCluster
from tests.harness import ROOT
from tests.harness.apache_clusters import kafka_cluster
from tests.harness.web_client import record

from ..connect.mirroring import FILES, is_caught_up
from ..connect.programs import WAIT_SECONDS, require, start
from .failures import Registry


def example(address: str, *words: str) -> str:
    """Run the example, whose only setting is the address."""
    command = [sys.executable, ROOT / "examples/event_sourcing.py", *words]
    environment = os.environ | {"DUOLOG_BOOTSTRAP_SERVERS": address}
    return subprocess.check_output(command, env=environment, text=True, timeout=WAIT_SECONDS)


def move_the_example(directory: Path, version: str) -> None:
    log, file = directory / "registry.txt", directory / "to-kafka.properties"
    with BlockingCluster() as source, kafka_cluster(directory / "kafka", version, 1) as target:
        old, new = source.bootstrap_servers, target.address
        for account, amount in (("anna", "100"), ("ben", "20"), ("anna", "-30")):
            example(old, "book", account, amount)
        example(old, "balances")
        example(old, "book", "ben", "5")
        with Registry(old, log) as registry:
            registry.http.register("account-events-value", '"long"')
            registry.http.register("account-snapshots-value", record(balance="long"))
            newer = record(balance="long", position=("long", 0))
            registry.http.register("account-snapshots-value", newer)
            schemas = registry.http.get("/schemas")
        addresses = {"duolog.bootstrap.servers": old, "kafka.bootstrap.servers": new}
        with start("mirror.MirrorMaker", FILES / file.name, file, addresses):
            require(is_caught_up(file, WAIT_SECONDS), "the mirror has not caught up")
        example(new, "book", "anna", "1")
        balances = example(new, "balances")
        require(balances == "events after the snapshots: 2\nanna 71\nben 25\n", balances)
        with Registry(new, log) as registry:
            require(len(schemas) == 3 and registry.http.get("/schemas") == schemas, "other schemas")
            found = registry.http.register("account-events-key", '"string"')
            require(found.get("id") == 4, f"a new schema has got {found}")
    print("the example has its balances on Apache Kafka, and 3 schemas their ids", flush=True)
