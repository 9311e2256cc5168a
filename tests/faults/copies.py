"""Kill `duolog topic copy` again and again, while each cluster loses a broker.

    python -m tests.faults.copies [--source kafka] [--target kafka] [--acls]

Each cluster has three brokers. The run fails unless a consumer of confluent-kafka with
`read_committed` finds each record once and in order. With --acls, the copy has only the permissions
for its records, and those that its own refusal names.
"""

import argparse
import os
import random
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import confluent_kafka

from duolog import BlockingAdmin, Error, NewTopic, TopicPartition
from duolog.values import OffsetSpec
from duolog_cluster.testing import BlockingCluster
from tests.harness.apache_clusters import kafka_cluster
from tests.harness.waits import poll

KAFKA, TOPIC, PARTITIONS = "4.4.0", "orders", 6
STEP_S = 300
COMMAND = (sys.executable, "-m", "duolog_cluster")
ACLS = [
    *[("copier", x, "TOPIC", TOPIC) for x in ("CREATE", "READ", "WRITE", "DESCRIBE_CONFIGS")],
    *[("copier", x, "TOPIC", "_duolog_copies") for x in ("CREATE", "READ", "WRITE")],
    ("copier", "WRITE", "TRANSACTIONAL_ID", "duolog-copy-", "PREFIXED"),
]


class Side(NamedTuple):
    """One cluster. `kill` and `restart` take the place of a broker."""

    admin: BlockingAdmin
    confluent: dict
    copier_settings: dict
    kill: Callable[[int], None]
    restart: Callable[[int], None]


def start(stack: ExitStack, kind: str, directory: Path, *, has_acls: bool) -> Side:
    if kind == "kafka":
        kafka = stack.enter_context(kafka_cluster(directory, KAFKA))
        admin = stack.enter_context(BlockingAdmin(bootstrap_servers=kafka.address))
        settings, brokers = {"bootstrap.servers": kafka.address}, kafka.servers
        return Side(
            admin, settings, settings, lambda n: brokers[n].kill(), lambda n: brokers[n].run()
        )

    secured = {"security": "SASL_PLAINTEXT", "users": ["copier"], "acls": ACLS} if has_acls else {}
    cluster = stack.enter_context(BlockingCluster(brokers=3, isolated=True, **secured))
    return Side(
        stack.enter_context(BlockingAdmin(**cluster.client_settings())),
        cluster.confluent_settings(),
        cluster.confluent_settings("copier" if has_acls else "admin"),
        lambda n: cluster.kill(cluster.brokers[n]),
        lambda n: cluster.restart(cluster.brokers[n]),
    )


def fill(source: Side, count: int) -> None:
    source.admin.create_topics(NewTopic(TOPIC, PARTITIONS, 3))
    settings = {"enable.idempotence": True, "queue.buffering.max.messages": count}
    producer = confluent_kafka.Producer(source.confluent | settings)
    for number in range(count):
        producer.produce(TOPIC, b"%0400d" % number, partition=number % PARTITIONS)
    assert producer.flush(STEP_S) == 0


def offsets_count(target: Side) -> int:
    with suppress(Error):
        ends = {TopicPartition(TOPIC, n): OffsetSpec.LATEST for n in range(PARTITIONS)}
        return sum(end.offset for end in target.admin.list_offsets(ends, timeout=2).values())
    return 0


def committed_numbers(target: Side) -> list[list[int]]:
    settings = {"group.id": "check", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = confluent_kafka.Consumer(target.confluent | settings)
    consumer.assign([confluent_kafka.TopicPartition(TOPIC, n, 0) for n in range(PARTITIONS)])
    numbers, ended = [[] for _ in range(PARTITIONS)], set()
    while len(ended) < PARTITIONS:
        message = consumer.poll(STEP_S)
        if message.error() is None:
            numbers[message.partition()].append(int(message.value()))
        elif message.error().name() == "_PARTITION_EOF":
            ended.add(message.partition())
    consumer.close()
    return numbers


def copy_with_kills(source: Side, target: Side, directory: Path, options) -> int:
    """Return the number of runs that were killed after they had written."""
    environment = os.environ | {"XDG_CONFIG_HOME": str(directory)}
    for name, side in ("source", source), ("target", target):
        file = directory / f"{name}.properties"
        file.write_text("".join(f"{k}={v}\n" for k, v in side.copier_settings.items()))
        words = "profile", "set", name, "--command-config", file
        subprocess.run([*COMMAND, *words], env=environment, check=True)

    copy = [*COMMAND, "topic", "copy", TOPIC, "--profile", "source", "--to", "target"]
    failovers = {options.kills // 3: source, 2 * options.kills // 3: target}
    rng, kills_count = random.Random(options.seed), 0
    for number in range(options.kills):
        goal = offsets_count(target) + rng.randint(1, options.records // options.kills // 2)
        with subprocess.Popen(copy, env=environment) as run:

            def wait_for(count, run=run):
                poll(
                    lambda: run.poll() is not None or offsets_count(target) >= count,
                    STEP_S,
                    pause_s=0.03,
                )

            wait_for(goal)
            if side := failovers.get(number):
                side.kill(0)
                wait_for(goal + options.records // 10)
            kills_count += run.poll() is None
            run.kill()
        if side:
            side.restart(0)
    subprocess.run(copy, env=environment, check=True)
    return kills_count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "--source", "--target":
        parser.add_argument(name, choices=["duolog", "kafka"], default="duolog")
    parser.add_argument("--acls", action="store_true", help="for the clusters of duolog")
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--kills", type=int, default=20)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="copies-")))
        source = start(stack, options.source, directory / "source", has_acls=options.acls)
        target = start(stack, options.target, directory / "target", has_acls=options.acls)
        fill(source, options.records)
        kills_count = copy_with_kills(source, target, directory, options)
        expected = [list(range(n, options.records, PARTITIONS)) for n in range(PARTITIONS)]
        assert committed_numbers(target) == expected, "records are lost, repeated or out of order"
        aborted_count = offsets_count(target) - options.records
    print(
        f"{options.records} records once and in order after {kills_count} kills; "
        f"{aborted_count} offsets are markers or aborted"
    )


if __name__ == "__main__":
    main()
