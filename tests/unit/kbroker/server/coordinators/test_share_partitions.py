"""A leader has one share partition for each group and partition."""

from unittest import mock

from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from kbroker.partitions.purgatory import Purgatory
from kbroker.server.coordinators.share_partitions import MOVED, SharePartitions


def test_a_fetch_that_is_refused_in_a_new_leader_epoch_opens_no_second_partition():
    partitions = SharePartitions(
        None, None, Purgatory(10), None, clock=ManualClock(), log=RecordingLogger()
    )
    replica = mock.Mock(topic_id="id", key=TopicPartition("t", 0))
    replica.state.leader_epoch = 1
    old, retried = partitions.open("g", replica), []
    old.window = mock.Mock(version=0)
    old.confirm(0, lambda code: retried.append((code, partitions.open("g", replica))))
    replica.state.leader_epoch = 2
    new = partitions.open("g", replica)
    assert new is not old
    assert retried == [(MOVED, new)]
    new.close(MOVED)
    assert partitions.by_group == {}
