"""Start Apache Kafka and kbroker, one or three brokers each, with equal settings."""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.harness.clusters import Kbroker
from tests.harness.ensembles import Zkserver
from tests.harness.originals import released_kafka
from tests.harness.ports import free_ports
from tests.harness.processes import Daemon, Process
from tests.harness.servers import ServerGroup, as_flags, free_places

from .wire import PASSWORD

CURRENT, OLD = "4.4.0", "3.9.1"
"""OLD is the reference only for the versions of APIs that CURRENT has dropped."""
BROKER_ID = 1
BROKER_IDS = (1, 2, 3)
ADMIN = "admin"
USER_PREFIXES = [f"user{number:03}-" for number in range(200)]
"""Each running program has its own users: one of these prefixes, followed by `a` and `b`."""
USERS = [ADMIN, *[prefix + name for prefix in USER_PREFIXES for name in "ab"]]
SECURITY = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": f"User:{ADMIN};User:ANONYMOUS",
    "sasl.enabled.mechanisms": "PLAIN",
}
SETTINGS = {
    "group.consumer.heartbeat.interval.ms": 5000,
    "group.consumer.min.heartbeat.interval.ms": 5000,
    "group.min.session.timeout.ms": 10,
    "group.share.max.record.lock.duration.ms": 600_000,
    "group.share.max.session.timeout.ms": 600_000,
    "group.share.record.lock.duration.ms": 600_000,
    "group.share.session.timeout.ms": 600_000,
    "log.cleaner.backoff.ms": 200,
    "log.message.timestamp.after.max.ms": 3_600_000,
    "log.retention.check.interval.ms": 1000,
    "log.segment.delete.delay.ms": 500,
    "offsets.retention.check.interval.ms": 86_400_000,
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
}
KAFKA_SETTINGS = {
    # With one thread of each kind, Kafka handles requests in the order of their arrival.
    "num.network.threads": 1,
    "num.io.threads": 1,
    "group.coordinator.threads": 1,
    "group.coordinator.append.linger.ms": 0,
    "controller.quorum.append.linger.ms": 0,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 500,
    "group.share.assignment.interval.ms": 0,
    "group.share.assignor.offload.enable": "false",
    "share.coordinator.append.linger.ms": 0,
    "share.coordinator.state.topic.num.partitions": 1,
    "log.cleaner.dedupe.buffer.size": 2_000_000,
    "broker.session.timeout.ms": 600_000,
}
CLUSTER_SETTINGS = {
    "auto.leader.rebalance.enable": "false",
    "default.replication.factor": 3,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 500,
    "min.insync.replicas": 2,
    # A busy machine must not change an ISR.
    "broker.session.timeout.ms": 600_000,
    "replica.lag.time.max.ms": 600_000,
}
KAFKA_CLUSTER_SETTINGS = {
    "broker.heartbeat.interval.ms": 500,
    "broker.session.timeout.ms": 20_000,  # a restart can have to wait for the old session
    "replica.fetch.backoff.ms": 50,
    "replica.fetch.wait.max.ms": 200,
}
JVM = ["-Xms1G", "-Xmx1G", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def start_kafka(stack: ExitStack, directory: Path, version: str, is_secure: bool) -> int:
    """Fetch and start Apache Kafka, and return its port."""
    settings = SETTINGS | KAFKA_SETTINGS
    if version == OLD:  # its preview of share groups has other limits
        settings = {name: value for name, value in settings.items() if "share." not in name}
    (node,) = released_kafka(directory / version, version, 1, settings)
    node.flags = JVM
    if is_secure:
        node.enable_sasl("SASL_PLAINTEXT", dict.fromkeys(USERS, PASSWORD))
        node.settings |= SECURITY

    stack.enter_context(ServerGroup([node]))
    return node.secure_port if is_secure else node.port


def start_kbroker(
    stack: ExitStack, directory: Path, checkout: Path | None, is_secure: bool
) -> tuple[int, Process]:
    """Start zkserver and kbroker, of another checkout if there is one."""
    python = str(checkout / ".venv/bin/python") if checkout else sys.executable

    def start(module: str, settings: dict[str, object]) -> tuple[int, Process]:
        process = Daemon(module, directory / module, *as_flags(settings), python=python)
        stack.callback(process.kill)
        return process.port, process

    zk_port, _ = start("zkserver", {})
    settings = {"zookeeper": f"127.0.0.1:{zk_port}", "broker.id": BROKER_ID, "log.level": "error"}
    settings["durability"] = "replicated"  # as in Kafka, records with acks=0 are visible at once
    (port,) = free_ports(1)
    settings["listeners"] = f"{'SASL_' * is_secure}PLAINTEXT://127.0.0.1:{port}"
    if is_secure:
        users = directory / "users"
        users.touch(0o600)
        users.write_text("".join(f"{each}={PASSWORD}\n" for each in USERS))
        settings |= SECURITY | {"sasl.users.file": users, "sasl.inter.broker.user": ADMIN}
        settings["sasl.mechanism.inter.broker.protocol"] = "PLAIN"
    known = subprocess.check_output([python, "-P", "-m", "kbroker", "--help"], text=True)
    common = {name: each for name, each in SETTINGS.items() if name.replace(".", "-") in known}
    return start("kbroker", (common if checkout else SETTINGS) | settings)


def start_kafkas(stack: ExitStack, directory: Path) -> ServerGroup:
    """Start three nodes of Apache Kafka. The first is the only controller, so others may stop."""
    settings = SETTINGS | KAFKA_SETTINGS | CLUSTER_SETTINGS | KAFKA_CLUSTER_SETTINGS
    nodes = released_kafka(directory / "kafka", CURRENT, len(BROKER_IDS), settings)
    for node in nodes:
        node.seen = [nodes[0].place]
        node.enable_logging("error")
    return stack.enter_context(ServerGroup(nodes))


def start_kbrokers(stack: ExitStack, directory: Path, checkout: Path | None = None) -> ServerGroup:
    """Start a zkserver and three kbrokers. The last starts first, so that the controller stops."""
    settings = SETTINGS | CLUSTER_SETTINGS | {"durability": "replicated", "log.level": "error"}
    zkserver = Zkserver(directory / "zkserver")
    brokers = [
        Kbroker(directory / f"broker-{place.server_id}", place, [zkserver.place], settings=settings)
        for place in free_places(len(BROKER_IDS))
    ]

    for server in (zkserver, *reversed(brokers)):
        if checkout:
            server.python = str(checkout / ".venv/bin/python")
        stack.callback(server.kill)
        server.run()
    return ServerGroup(brokers)
