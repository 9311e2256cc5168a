"""A follower that becomes the leader while it still syncs its last records."""

from __future__ import annotations

from pathlib import Path

from .replication_support import Cluster


async def test_a_new_leader_acknowledges_the_records_it_was_still_syncing(tmp_path: Path) -> None:
    """The producer repeats them, and nothing else may ever be appended."""
    cluster = Cluster(tmp_path)
    one, two, three = cluster.nodes.values()
    await cluster.elect(1)
    one.produce(b"a")
    three.fetch(2)
    two.hold_syncs()
    two.fetch()
    await cluster.elect(2)
    two.disk.run_pending()
    for _ in range(2):
        one.fetch()
        three.fetch()
    assert two.consume() == [b"a"]
