"""Three brokers of duolog or Apache Kafka behind one interface, and a group that watches them."""

import argparse
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import confluent_kafka
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from tests.harness.clusters import MIN_ISR, SIZE, BrokerCluster
from tests.harness.originals import key_store
from tests.harness.processes import NoFigureError
from tests.harness.servers import Server, Settings
from tests.harness.tls_files import DATA
from tests.harness.waits import poll

from . import rdkafka
from .replication import apache_cluster

TIMEOUT_S: Final = 180
AUTHORITY: Final = str(DATA / "ca.pem")


class Brokers:
    """A running cluster. `servers` is the address for the measured clients."""

    def __init__(self, processes: Sequence[Server], *, has_tls: bool = False) -> None:
        self.processes = processes
        self.has_tls = has_tls
        self.plain_servers = ",".join(broker.address for broker in processes)
        self.servers = self.plain_servers
        if has_tls:
            self.servers = ",".join(broker.secure_address for broker in processes)

    @property
    def rdkafka_settings(self) -> dict[str, Any]:
        """What librdkafka needs in order to connect."""
        settings = {"bootstrap.servers": self.servers, "log_level": 0}
        if self.has_tls:
            settings |= {"security.protocol": "SSL", "ssl.ca.location": AUTHORITY}
        return settings

    def admin(self) -> AdminClient:
        """Return a new client, which does not wait for a broker that has stopped."""
        return AdminClient({"bootstrap.servers": self.plain_servers, "log_level": 0})

    def create_topic(self, name: str, partitions_count: int) -> None:
        """Create a topic with three replicas, and wait until they are in sync."""
        admin = self.admin()
        topic = NewTopic(name, partitions_count, SIZE, config=MIN_ISR)
        admin.create_topics([topic])[name].result()
        self.wait_until_in_sync(SIZE, name)

    def partitions(self) -> dict[tuple[str, int], Any]:
        """Return the metadata of all partitions."""
        topics = self.admin().list_topics(timeout=TIMEOUT_S).topics
        return {
            (name, number): state
            for name, topic in topics.items()
            for number, state in topic.partitions.items()
        }

    def wait_until_in_sync(self, replicas_count: int, topic: str = "") -> None:
        """Wait until every partition has this many replicas, all in sync, and `topic` exists."""

        def is_in_sync() -> bool:
            states = self.partitions()
            if topic and (topic, 0) not in states:
                return False
            return all(len(x.isrs) == len(x.replicas) == replicas_count for x in states.values())

        poll(is_in_sync, TIMEOUT_S, lambda: NoFigureError("replicas are not in sync"), pause_s=0.3)

    def stop(self, index: int) -> None:
        """Send SIGTERM to a broker, and wait for its exit."""
        self.processes[index].terminate(TIMEOUT_S)

    def start(self, index: int) -> None:
        """Start a stopped broker, and wait until it has caught up."""
        self.processes[index].start()
        self.wait_until_in_sync(SIZE)


@contextmanager
def duolog_brokers(
    directory: Path, settings: Settings | None = None, *, has_tls: bool = False
) -> Iterator[Brokers]:
    """Run three zkservers and three kbrokers. With TLS, the brokers use it among themselves too."""
    cluster = BrokerCluster(directory)
    for broker in cluster.brokers:
        broker.settings = dict(settings or {})
        if has_tls:
            broker.settings |= {
                "listeners": f"PLAINTEXT://{broker.address},SSL://{broker.secure_address}",
                "inter.broker.listener.name": "SSL",
                "ssl.keystore.location": key_store(directory, "server"),
                "ssl.truststore.location": AUTHORITY,
            }
    with cluster:
        yield Brokers(cluster.brokers, has_tls=has_tls)


@contextmanager
def apache_brokers(
    arguments: argparse.Namespace, directory: Path, settings: Settings | None = None
) -> Iterator[Brokers]:
    """Run three nodes of Apache Kafka."""
    with apache_cluster(arguments, directory, SIZE, settings) as nodes:
        rdkafka.wait_for_brokers(nodes[0].port, SIZE)
        yield Brokers(nodes)


class WatchingMember:
    """A librdkafka consumer in a group of its own, which commits after each poll."""

    def __init__(self, brokers: Brokers, topic: str, protocol: str = "classic") -> None:
        """Returns once the member has its partitions."""
        self.rebalances_count = 0
        self.errors: list[str] = []
        self._has_joined = threading.Event()
        self._is_stopping = False
        group = {"group.id": f"{topic}-{protocol}", "group.protocol": protocol}
        self._consumer = confluent_kafka.Consumer(brokers.rdkafka_settings | group)
        self._consumer.subscribe([topic], on_assign=self._on_assign, on_revoke=self._on_revoke)
        self._thread = threading.Thread(target=self._consume, daemon=True)
        self._thread.start()
        if not self._has_joined.wait(TIMEOUT_S):
            raise NoFigureError(f"the consumer of {topic} got no partitions")

    def _on_assign(self, _consumer: object, _partitions: object) -> None:
        self._has_joined.set()

    def _on_revoke(self, _consumer: object, _partitions: object) -> None:
        if not self._is_stopping:
            self.rebalances_count += 1

    def _consume(self) -> None:
        while not self._is_stopping:
            records = self._consumer.consume(10_000, 0.1)
            self.errors += [error.name() for record in records if (error := record.error())]
            try:
                if records:
                    self._consumer.commit(message=records[-1], asynchronous=False)
            except confluent_kafka.KafkaException as failure:
                self.errors.append(f"commit: {failure.args[0].name()}")

    def close(self) -> None:
        """Leave the group."""
        self._is_stopping = True
        self._thread.join()
        self._consumer.close()
