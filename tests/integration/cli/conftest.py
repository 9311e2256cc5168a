"""Fixtures for the tests of the command."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from duolog_cluster.testing.cluster import Cluster

from .shell_support import Shell


@pytest.fixture
async def duolog(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> AsyncIterator[Shell]:
    async with Cluster(broker_settings={"auto_create_topics_enable": False}) as cluster:
        monkeypatch.setenv("DUOLOG_BOOTSTRAP_SERVERS", cluster.bootstrap_servers)
        monkeypatch.setenv("DUOLOG_ZOOKEEPER", cluster.zookeeper)
        yield Shell(cluster, capsys, monkeypatch, tmp_path)
