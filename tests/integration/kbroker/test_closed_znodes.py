"""A zkserver client without rights cannot limit the znodes of a cluster with a quota."""

from unittest.mock import Mock

import pytest

from duolog import ZkClient
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.errors import NoAuthError
from kbroker.config import BrokerConfig
from kbroker.server.control.zk_access import ZkAccess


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
