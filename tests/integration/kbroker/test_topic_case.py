"""Names of topics that a file system would confuse."""

import pytest

from duolog import Admin, NewTopic
from duolog_cluster.testing.cluster import Cluster
from duolog_protocol.errors import BrokerError
from duolog_runtime.disk.file_pool import FilePool

pytestmark = pytest.mark.one_loop


@pytest.mark.parametrize("ignores_case", [True, False])
async def test_names_that_differ_in_case_need_a_disk_that_tells_them_apart(
    monkeypatch, ignores_case
):
    exists = FilePool.exists
    monkeypatch.setattr(
        FilePool,
        "exists",
        lambda files, path: ignores_case if path.endswith("/.LOCK") else exists(files, path),
    )
    async with (
        Cluster(topics={"orders": 1}) as cluster,
        Admin(bootstrap_servers=cluster.bootstrap_servers) as admin,
    ):
        for name in ("Orders", "__Consumer_offsets"):
            if ignores_case:
                with pytest.raises(BrokerError, match="only in case"):
                    await admin.create_topics([NewTopic(name, 1, 1)])
            else:
                await admin.create_topics([NewTopic(name, 1, 1)])
        assert ("Orders" in await admin.list_topics()) != ignores_case
