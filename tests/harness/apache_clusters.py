"""Clusters of Apache Kafka and ensembles of Apache ZooKeeper whose nodes a test can kill."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final, Self

from duolog import make_digest_acl

from .downloads import kafka_jars, maven, zookeeper_jars
from .originals import JAVA, QUICK_JAVA, format_kafka, zookeeper_command
from .ports import accepts, ask, free_ports
from .processes import Process
from .tls_files import DATA, client_context

USER: Final = "admin"
PASSWORD: Final = "admin-secret"
SUPER: Final = "super:secret"
START_S: Final = 240


class Nodes:
    """Processes with the ids 1 to n, all of which are killed at the end of the `with` block."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.commands: dict[int, list[str]] = {}
        self.ports: dict[int, int] = {}
        self.running: dict[int, Process] = {}
        self.security: dict[str, Any] = {}
        """The arguments that a client needs besides the address."""

    @property
    def address(self) -> str:
        return ",".join(f"127.0.0.1:{port}" for port in self.ports.values())

    def serves(self, port: int) -> bool:
        return accepts(port)

    def start(self, *ids: int) -> None:
        """Start nodes, and wait until they serve."""
        for each in ids:
            self.running[each] = Process(self.commands[each], self.directory / f"{each}.log")
        for each in ids:
            self.running[each].wait_for(lambda x=each: self.serves(self.ports[x]), START_S)

    def kill(self, node_id: int) -> None:
        self.running.pop(node_id).kill()

    def logs(self) -> str:
        return "".join(each.read_text() for each in sorted(self.directory.glob("*.log")))

    def __enter__(self) -> Self:
        try:
            self.start(*self.commands)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_exc: object) -> None:
        for each in list(self.running):
            self.kill(each)

    def keystore(self) -> Path:
        """Write the server's key and certificate into one file, as Java wants it."""
        path = self.directory / "keystore.pem"
        path.write_text((DATA / "server.key").read_text() + (DATA / "server.pem").read_text())
        return path


class KafkaCluster(Nodes):
    """Apache Kafka with KRaft, or with the servers in `zookeeper`.

    With `is_secured`, clients need SASL_SSL and ACLs, and log in again every 10 seconds.
    """

    def __init__(
        self,
        directory: Path,
        version: str,
        count: int = 3,
        *,
        is_secured: bool = False,
        zookeeper: str = "",
    ) -> None:
        super().__init__(directory)
        libs = str(kafka_jars(version))
        logger = maven("slf4j-simple", "org.slf4j:slf4j-simple:1.7.36")
        logging = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", f"{logger}/*:{libs}/*"
        common = (
            f"default.replication.factor={count}\nmin.insync.replicas={min(count, 2)}\n"
            "offsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=3\n"
            "share.coordinator.state.topic.num.partitions=3\ngroup.min.session.timeout.ms=1000\n"
            "group.consumer.heartbeat.interval.ms=500\ngroup.consumer.min.heartbeat.interval.ms=500\n"
            "group.share.heartbeat.interval.ms=500\ngroup.share.min.heartbeat.interval.ms=500\n"
        )

        def more(port: int, controller: int) -> str:
            return common + (self._secured(port, controller) if is_secured else "")

        configs = format_kafka(JAVA, libs, directory, count, more)
        for node_id, (port, config) in enumerate(configs.items(), 1):
            if zookeeper:
                lines = config.read_text().splitlines()
                kept = [x for x in lines if not x.startswith(("process.", "controller.", "node."))]
                kept += [f"broker.id={node_id}", f"zookeeper.connect={zookeeper}"]
                kept += [f"listeners=PLAINTEXT://127.0.0.1:{port}", f"log.dirs={config.parent}/zk"]
                config.write_text("\n".join(kept))
            self.ports[node_id] = port
            self.commands[node_id] = [JAVA, *QUICK_JAVA, *logging, "kafka.Kafka", str(config)]
        if is_secured:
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
            f"sasl.password={PASSWORD}\nssl.ca.location={DATA / 'ca.pem'}\n"
        )
        path.write_text(f"bootstrap.servers={self.address}\n{login if self.security else ''}")
        return path

    def _secured(self, port: int, controller: int) -> str:
        (inner,) = free_ports(1)
        both = f"SASL_SSL://127.0.0.1:{port},PLAINTEXT://127.0.0.1:{inner}"
        module = "listener.name.sasl_ssl.{}.sasl.jaas.config=org.apache.kafka.common.security.{}\n"
        return (
            f"listeners={both},CONTROLLER://127.0.0.1:{controller}\nadvertised.listeners={both}\n"
            "listener.security.protocol.map=SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,"
            "CONTROLLER:PLAINTEXT\n"
            "inter.broker.listener.name=PLAINTEXT\nconnections.max.reauth.ms=10000\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={self.keystore()}\n"
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\n"
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n"
            f"super.users=User:ANONYMOUS;User:{USER}\n"
            + module.format("plain", f'plain.PlainLoginModule required user_{USER}="{PASSWORD}";')
            + module.format("scram-sha-256", "scram.ScramLoginModule required;")
            + module.format("scram-sha-512", "scram.ScramLoginModule required;")
        )


class ZooKeeperEnsemble(Nodes):
    """Apache ZooKeeper with TTL nodes, and a user for SASL. It also has ports with TLS."""

    def __init__(self, directory: Path, version: str, count: int = 3) -> None:
        super().__init__(directory)
        ports = free_ports(4 * count)
        self.ports = dict(enumerate(ports[:count], 1))
        self.tls_address = ",".join(f"127.0.0.1:{port}" for port in ports[-count:])
        members = "".join(
            f"server.{at + 1}=127.0.0.1:{ports[count + at]}:{ports[2 * count + at]}\n"
            for at in range(count * (count > 1))
        )
        jaas = directory / "jaas.conf"
        module = "org.apache.zookeeper.server.auth.DigestLoginModule"
        jaas.write_text(f'Server {{ {module} required user_{USER}="{PASSWORD}"; }};')
        digest = make_digest_acl(*SUPER.split(":"), all=True)[2]
        flags = [
            *QUICK_JAVA,
            "-Dzookeeper.extendedTypesEnabled=true",
            f"-Dzookeeper.DigestAuthenticationProvider.superDigest={digest}",
            "-Dznode.container.checkIntervalMs=500",
            f"-Djava.security.auth.login.config={jaas}",
        ]
        for node_id, port in self.ports.items():
            home = directory / f"node-{node_id}"
            (home / "data").mkdir(parents=True)
            (home / "data" / "myid").write_text(str(node_id))
            settings = (
                f"{members}tickTime=500\ninitLimit=40\nsyncLimit=20\nminSessionTimeout=1000\n"
                "maxSessionTimeout=60000\nforceSync=no\n"
                "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
                "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n"
                f"secureClientPort={ports[-node_id]}\nsecureClientPortAddress=127.0.0.1\n"
                f"ssl.keyStore.location={self.keystore()}\nssl.clientAuth=none\n"
                f"ssl.trustStore.location={DATA / 'ca.pem'}\n"
            )
            self.commands[node_id] = zookeeper_command(
                JAVA, f"{zookeeper_jars(version)}/*", home, port, settings=settings, flags=flags
            )

    def serves(self, port: int) -> bool:
        return "Mode: " in (ask(port, "srvr", 1.0) or "")

    def leader(self) -> int:
        """Return the id of the leader."""
        return next(x for x in self.running if "Mode: leader" in ask(self.ports[x], "srvr", 5.0))
