"""Start Apache Kafka and kbroker, one broker each, with equal settings."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from tests.harness.downloads import kafka_jars
from tests.harness.originals import KafkaNode, format_kafka
from tests.harness.ports import free_ports
from tests.harness.processes import Daemon, Process

from .wire import PASSWORD

CURRENT, OLD = "4.4.0", "3.9.1"
"""OLD is the reference only for the versions of APIs that CURRENT has dropped."""
BROKER_ID = 1
START_SECONDS = 300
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
JVM = ["-Xms1G", "-Xmx1G", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]


def start_kafka(stack: ExitStack, directory: Path, version: str, is_secure: bool) -> int:
    """Fetch and start Apache Kafka, and return its port."""
    libs = str(kafka_jars(version))
    port, config = format_kafka("java", libs, directory / version, 1).popitem()
    text, settings = config.read_text(), SETTINGS | KAFKA_SETTINGS
    if version == OLD:  # its preview of share groups has other limits
        settings = {name: value for name, value in settings.items() if "share." not in name}
    if is_secure:
        (port,) = free_ports(1)
        text = text.replace("listeners=", f"listeners=SASL_PLAINTEXT://127.0.0.1:{port},")
        logins = " ".join(f'user_{each}="{PASSWORD}"' for each in USERS)
        jaas = f"org.apache.kafka.common.security.plain.PlainLoginModule required {logins};"
        settings |= SECURITY | {"listener.name.sasl_plaintext.plain.sasl.jaas.config": jaas}
        protocols = "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"
        settings["listener.security.protocol.map"] = protocols
    config.write_text(text + "".join(f"{name}={value}\n" for name, value in settings.items()))
    process = KafkaNode("java", libs, port, config, JVM)
    stack.callback(process.kill)
    process.wait_until_open(START_SECONDS)
    return port


def start_kbroker(
    stack: ExitStack, directory: Path, checkout: Path | None, is_secure: bool
) -> tuple[int, Process]:
    """Start zkserver and kbroker, of another checkout if there is one."""
    python = str(checkout / ".venv/bin/python") if checkout else sys.executable

    def start(module: str, settings: dict[str, object]) -> tuple[int, Process]:
        flags = [f"--{name.replace('.', '-')}={value}" for name, value in settings.items()]
        process = Daemon(module, directory / module, *flags, python=python)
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
