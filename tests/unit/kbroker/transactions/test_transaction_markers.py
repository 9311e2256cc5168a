"""A marker for a partition that the coordinator's metadata lacks."""

from types import SimpleNamespace

import pytest

from duolog_cluster.sim import SimWorld
from duolog_protocol.batches.markers import Marker
from duolog_protocol.broker.group_messages import TopicPartitionName
from kbroker.transactions.transaction_markers import DELETED_ATTEMPTS, MarkerWriter


@pytest.mark.parametrize(
    ("missing_count", "unreadable", "expected"),
    [
        pytest.param(2, [], [("t", 0)], id="old metadata"),
        pytest.param(DELETED_ATTEMPTS + 2, ["t"], [("t", 0)], id="unreadable topic"),
        pytest.param(DELETED_ATTEMPTS + 2, [], [], id="deleted topic"),
    ],
)
def test_only_a_deleted_partition_gets_no_marker(missing_count, unreadable, expected):
    states, written = iter([None] * missing_count + [SimpleNamespace(leader_id=1)]), []

    def append_to(partition, _batch, on_written):
        written.append(partition)
        on_written(0)

    image = SimpleNamespace(partition=lambda *_: next(states), unreadable=unreadable, brokers={})
    replicas, topic = (
        SimpleNamespace(broker_id=1, image=image),
        SimpleNamespace(append_to=append_to),
    )
    with SimWorld(seed=1) as world:
        writer = MarkerWriter(replicas, topic, None, None, clock=world.home.clock, log=None)
        marker = Marker(producer_id=7, producer_epoch=0, is_committed=True, coordinator_epoch=0)
        world.run(
            writer.deliver(marker, 1, [TopicPartitionName("t", 0)], lambda: False), limit_s=60
        )
    assert written == expected
