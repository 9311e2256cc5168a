"""A replica that becomes the leader while it still syncs, or after a restart."""

from __future__ import annotations

from pathlib import Path

import pytest

from kbroker.controller.metadata_image import PartitionImage

from .replica_support import World, image
from .replication_support import KEY, Cluster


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


@pytest.mark.one_loop
@pytest.mark.parametrize(
    ("replicas", "isr", "is_leader"),
    [((1,), (1,), True), ((1, 2), (1,), False), ((1, 2), (1, 2), False)],
)
async def test_a_restarted_leader_with_followers_waits_for_a_new_epoch(
    tmp_path, replicas, isr, is_leader
):
    """A follower outside the ISR can also have records that the leader has lost."""
    world, after_restart = World(tmp_path), image(9)
    elected_before = PartitionImage(replicas, 1, 3, isr, 3, 1, 3, isr_epochs=(2,) * len(isr))
    after_restart.topics["t"].partitions[0] = elected_before
    await world.replicas.roles.apply_image(after_restart)
    assert world.replicas.get(KEY).state.is_leader == is_leader
    world.kill()
