"""Fixtures for the tests of the control plane."""

from collections.abc import AsyncIterator

import pytest

from duolog.zk import ZkClient
from duolog_cluster.testing.cluster import Cluster

from .control_support import ZkAndBrokers


@pytest.fixture
async def world() -> AsyncIterator[ZkAndBrokers]:
    async with (
        Cluster(
            brokers=0, zk_settings={"tick_ms": 100, "max_session_timeout_ms": 30_000}
        ) as cluster,
        ZkClient(cluster.zookeeper, session_timeout=30) as zk,
    ):
        found = ZkAndBrokers(cluster, zk)
        yield found
        for broker in found.brokers:
            await broker.stop()
