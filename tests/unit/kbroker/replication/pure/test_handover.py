"""The leader's side of a handover. Broker 1 leads in leader epoch 3 and partition epoch 7."""

import pytest

from duolog_protocol.types import LeaderAndEpoch
from kbroker.replication.pure.catch_up import Backlog
from kbroker.replication.pure.handover import Handover, HandoverStage, Urgency
from kbroker.replication.pure.partition import Partition

TIMEOUT_MS = 3_000
FETCH_BYTES = 70


class Leader:
    """Each record has one byte. Broker 2 is the slowest follower."""

    def __init__(self, end_offset, copied_offset, urgency=Urgency.OPTIONAL, isr=(1, 2)):
        self.urgency = urgency
        self.state = Partition()
        self.state.lead(LeaderAndEpoch(1, 3), isr, 0, replicas=isr, partition_epoch=7)
        self.state.on_stored(end_offset)
        self.copy(copied_offset)
        self.handover = Handover(3, self.state, self.backlog(), 0, TIMEOUT_MS)

    def backlog(self):
        end_offset = self.state.stored_end_offset
        lag_bytes = end_offset - self.state.replicated_end_offset
        return Backlog(end_offset, end_offset, lag_bytes, lag_bytes <= FETCH_BYTES)

    def copy(self, offset, follower_id=2):
        self.state.on_fetch(follower_id, 1, offset, self.state.stored_end_offset, 0)

    def is_paused_at(self, now_ms, has_zkserver=True):
        self.handover.step(
            self.state, self.backlog(), now_ms, urgency=self.urgency, has_zkserver=has_zkserver
        )
        return self.handover.holds_writes(self.state)

    def race(self, times_ms, *, appended, copied):
        """Append and copy records at each time. Returns when the pause begins, if it does."""
        for now_ms in times_ms:
            self.state.on_stored(self.state.stored_end_offset + appended)
            self.copy(self.state.replicated_end_offset + copied)
            self.handover.on_requested(now_ms)
            if self.is_paused_at(now_ms):
                return now_ms
        return None

    def isr_at(self, now_ms, removed=(), fit=(2, 3)):
        self.is_paused_at(now_ms)
        change = self.handover.leave_behind(self.state, now_ms, removed=removed, fit=fit)
        return (change or self.state).isr

    def offer(self, requested_epoch=7):
        return self.handover.offer(self.state, requested_epoch)


def test_writes_pause_when_the_follower_is_close_and_leadership_moves_once_it_has_all():
    leader = Leader(100, copied_offset=10)
    assert not leader.is_paused_at(0)

    leader.state.on_stored(105)
    leader.copy(100)
    assert leader.is_paused_at(10)
    assert leader.offer() is None

    leader.copy(105)
    assert leader.offer(requested_epoch=8) is None
    assert leader.offer() == 7


def test_a_leader_does_not_pause_writes_for_a_dead_follower():
    leader = Leader(100, copied_offset=10)
    assert not any(leader.is_paused_at(now_ms) for now_ms in (0, 1_000, 2_999, 3_000))
    assert leader.handover.stage is HandoverStage.ENDED


def test_writes_continue_until_the_follower_needs_only_half_a_second_to_catch_up():
    leader = Leader(1_500, copied_offset=0, urgency=Urgency.REQUIRED)
    assert leader.race(range(100, 10_000, 100), appended=0, copied=10) is None
    assert leader.handover.delay_ms_per_byte == 0
    assert leader.race(range(10_000, 20_000, 100), appended=0, copied=10) == 14_500


def test_a_requested_election_neither_pauses_nor_throttles_a_fast_producer():
    leader = Leader(1_000, copied_offset=0)
    assert leader.race(range(100, 30_000, 100), appended=20, copied=10) is None
    assert leader.handover.delay_ms_per_byte == 0


def test_a_reassignment_throttles_producers_ever_harder_and_finally_pauses_writes():
    leader = Leader(1_000, copied_offset=0, urgency=Urgency.REQUIRED)
    leader.race([1_000], appended=200, copied=100)
    assert leader.handover.delay_ms_per_byte == 20
    leader.race([2_000], appended=200, copied=100)
    assert leader.handover.delay_ms_per_byte == 40

    assert leader.race(range(3_000, 30_000, 1_000), appended=200, copied=100) == 12_000
    assert leader.is_paused_at(14_999)
    assert not leader.is_paused_at(15_000)  # the follower has stopped


def test_writes_resume_if_the_follower_catches_up_more_slowly_than_estimated():
    leader = Leader(100, copied_offset=0)
    assert leader.race([100], appended=0, copied=60) == 100
    assert leader.is_paused_at(1_599)
    assert not leader.is_paused_at(1_600)
    assert leader.race([2_000], appended=0, copied=40) == 2_000


def test_a_handover_backs_off_after_pausing_writes_twice_without_the_isr_catching_up():
    leader = Leader(100, copied_offset=0)
    assert leader.race([100], appended=0, copied=60) == 100
    assert not leader.is_paused_at(1_600)
    assert leader.race([1_700, 1_800], appended=50, copied=50) == 1_800
    assert leader.is_paused_at(3_299)
    assert not leader.is_paused_at(3_300)
    assert leader.race(range(3_700, 40_000, 100), appended=50, copied=50) == 33_300


def test_an_overdue_shutdown_pauses_writes_only_if_they_keep_a_follower_from_catching_up():
    leader = Leader(1_000, copied_offset=0, urgency=Urgency.OVERDUE)
    assert leader.race([1_000, 2_000], appended=5, copied=100) is None
    assert leader.race([3_000], appended=50, copied=100) == 3_000
    assert leader.is_paused_at(5_000)


def test_a_slow_replica_being_reassigned_away_leaves_the_isr_if_enough_others_remain():
    leader = Leader(100, copied_offset=10, urgency=Urgency.REQUIRED, isr=(1, 2, 3))
    leader.copy(100, follower_id=3)
    assert leader.isr_at(400, removed=(1, 2)) == (1, 2, 3)
    assert leader.isr_at(600, removed=(1, 3)) == (1, 2, 3)
    assert leader.isr_at(600, removed=(1, 2)) == (1, 3)
    leader.state.on_min_isr(3)
    assert leader.isr_at(600, removed=(1, 2)) == (1, 2, 3)


def test_an_overdue_shutdown_keeps_only_the_most_complete_electable_follower_in_the_isr():
    leader = Leader(100, copied_offset=10, urgency=Urgency.STOPPING, isr=(1, 2, 3))
    leader.copy(50, follower_id=3)
    assert leader.isr_at(1_000) == (1, 2, 3)
    leader.urgency = Urgency.OVERDUE
    assert leader.isr_at(1_000) == (1, 3)
    assert leader.isr_at(1_000, fit=(2,)) == (1, 2)
    assert leader.isr_at(1_000, fit=()) == (1, 2, 3)


def test_a_handover_goes_ahead_if_a_follower_is_always_one_slow_sync_behind():
    leader = Leader(10, copied_offset=0)
    assert leader.race(range(1_200, 30_000, 1_200), appended=10, copied=10) == 1_200


def test_an_overdue_shutdown_briefly_keeps_a_nearly_caught_up_follower_in_the_isr():
    leader = Leader(100, copied_offset=0, urgency=Urgency.OVERDUE, isr=(1, 2, 3))
    leader.copy(100, follower_id=3)
    assert leader.race([400], appended=0, copied=60) == 400
    assert leader.isr_at(1_899) == (1, 2, 3)
    assert leader.isr_at(1_900) == (1, 3)


def stopping_leader(min_isr, backlog):
    """Follower 2 stores 10 records every 1.2 s, while 11 arrive. Follower 3 has them all."""
    leader = Leader(backlog, copied_offset=0, urgency=Urgency.STOPPING, isr=(1, 2, 3))
    leader.state.on_min_isr(min_isr)
    leader.copy(backlog, follower_id=3)
    for now_ms in 1_200, 2_400:
        assert leader.race([now_ms], appended=11, copied=10) is None
        leader.copy(leader.state.stored_end_offset, follower_id=3)
    leader.urgency = Urgency.OVERDUE
    return leader


def test_an_overdue_shutdown_pauses_writes_for_a_slow_follower_needed_for_min_isr():
    leader = stopping_leader(min_isr=2, backlog=10)
    assert leader.isr_at(3_000) == (1, 2, 3)
    assert leader.race([3_600], appended=0, copied=1) == 3_600

    # A follower that then slows down cannot hold the stop up for long.
    for now_ms, isr in (7_000, (1, 2, 3)), (10_099, (1, 2, 3)), (10_100, (1, 3)):
        leader.handover.on_requested(now_ms)
        assert leader.is_paused_at(now_ms)
        leader.race([now_ms], appended=0, copied=3)
        assert leader.isr_at(now_ms) == isr


@pytest.mark.parametrize(
    ("first_urgency", "isr"), [(Urgency.STOPPING, (1, 2, 3)), (Urgency.OVERDUE, (1, 3))]
)
def test_a_shutdown_waits_only_once_for_a_follower_needed_for_min_isr(first_urgency, isr):
    leader = Leader(10, copied_offset=0, urgency=first_urgency, isr=(1, 2, 3))
    leader.state.on_min_isr(2)
    leader.copy(10, follower_id=3)
    leader.is_paused_at(0)

    leader.urgency = Urgency.OVERDUE
    leader.handover.on_requested(3_000)
    assert leader.isr_at(3_999) == isr
    assert leader.isr_at(4_000) == (1, 3)


def test_an_overdue_shutdown_keeps_a_follower_needed_for_min_isr_that_is_one_fetch_behind():
    assert stopping_leader(min_isr=2, backlog=60).isr_at(3_000) == (1, 2, 3)


def test_an_overdue_shutdown_removes_a_far_behind_or_unneeded_slow_follower_from_the_isr():
    assert stopping_leader(min_isr=2, backlog=100).isr_at(3_000) == (1, 3)
    assert stopping_leader(min_isr=1, backlog=10).isr_at(3_000) == (1, 3)
    assert stopping_leader(min_isr=3, backlog=10).isr_at(3_000) == (1, 3)


def test_a_leader_cancels_an_expired_handover_in_zkserver_before_it_resumes_writes():
    leader = Leader(5, copied_offset=5)
    assert leader.is_paused_at(0) and leader.offer() == 7
    assert leader.is_paused_at(3_000) and leader.offer() is None

    change = leader.state.renewal()
    leader.state.begin_change(change)
    leader.state.end_change(change, change.isr, 8)
    assert not leader.is_paused_at(3_001)


def test_writes_resume_after_an_expired_handover_even_if_zkserver_is_unreachable():
    leader = Leader(5, copied_offset=5)
    assert leader.is_paused_at(0) and leader.offer() == 7
    assert leader.is_paused_at(3_000)
    assert not leader.is_paused_at(6_000, has_zkserver=False)


def test_writes_stay_paused_during_a_brief_disconnection_from_zkserver():
    leader = Leader(5, copied_offset=5)
    assert leader.is_paused_at(0) and leader.offer() == 7
    assert leader.is_paused_at(3_000) and leader.is_paused_at(7_000)
    assert leader.is_paused_at(9_999, has_zkserver=False)
    assert not leader.is_paused_at(10_000, has_zkserver=False)


def test_a_leader_that_may_have_been_replaced_pauses_writes_while_it_awaits_metadata():
    leader = Leader(5, copied_offset=5)
    assert leader.is_paused_at(0) and leader.offer() == 7
    assert all(leader.is_paused_at(now_ms) for now_ms in (3_000, 6_000, 32_999))
    assert not leader.is_paused_at(33_000)


def test_a_handover_for_a_future_leader_epoch_pauses_writes_in_that_epoch_but_not_the_next():
    state = Partition()
    handover = Handover(3, state, Backlog(0, 0, 0), 0, TIMEOUT_MS)
    handover.step(state, Backlog(0, 0, 0), 0, urgency=Urgency.OPTIONAL, has_zkserver=True)
    assert handover.offer(state, 7) == 7

    state.lead(LeaderAndEpoch(1, 3), (1,), 0)
    assert handover.holds_writes(state)
    state.lead(LeaderAndEpoch(1, 4), (1,), 0)
    assert not handover.holds_writes(state)
