"""Apache Kafka and Apache ZooKeeper with the settings that the tests of the client need."""

from functools import partial
from pathlib import Path
from typing import Final

from duolog import make_digest_acl

from .downloads import zookeeper_jars
from .ensembles import Ensemble
from .originals import QUICK_JAVA, TLS_FILES, ApacheZooKeeper, key_store, released_kafka
from .servers import ServerGroup, free_places
from .tls_files import client_context

USER: Final = "admin"
PASSWORD: Final = "admin-secret"
SUPER: Final = "super:secret"
KAFKA_SETTINGS: Final = {
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
    "share.coordinator.state.topic.num.partitions": 3,
    "group.min.session.timeout.ms": 1000,
    "group.consumer.heartbeat.interval.ms": 500,
    "group.consumer.min.heartbeat.interval.ms": 500,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 500,
}
ZOOKEEPER_SETTINGS: Final = {
    "tickTime": 500,
    "initLimit": 40,
    "syncLimit": 20,
    "minSessionTimeout": 1000,
    "maxSessionTimeout": 60_000,
    "forceSync": "no",
    "ssl.clientAuth": "none",
}


class KafkaCluster(ServerGroup):
    """Brokers of either kind, and what a client needs in order to connect to them."""

    def __init__(self, directory: Path, brokers) -> None:
        super().__init__(brokers)
        self.directory = directory
        self.security = {}
        """The arguments that a client needs besides the address."""

    @property
    def address(self) -> str:
        if self.security:
            return ",".join(broker.secure_address for broker in self.servers)
        return super().address

    def secure(self) -> None:
        """Make Apache Kafka require SASL_SSL and ACLs, and a new login every 10 seconds."""
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        for broker in self.servers:
            broker.enable_sasl("SASL_SSL", {USER: PASSWORD}, key_store(self.directory, "server"))
            broker.settings |= {
                "connections.max.reauth.ms": 10_000,
                "super.users": f"User:ANONYMOUS;User:{USER}",
                "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
                "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": scram,
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": scram,
            }

        self.security = {
            "security_protocol": "SASL_SSL",
            "ssl_context": client_context(),
            "sasl_plain_username": USER,
            "sasl_plain_password": PASSWORD,
        }

    def client_file(self) -> Path:
        """Write the settings of a client."""
        path = self.directory / "client.properties"
        login = (
            f"security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\nsasl.username={USER}\n"
            f"sasl.password={PASSWORD}\nssl.ca.location={TLS_FILES / 'ca.pem'}\n"
        )
        path.write_text(f"bootstrap.servers={self.address}\n{login if self.security else ''}")
        return path


def kafka_cluster(directory, version, count=3, *, is_secured=False, zookeeper="") -> KafkaCluster:
    """Return Apache Kafka with KRaft, or with its metadata at the address `zookeeper`."""
    replication = {"default.replication.factor": count, "min.insync.replicas": min(count, 2)}
    brokers = released_kafka(directory, version, count, KAFKA_SETTINGS | replication, zookeeper)
    for broker in brokers:
        broker.enable_logging("warn")

    cluster = KafkaCluster(directory, brokers)
    if is_secured:
        cluster.secure()
    return cluster


def zookeeper_ensemble(directory: Path, version: str, count: int = 3) -> Ensemble:
    """Return Apache ZooKeeper with TTL nodes, TLS, and a user for SASL."""
    digest = make_digest_acl(*SUPER.split(":"), all=True)[2]
    flags = [
        *QUICK_JAVA,
        "-Dzookeeper.extendedTypesEnabled=true",
        f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest}",
        "-Dznode.container.checkIntervalMs=500",
    ]
    classpath = f"{zookeeper_jars(version)}/*"
    make = partial(ApacheZooKeeper, classpath=classpath, settings=ZOOKEEPER_SETTINGS, flags=flags)

    places = free_places(count)
    ensemble = Ensemble(make, directory, places, lambda _id: places if count > 1 else ())
    for server in ensemble.servers:
        server.enable_tls()
        server.enable_sasl({USER: PASSWORD})
    return ensemble
