"""Runs the reading commands and pages without rights, and with one API hidden at a time."""

import asyncio
from pathlib import Path

from duolog import Admin, read_client_config
from duolog_cluster.testing.blocking import BlockingCluster
from tests.harness.apache_clusters import KafkaCluster, kafka_cluster
from tests.harness.withholding import (
    HidingProxy,
    sample_data,
    wrong_commands,
    wrong_pages,
    wrong_schema_commands,
)

_REQUIRED = {3, 18}
"""Metadata and ApiVersions, without which no client works."""


async def with_hidden_apis(address: str, *console_flags: str) -> list[str]:
    """Hide each API that a command or a page uses."""
    proxy = HidingProxy(int(address.rpartition(":")[2]))
    async with sample_data(bootstrap_servers=address), proxy.serving() as front:
        flags = ["-b", front, "--wire-protocol", "kafka"]

        async def run_all() -> list[str]:
            found = await wrong_commands(flags) + await wrong_schema_commands(flags)
            return found + await wrong_pages([*flags, *console_flags])

        wrong = await run_all()
        keys = sorted(proxy.used - _REQUIRED)
        for proxy.hidden in keys:
            wrong += [f"without API {proxy.hidden}: {each}" for each in await run_all()]
    print(f"hid {len(keys)} APIs: {keys}")
    return wrong


async def without_rights(cluster: KafkaCluster) -> list[str]:
    """Log in as a user whom no ACL names."""
    file = cluster.client_file()
    client = read_client_config(str(file))
    async with Admin(**client) as admin:
        await admin.set_password("guest", "guest-secret")
    with file.open("a") as stream:
        stream.write(
            "sasl.mechanism=SCRAM-SHA-512\nsasl.username=guest\nsasl.password=guest-secret"
        )
    async with sample_data(**client):
        flags = ["--command-config", str(file)]
        login = {"user": "guest", "password": "guest-secret"}
        wrong = await wrong_commands(flags) + await wrong_pages(flags, login)
        return wrong + await wrong_schema_commands(flags, "guest:guest-secret")


def check(directory: Path, version: str) -> None:
    """Try kbroker and Apache Kafka. Raises AssertionError."""
    with BlockingCluster(broker_id=1) as own:
        wrong = asyncio.run(with_hidden_apis(own.bootstrap_servers, "-z", own.zookeeper))
    with kafka_cluster(directory / "open", version, 1) as kafka:
        wrong += asyncio.run(with_hidden_apis(kafka.address))
    with kafka_cluster(directory / "secured", version, 1, is_secured=True) as kafka:
        wrong += asyncio.run(without_rights(kafka))
    assert not wrong, "\n".join(wrong)
