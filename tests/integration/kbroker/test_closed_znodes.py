"""The identity of brokers in zkserver, and what a client without rights can do there."""

import asyncio
from unittest.mock import Mock

import pytest

from duolog import ZkClient
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.errors import AuthFailedError, NoAuthError
from kbroker.config import BrokerConfig
from kbroker.server.control.zk_access import ZkAccess
from kbroker.settings.kafka_config import KafkaSettings
from zkserver.__main__ import serve
from zkserver.config import ServerConfig
from zkserver.core.config import CoreConfig


async def test_a_stranger_sets_no_quota_on_the_chroot_or_its_parent(tmp_path):
    (tmp_path / "identity").write_text("kbroker:secret")
    async with Cluster() as cluster, ZkClient(cluster.zookeeper) as stranger:
        await stranger.ensure_path("/prod/other")
        config = BrokerConfig(
            data="/unused",
            zookeeper=f"{cluster.zookeeper}/prod/kafka",
            zookeeper_set_acl=True,
            zookeeper_digest_file=str(tmp_path / "identity"),
        )
        access = ZkAccess(config, Mock(), Mock())
        async with ZkClient(config.zookeeper, **access.client_arguments) as zk:
            await access.close_znodes(zk)

        async def limit(path):
            limits = f"/zookeeper/quota{path}/zookeeper_limits"
            await stranger.create(limits, b"byteHardLimit=1", makepath=True)

        for path in ("/prod", "/prod/kafka", "/prod/kafka/kafka-acl"):
            with pytest.raises(NoAuthError):
                await limit(path)
        await limit("/prod/other")
        await stranger.create("/prod/new")


async def test_a_broker_logs_in_as_the_client_of_jaas(tmp_path):
    stop, ports = asyncio.Event(), asyncio.Queue()
    config = ServerConfig(
        str(tmp_path / "zk"), port=0, enforce_auth_schemes=("sasl",), jaas_users=(("k", "right"),)
    )
    server = asyncio.create_task(
        serve(config, CoreConfig(), Mock(), stop, lambda **at: ports.put_nowait(at["port"]))
    )
    hosts = f"127.0.0.1:{await ports.get()}"

    async def identities(password, hosts=hosts):
        file = tmp_path / "jaas"
        file.write_text(f'Client {{ A required username="k" password="{password}"; }};')
        given = {"zookeeper.connect": hosts, "java.security.auth.login.config": str(file)}
        access = ZkAccess(KafkaSettings(given).load(["--data", "/unused"], {}), Mock(), Mock())
        async with ZkClient(hosts, **access.client_arguments) as zk:
            return await zk.whoami()

    try:
        assert ("sasl", "k") in await identities("right")
        with pytest.raises(AuthFailedError, match="login of k"):
            await identities("wrong")
        async with Cluster() as without_sasl:
            assert ("sasl", "k") not in await identities("right", without_sasl.zookeeper)
    finally:
        stop.set()
        await server
