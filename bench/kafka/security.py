"""Starts kbroker and Apache Kafka with SASL_SSL and 1,000 ACLs, for `shapes`."""

from contextlib import ExitStack
from pathlib import Path
from typing import Final

from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)
from tests.harness.originals import ApacheKafka, measured_kafka
from tests.harness.processes import Daemon, zkserver

from duolog_cluster.security.files import ADMIN, SecurityFiles

from ..common.session import Session
from . import rdkafka

ACLS: Final = 1_000


def create_acls(port: int) -> None:
    """Create literal and prefixed ACLs of many users; three of them apply to the client."""
    literal, prefixed = ResourcePatternType.LITERAL, ResourcePatternType.PREFIXED
    read, write = AclOperation.READ, AclOperation.WRITE
    rules = [(ADMIN, "bench-", prefixed, each) for each in (read, write)]
    rules += [
        (f"user-{each % 50}", f"bench-{each}", (literal, prefixed)[each % 2], read)
        for each in range(ACLS - len(rules) - 1)
    ]
    topic, allow = ResourceType.TOPIC, AclPermissionType.ALLOW
    acls = [
        AclBinding(topic, name, pattern, f"User:{user}", "*", operation, allow)
        for user, name, pattern, operation in rules
    ]
    acls.append(
        AclBinding(ResourceType.GROUP, "bench-", prefixed, f"User:{ADMIN}", "*", read, allow)
    )
    rdkafka.wait_for_brokers(port, 1)
    client = AdminClient({"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0})
    for each in client.create_acls(acls).values():
        each.result(rdkafka.UP_S)


def secured_kafka(session: Session, files: SecurityFiles, secured_port: int) -> ApacheKafka:
    """Start Apache Kafka with the same certificate, user and authorizer."""
    node = measured_kafka(session.arguments, session.directory / "kafka")
    node.secure_port = secured_port
    passwords = {ADMIN: files.admin_settings()["sasl.password"]}
    node.enable_sasl("SASL_SSL", passwords, files.broker_settings()["ssl_keystore_location"])
    return node.start()


def secured_kbroker(
    stack: ExitStack, home: Path, files: SecurityFiles, secured_port: int, *more: str
) -> Daemon:
    """Start a zkserver and a kbroker with ACLs, until the stack ends."""
    zk = stack.enter_context(zkserver(home / "zk", "--config", files.zkserver_config))
    flags = ["--config", files.kbroker_config, f"--zookeeper=127.0.0.1:{zk.port}"]
    flags += [f"--listeners=PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:{secured_port}"]
    flags += ["--super-users=User:ANONYMOUS", *more]
    broker = stack.enter_context(Daemon("kbroker", home / "kbroker", *flags))
    create_acls(broker.port)
    return broker
