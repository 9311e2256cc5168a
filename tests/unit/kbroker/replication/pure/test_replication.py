"""The ISR and the high watermark of a partition with followers, as its leader decides them."""

import pytest

from duolog_protocol.types import LeaderAndEpoch
from kbroker.replication.pure.partition import IsrChange, Partition

MAX_LAG_MS = 30_000
ALL = (1, 2, 3)
BROKER_EPOCH = 50


def led(
    isr: tuple[int, ...] = ALL, *, end: int = 0, high_watermark: int = 0, min_isr: int = 1
) -> Partition:
    """Broker 1 becomes the leader of replicas 1, 2 and 3 in leader epoch 4, at time 0."""
    partition = Partition(high_watermark, min_isr)
    partition.lead(
        LeaderAndEpoch(1, 4), isr, end, replicas=ALL, partition_epoch=7, log_end_offset=end
    )
    return partition


def fetch(partition: Partition, replica: int, offset: int, *, end: int, now_ms: int = 0) -> bool:
    return partition.on_fetch(replica, BROKER_EPOCH, offset, end, now_ms)


def expansion(
    partition: Partition, registered_epoch: int | None = BROKER_EPOCH, now_ms: int = 0
) -> IsrChange | None:
    """Try to add follower 2."""
    end = partition.stored_end_offset
    return partition.expansion(2, registered_epoch, end, now_ms, MAX_LAG_MS)


def test_the_high_watermark_is_the_smallest_stored_end_of_the_replicas_in_sync() -> None:
    partition = led()
    assert partition.on_stored(10)
    assert partition.high_watermark == 0
    assert not fetch(partition, 2, 10, end=10)  # replica 3 has not fetched yet
    assert fetch(partition, 3, 6, end=10)
    assert partition.high_watermark == 6
    assert fetch(partition, 3, 10, end=10)
    assert partition.high_watermark == 10
    assert partition.is_acknowledged(10, -1)


def test_acks_1_needs_the_leader_only() -> None:
    partition = led()
    assert partition.on_stored(10)
    assert partition.is_acknowledged(10, 1)
    assert not partition.is_acknowledged(10, -1)


def test_a_replica_out_of_sync_does_not_hold_back_the_high_watermark() -> None:
    partition = led((1, 2))
    partition.on_stored(10)
    assert fetch(partition, 2, 10, end=10)
    assert partition.high_watermark == 10


def test_a_follower_joining_the_isr_limits_the_high_watermark_at_once() -> None:
    """KIP-497: the write may have succeeded, so the follower may already be elected."""
    partition = led((1,), end=10, high_watermark=10)
    fetch(partition, 2, 10, end=10)
    change = expansion(partition)
    assert change == IsrChange((1, 2), 7, 4)
    partition.begin_change(change)
    partition.on_stored(15)
    assert partition.high_watermark == 10
    assert fetch(partition, 2, 12, end=15)
    assert partition.high_watermark == 12
    assert not partition.end_change(change, change.isr, 8)
    assert (partition.isr, partition.partition_epoch) == ((1, 2), 8)


def test_a_follower_that_failed_to_join_the_isr_stops_limiting_the_high_watermark() -> None:
    partition = led((1,), end=10, high_watermark=10)
    fetch(partition, 2, 10, end=10)
    change = expansion(partition)
    assert change is not None
    partition.begin_change(change)
    partition.on_stored(15)
    assert partition.eligible(change, {2: BROKER_EPOCH}) == (1, 2)
    assert partition.eligible(change, {2: BROKER_EPOCH + 1}) == (1,)  # restarted (KIP-903)
    assert partition.end_change(change, (1,), 8)
    assert (partition.isr, partition.high_watermark) == ((1,), 15)


def test_a_follower_limits_the_high_watermark_until_its_isr_removal_is_written() -> None:
    partition = led((1, 2), end=10, high_watermark=10)
    fetch(partition, 2, 10, end=10)
    partition.on_stored(20)
    assert partition.shrinkage(20, MAX_LAG_MS, MAX_LAG_MS) is None
    change = partition.shrinkage(20, MAX_LAG_MS + 1, MAX_LAG_MS)
    assert change == IsrChange((1,), 7, 4)
    partition.begin_change(change)
    assert partition.high_watermark == 10
    assert partition.end_change(change, change.isr, 8)
    assert partition.high_watermark == 20


def test_newer_metadata_overrides_a_pending_isr_change() -> None:
    """KAFKA-9672, KAFKA-12686: no change stays pending after the election that it raced with."""
    partition = led((1, 2), end=10, high_watermark=10)
    partition.on_stored(20)
    change = partition.shrinkage(20, MAX_LAG_MS + 1, MAX_LAG_MS)
    assert change is not None
    partition.begin_change(change)
    assert not partition.on_metadata(ALL, (1, 2, 3), 7, 0)  # not newer
    assert partition.pending_change is change
    partition.on_metadata(ALL, (1, 2, 3), 8, 0)
    assert not partition.end_change(
        change, change.isr, 9
    )  # the response of a write that is superseded
    assert (partition.isr, partition.partition_epoch) == ((1, 2, 3), 8)
    assert partition.pending_change is None


def test_the_high_watermark_stays_while_the_isr_is_below_the_minimum() -> None:
    """KIP-966: otherwise the last replica could lose records that consumers have read."""
    partition = led((1,), end=10, high_watermark=10, min_isr=2)
    assert partition.on_stored(15)
    assert partition.high_watermark == 10
    assert not partition.has_min_isr
    fetch(partition, 2, 15, end=15)
    change = expansion(partition)
    assert change is not None
    partition.begin_change(change)
    assert partition.high_watermark == 10
    assert partition.end_change(change, change.isr, 8)
    assert partition.high_watermark == 15


def test_lowering_min_insync_replicas_lets_the_high_watermark_rise() -> None:
    partition = led((1,), end=10, high_watermark=10, min_isr=2)
    partition.on_stored(15)
    assert partition.on_min_isr(1)
    assert partition.high_watermark == 15


def test_a_follower_joins_the_isr_only_with_all_records_of_earlier_leaders() -> None:
    """KAFKA-7128: the new leader has the records up to 10, but knows the high watermark 6 only."""
    partition = led((1, 3), end=10, high_watermark=6)
    fetch(partition, 2, 8, end=10)
    assert expansion(partition) is None
    fetch(partition, 2, 10, end=12)
    assert expansion(partition) == IsrChange((1, 3, 2), 7, 4)


def test_a_new_leader_distrusts_its_high_watermark_until_it_covers_all_earlier_epochs() -> None:
    """KAFKA-2334: consumers have read up to 10, so the new leader must not report 6."""
    partition = led((1, 3), end=10, high_watermark=6)
    assert not partition.knows_high_watermark
    fetch(partition, 3, 9, end=10)
    assert not partition.knows_high_watermark
    fetch(partition, 3, 10, end=12)
    assert partition.knows_high_watermark


@pytest.mark.parametrize("registered_epoch", [BROKER_EPOCH + 1, None])
def test_a_broker_that_restarted_or_stopped_since_its_fetch_does_not_join_the_isr(
    registered_epoch: int | None,
) -> None:
    """KIP-903: it may have returned with an empty disk. KAFKA-14140: it may have stopped."""
    partition = led((1,))
    fetch(partition, 2, 0, end=0)
    assert expansion(partition, registered_epoch) is None
    assert expansion(partition) is not None


def test_a_lagging_follower_does_not_rejoin_the_isr_at_a_stalled_high_watermark() -> None:
    """It has all records below the high watermark, which needs two replicas in sync."""
    partition = led((1, 2), end=10, high_watermark=10, min_isr=2)
    fetch(partition, 2, 10, end=10)
    partition.on_stored(20)
    partition.on_appended(now_ms=5)
    assert partition.shrinkage(20, 5 + MAX_LAG_MS, MAX_LAG_MS) is None
    change = partition.shrinkage(20, 6 + MAX_LAG_MS, MAX_LAG_MS)
    assert change is not None
    partition.begin_change(change)
    partition.end_change(change, change.isr, 8)
    assert partition.high_watermark == 10
    assert expansion(partition, now_ms=6 + MAX_LAG_MS) is None
    fetch(partition, 2, 20, end=20, now_ms=99_999)
    assert expansion(partition, now_ms=99_999) == IsrChange((1, 2), 8, 4)


def test_the_first_append_after_a_long_idle_time_does_not_shrink_the_isr() -> None:
    partition = led((1, 2))
    fetch(partition, 2, 0, end=0)
    partition.on_appended(now_ms=1_000_000)
    partition.on_stored(1)
    assert partition.shrinkage(1, 1_000_001, MAX_LAG_MS) is None


def test_a_fetch_with_an_older_broker_epoch_is_ignored() -> None:
    partition = led((1, 2))
    partition.on_stored(10)
    partition.on_fetch(2, BROKER_EPOCH + 1, 3, 10, 0)
    assert not partition.on_fetch(2, BROKER_EPOCH, 10, 10, 0)
    assert partition.high_watermark == 3


def test_a_follower_that_lost_acknowledged_records_leaves_the_isr_at_once() -> None:
    partition = led((1, 2))
    partition.on_stored(10)
    fetch(partition, 2, 10, end=10)
    partition.on_fetch(2, BROKER_EPOCH + 1, 4, 10, 5)  # restarted after a power failure
    assert partition.high_watermark == 10
    assert partition.shrinkage(10, 5, MAX_LAG_MS) == IsrChange((1,), 7, 4)


def test_a_follower_that_restarted_while_it_was_added_leaves_the_isr_until_it_fetches() -> None:
    """KIP-903: the write of the ISR was delayed, and the broker returned with an empty disk."""
    partition = led((1, 2), end=10, high_watermark=10)
    fetch(partition, 2, 10, end=10)
    restarted = {1: 40, 2: BROKER_EPOCH + 9}
    assert partition.shrinkage(10, 0, MAX_LAG_MS, {1: 40, 2: BROKER_EPOCH}) is None
    assert partition.shrinkage(10, 0, MAX_LAG_MS, restarted) == IsrChange((1,), 7, 4)
    partition.on_fetch(2, BROKER_EPOCH + 9, 10, 10, 0)
    assert partition.shrinkage(10, 0, MAX_LAG_MS, restarted) is None


def test_a_follower_under_constant_load_stays_in_sync() -> None:
    """It never reaches the end of the log, but always the end of the previous fetch."""
    partition = led((1, 2))
    for second in range(100):
        end = 10 * (second + 1)
        partition.on_stored(end)
        fetch(partition, 2, end - 10, end=end, now_ms=1000 * second)
        assert partition.shrinkage(end, 1000 * second, MAX_LAG_MS) is None


def test_a_follower_that_fetches_but_falls_behind_leaves_the_isr() -> None:
    partition = led((1, 2))
    partition.on_stored(1000)
    for second in range(31):
        fetch(partition, 2, second, end=1000 + second, now_ms=1000 * second)
        assert partition.shrinkage(1000 + second, 1000 * second, MAX_LAG_MS) is None
    assert partition.shrinkage(1031, 30_001, MAX_LAG_MS) == IsrChange((1,), 7, 4)


def test_an_idle_follower_stays_in_sync() -> None:
    partition = led((1, 2))
    partition.on_stored(10)
    fetch(partition, 2, 10, end=10)
    assert partition.shrinkage(10, 10 * MAX_LAG_MS, MAX_LAG_MS) is None


def test_an_unassigned_replica_left_in_the_isr_does_not_hold_back_the_high_watermark() -> None:
    """KAFKA-9672: replica 3 is no longer assigned, but the ISR still contains it."""
    partition = led((1, 2, 3))
    partition.on_stored(10)
    fetch(partition, 2, 10, end=10)
    assert partition.high_watermark == 0
    assert partition.on_metadata((1, 2), (1, 2, 3), 8, 0)
    assert partition.high_watermark == 10


def test_a_follower_learns_the_high_watermark_but_never_beyond_its_own_log() -> None:
    partition = Partition()
    partition.leave(LeaderAndEpoch(2, 4))
    partition.on_leader_high_watermark(10, 8)
    assert partition.high_watermark == 8
    partition.on_leader_high_watermark(6, 8)  # a new leader knows a lower one
    assert partition.high_watermark == 8
    partition.on_truncated(0, 5)
    assert partition.high_watermark == 5
    partition.on_truncated(
        7, 7
    )  # the leader's log begins at 7, and the follower starts again there
    assert partition.high_watermark == 7


def test_a_new_leader_alone_in_the_isr_raises_the_high_watermark_to_its_log_end() -> None:
    partition = led((1,), end=10, high_watermark=8)
    assert partition.high_watermark == 10
    assert partition.knows_high_watermark


@pytest.mark.parametrize(
    ("isr", "min_isr", "stopped", "offset_of_2", "kept"),
    [
        (ALL, 2, {3}, 10, (1, 2)),
        (ALL, 2, set(), 10, None),
        (ALL, 3, {3}, 10, None),
        (ALL, 1, {3}, 0, None),
        (ALL, 1, {2, 3}, 10, None),
        ((1, 3), 1, {3}, 10, None),
    ],
)
def test_a_hung_follower_leaves_the_isr_early_only_if_another_one_makes_progress(
    isr, min_isr, stopped, offset_of_2, kept
):
    partition = led(isr, min_isr=min_isr)
    fetch(partition, 3, 0, end=0, now_ms=100)
    partition.on_stored(10)
    fetch(partition, 2, offset_of_2, end=10, now_ms=200)
    assert partition.early_shrinkage(stopped, since_ms=100) is None
    assert partition.early_shrinkage(stopped, since_ms=101) == (kept and IsrChange(kept, 7, 4))
