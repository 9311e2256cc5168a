"""What a leader shows to consumers and acknowledges."""

import pytest

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.types import LeaderAndEpoch
from kbroker.replication.pure.partition import Partition

LEADER = LeaderAndEpoch(1, 4)


def led(stored_end_offset: int = 0) -> Partition:
    partition = Partition()
    partition.lead(LEADER, (1,), stored_end_offset)
    return partition


@pytest.mark.parametrize("acks", [1, -1])
def test_records_are_visible_and_acknowledged_once_they_are_stored(acks: int) -> None:
    partition = led(3)
    assert partition.high_watermark == 3
    assert not partition.is_acknowledged(10, acks)
    assert partition.on_stored(6)
    assert partition.high_watermark == 6
    assert partition.is_acknowledged(6, acks)
    assert not partition.is_acknowledged(7, acks)


def test_the_high_watermark_does_not_drop_when_a_topic_switches_to_fsync() -> None:
    partition = led(10)
    assert not partition.on_stored(4)
    assert partition.high_watermark == 10


def test_a_partition_changes_its_leader_with_newer_epochs_only() -> None:
    partition = led()
    partition.leave(LeaderAndEpoch(2, 5))
    assert (partition.is_leader, partition.leader_epoch) == (False, 5)
    with pytest.raises(AssertionError):
        partition.lead(LeaderAndEpoch(1, 5), (1,), 0)
    partition.lead(LeaderAndEpoch(1, 6), (1,), 7)
    assert (partition.is_leader, partition.high_watermark) == (True, 7)


@pytest.mark.parametrize("is_leader", [True, False])
def test_requests_of_another_leader_epoch_are_fenced(is_leader: bool) -> None:
    partition = led()
    if not is_leader:
        partition.leave(LEADER)
    assert partition.epoch_problem(-1) is None
    assert partition.epoch_problem(4) is None
    assert partition.epoch_problem(3) is KafkaErrorCode.FENCED_LEADER_EPOCH
    assert partition.epoch_problem(5) is KafkaErrorCode.UNKNOWN_LEADER_EPOCH


def test_the_lag_of_a_follower_is_a_time_and_not_a_number_of_fetches() -> None:
    state = Partition()
    state.lead(LeaderAndEpoch(1, 0), (1, 2), 0, replicas=(1, 2))
    for second in range(100):  # the follower stays three fetches, and so three seconds, behind
        state.on_stored(second + 3)
        state.on_fetch(2, 1, second, second + 3, second * 1_000)
        assert state.shrinkage(second + 3, second * 1_000, max_lag_ms=30_000) is None
    assert state.shrinkage(102, 99_000, max_lag_ms=2_000).isr == (1,)
