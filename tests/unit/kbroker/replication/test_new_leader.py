"""A replica that becomes the leader while it still syncs, or after a restart."""

from pathlib import Path
from unittest import mock

import pytest

from duolog_protocol.broker.broker_messages import FetchPartition
from duolog_protocol.broker.offset_gaps import CEILING_STEP
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import DiskFullError
from kbroker.metadata.metadata_image import PartitionImage

from .replica_support import TOPIC_ID, ReplicaHost, image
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
    world, after_restart = ReplicaHost(tmp_path), image(9)
    elected_before = PartitionImage(replicas, 1, 3, isr, 3, 1, 3, isr_epochs=(2,) * len(isr))
    after_restart.topics["t"].partitions[0] = elected_before
    await world.replicas.roles.apply_image(after_restart)
    assert world.replicas.get(KEY).state.is_leader == is_leader
    world.kill()


@pytest.mark.one_loop
async def test_a_replica_does_not_lead_in_an_epoch_older_than_the_records_in_its_log(tmp_path):
    world = ReplicaHost(tmp_path)
    await world.lead(5)
    world.produce(b"a")
    world.logs.close(1)
    world.start()
    world.replicas.roles._accepts_older_metadata = True
    await world.replicas.roles.apply_image(image(4))
    assert not world.replicas.get(KEY).state.is_leader
    await world.lead(6)
    assert world.read() == [b"a"]
    world.kill()


@pytest.mark.one_loop
async def test_a_replica_does_not_lead_until_it_has_disk_space_to_skip_its_lost_records_offsets(
    tmp_path,
):
    world, elected = ReplicaHost(tmp_path), image(1)
    world.logs.lost_offsets.note(TOPIC_ID, 0, 5)
    with mock.patch.object(world.logs.lost_offsets, "skip", side_effect=DiskFullError("full")):
        assert not await world.replicas.roles.apply_image(elected)
    replica = world.replicas.get(KEY)
    assert not replica.state.is_leader
    assert await world.replicas.roles.apply_image(elected)
    assert (replica.state.is_leader, replica.log.log_end_offset) == (True, CEILING_STEP)
    world.kill()


async def test_a_deposed_leaders_pending_disk_read_does_not_return_the_new_leaders_batches(
    tmp_path,
):
    """KAFKA-18723: the leader is deposed and refills its log before the disk thread reads."""
    cluster = Cluster(tmp_path, 3)
    deposed = await cluster.elect(1)
    deposed.produce(b"old")
    deposed.replica.log.tail.clear()
    position = FetchPartition(*KEY, cluster.state.leader_epoch, 0, -1, 0, 1000)
    pending = deposed.replicas.read_as_follower(3, position, 1000, min_one_batch=True).slice
    assert pending.regions

    successor = await cluster.elect(2, tell=(1, 2))
    successor.produce(b"new")
    deposed.fetch(3)
    assert deposed.values == [b"new"]
    assert pending.read() == ()


@pytest.mark.one_loop
async def test_a_sole_replica_takes_a_batch_only_if_its_last_offset_is_below_the_ceiling(tmp_path):
    world = ReplicaHost(tmp_path)
    await world.lead(1)
    world.replicas.get(KEY).ceiling = 3
    assert world.produce(b"a").error_code == 0
    assert world.produce(b"b", b"c", b"d").error_code == KafkaErrorCode.NOT_ENOUGH_REPLICAS
    assert world.produce(b"b", b"c").error_code == 0
    assert world.produce(b"d").error_code == KafkaErrorCode.NOT_ENOUGH_REPLICAS
    assert world.replicas.get(KEY).log.log_end_offset == 3
    world.kill()
