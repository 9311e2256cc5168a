"""Secure an open cluster by rolling restarts under load, with the flags of its guide.

    python -m tests.faults.rolling_security [CHECKOUT]

Three zkservers and three brokers start without security, from CHECKOUT/.venv if that is given.
Producers of duolog and confluent-kafka and a consumer group work all the time, and move to the
secured listener. The run fails unless they progress after each restart of a broker, every record
is stored once and delivered, and in the end no server accepts a client without credentials.
"""

import re
from pathlib import Path
from typing import Final

import pytest

from duolog import (
    Admin,
    Error,
    NewTopic,
    NoAuthError,
    ZkClient,
    client_tls_context,
)
from duolog.client_config import arguments_of
from tests.harness.clusters import SIZE
from tests.harness.ports import accepts

from .cluster_clients import create_user
from .rolling import TOPIC, RollingCluster, main

GUIDE: Final = Path(__file__).parents[2] / "docs/operate/secure-running-cluster.md"


async def secure(rolling: RollingCluster) -> str:
    """Follow the guide, check the result and return a summary."""
    section = GUIDE.read_text().replace("\\\n", "")
    steps = re.findall(r"(?m)^ +(?:zkserver|kbroker) \.\.\. (.*)", section)
    offer_tls, add_listener, move_brokers, remove_listener, require_tls = steps
    cluster, files = rolling.cluster, rolling.files
    plain = {"bootstrap.servers": cluster.bootstrap_servers}
    addresses = ",".join(f"127.0.0.1:{each.place.peer_port}" for each in cluster.brokers)
    async with Admin(**arguments_of(plain)) as admin:
        await admin.create_topics(NewTopic(TOPIC, SIZE, SIZE))
    files.create()
    secured = files.admin_settings() | {"bootstrap.servers": addresses}
    async with rolling.load("open", plain):
        await rolling.roll_zkservers(offer_tls, first_wait=0)
        await rolling.roll_brokers(add_listener, plain)
        await rolling.roll_brokers(move_brokers, plain)
        user = await create_user(secured, [TOPIC])
    async with rolling.load("secured", user):
        await rolling.roll_brokers(remove_listener, secured)
        await rolling.roll_zkservers(require_tls, first_wait=1)
        await rolling.until_healthy(secured)
    records, znodes = await rolling.check_records(secured), await _check_doors(rolling, secured)
    return f"{records} records acknowledged, 0 lost or duplicated; {znodes} znodes, 0 open"


async def _check_doors(rolling: RollingCluster, settings: dict[str, str]) -> int:
    """Try the cluster without credentials, and each znode with another certificate."""
    assert not any(accepts(each.port) for each in rolling.cluster.brokers)
    with pytest.raises(Error, match="SASL"):
        await Admin(**arguments_of(settings | {"security.protocol": "SSL"})).start()
    files, address = rolling.files, f"127.0.0.1:{rolling.cluster.ensemble.servers[0].port}"
    with pytest.raises(Error, match="authenticated"):
        async with ZkClient(address) as anonymous:
            await anonymous.get_children("/")
    owner, other = (
        ZkClient(address, ssl_context=client_tls_context(files.ca_file, files.certificate(each)))
        for each in ("admin", "other")
    )
    async with owner, other:
        paths = [f"/{each}" for each in await owner.get_children("/") if each != "zookeeper"]
        for path in paths:
            paths += [f"{path}/{each}" for each in await owner.get_children(path)]
            with pytest.raises(NoAuthError):
                await other.get(path)
    return len(paths)


if __name__ == "__main__":
    main(__doc__, secure)
