"""A leader has one share partition for each group and partition."""

from unittest import mock

from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import ManualClock
from duolog_runtime.logs import RecordingLogger
from kbroker.replication.pure.partition import Tenure
from kbroker.replication.pure.purgatory import Purgatory
from kbroker.shares.share_partitions import MOVED, SharePartitions


def leader():
    partitions = SharePartitions(
        None, None, Purgatory(10), None, clock=ManualClock(), log=RecordingLogger()
    )
    replica = mock.Mock(topic_id="id", key=TopicPartition("t", 0))
    replica.state.leader_epoch = 1
    return partitions, replica


def test_a_leader_stores_its_own_new_epoch_but_not_that_of_its_successor():
    partitions, replica = leader()
    shared = partitions.open("g", replica)
    replica.state.leader_epoch = 2
    assert partitions.open("g", replica) is shared
    assert shared._request(0, None).leader_epoch == 2

    replica.state = mock.Mock(leader_epoch=3, tenure=Tenure())
    assert shared._request(0, None).leader_epoch == 2


def test_a_fetch_that_is_refused_after_a_leader_change_opens_no_second_partition():
    partitions, replica = leader()
    old, retried = partitions.open("g", replica), []
    old.window = mock.Mock(version=0)
    old.confirm(0, lambda code: retried.append((code, partitions.open("g", replica))))
    replica.state.tenure = Tenure()
    new = partitions.open("g", replica)
    assert new is not old
    assert retried == [(MOVED, new)]
    new.close(MOVED)
    assert partitions.by_group == {}
