"""Starts one broker of a release of Apache Kafka, with the release's default features."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.harness.downloads import kafka_jars
from tests.harness.originals import QUICK_JAVA, ApacheZooKeeper, released_kafka

WITH_ZOOKEEPER = ("2.8.2", "3.0.2", "3.1.2", "3.2.3")
"""KRaft became ready for production in 3.3 (KIP-833)."""
WITH_KRAFT = (
    "3.3.2",
    "3.4.1",
    "3.5.2",
    "3.6.2",
    "3.7.2",
    "3.8.1",
    "3.9.1",
    "4.0.0",
    "4.1.1",
    "4.2.0",
    "4.3.1",
    "4.4.0",
)
VERSIONS = {each.rpartition(".")[0]: each for each in (*WITH_ZOOKEEPER, *WITH_KRAFT)}
SMALL = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "log.cleaner.dedupe.buffer.size": 2_000_000,
}


@contextmanager
def apache_kafka(release: str, directory: Path) -> Iterator[int]:
    """Fetch and run a release such as 3.6, and yield its port."""
    version = VERSIONS[release]
    with ExitStack() as stack:
        zookeeper = ""
        if version in WITH_ZOOKEEPER:
            classpath = f"{kafka_jars(version)}/*"
            server = ApacheZooKeeper(directory / "zk", classpath=classpath, flags=QUICK_JAVA)
            zookeeper = stack.enter_context(server.run()).address

        (broker,) = released_kafka(directory, version, 1, SMALL, zookeeper)
        stack.callback(broker.kill)
        yield broker.run().port
