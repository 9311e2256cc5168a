"""The choice of a leader and its ISR, compared with the rules in plain words."""

from itertools import combinations

import pytest

from kbroker.controller.pure.leader_election import (
    Election,
    awaits_answer,
    eligible_after,
    first_leader,
    is_proven,
    isr_with_current_epoch,
    next_election,
    unclean_election,
)
from kbroker.metadata.metadata_image import (
    NO_LEADER,
    NO_LOG,
    BrokerInfo,
    DefectReport,
    LogEnd,
    PartitionImage,
    with_silence,
)

REPLICAS = (1, 2, 3)
ALL = {each: BrokerInfo(each, "h", 1, None, 10 + each) for each in REPLICAS}
STATE = PartitionImage(REPLICAS, 1, 4, REPLICAS, 7, 1, 50, (11, 12, 13))


def without(*gone: int) -> dict[int, BrokerInfo]:
    return {each: broker for each, broker in ALL.items() if each not in gone}


def registered_again(*ids: int, **fields: int) -> dict[int, BrokerInfo]:
    return ALL | {each: ALL[each]._replace(epoch=90 + each, **fields) for each in ids}


def test_the_first_leader_is_the_first_live_replica_and_all_live_ones_are_in_sync() -> None:
    assert first_leader((2, 1, 3), {1, 3}) == Election(1, (1, 3))
    assert first_leader((2, 1), {3}) is None


def test_only_a_live_member_of_the_isr_leads_unless_unclean_is_allowed() -> None:
    for live_count in range(4):
        for live in combinations(REPLICAS, live_count):
            brokers = {each: ALL[each] for each in live}
            for isr_count in range(1, 4):
                for isr in combinations(REPLICAS, isr_count):
                    epochs = tuple(ALL[each].epoch for each in isr)
                    lost = STATE._replace(leader_id=NO_LEADER, isr=isr, isr_epochs=epochs)
                    found = next_election(lost, brokers)
                    candidates = [each for each in REPLICAS if each in live and each in isr]
                    if candidates:
                        assert found == Election(candidates[0], tuple(candidates))
                    else:
                        assert found == Election(NO_LEADER, isr)
                    unclean = next_election(lost, brokers, unclean=True)
                    if not candidates and live:
                        assert unclean == Election(live[0], (live[0],), is_unclean=True)


def test_a_dead_follower_leaves_the_isr_and_a_dead_leader_is_replaced() -> None:
    assert next_election(STATE, ALL) == Election(1, REPLICAS)
    assert next_election(STATE, without(3)) == Election(1, (1, 2))
    assert next_election(STATE, without(1)) == Election(2, (2, 3))
    assert next_election(STATE, without(*REPLICAS)) == Election(NO_LEADER, REPLICAS)


def test_a_broker_that_came_back_before_anybody_noticed_must_catch_up_first() -> None:
    """KIP-903: its disk may be new, and the leader still counts it as in sync."""
    assert isr_with_current_epoch(STATE, registered_again(2)) == (1, 3)
    assert next_election(STATE, registered_again(2)) == Election(1, (1, 3))
    assert next_election(STATE, registered_again(1)) == Election(2, (2, 3))
    assert next_election(STATE, registered_again(1, 2, 3)) == Election(1, REPLICAS)
    old = STATE._replace(isr_epochs=())  # written by a program that stores no broker epochs
    assert next_election(old, ALL) == Election(1, REPLICAS)
    assert next_election(old, registered_again(1)) == Election(2, (2, 3))


def test_a_stopping_broker_hands_over_unless_it_is_the_last_one() -> None:
    stopping = ALL | {1: ALL[1]._replace(is_stopping=True)}
    assert next_election(STATE, stopping) == Election(2, (2, 3))
    alone = STATE._replace(isr=(1,), isr_epochs=(11,))
    assert next_election(alone, stopping) == Election(1, (1,))
    one_replica = alone._replace(replicas=(1,))
    assert next_election(one_replica, stopping) == Election(1, (1,))


def test_the_last_member_of_an_isr_does_not_lead_with_an_incomplete_log() -> None:
    """KIP-966: ISR 3 -> 2 -> 1, then the machine of the last member fails."""
    last = STATE._replace(leader_id=NO_LEADER, isr=(3,), isr_epochs=(13,))
    crashed = registered_again(3, crash_epoch=93)
    assert next_election(last, crashed, loses_unsynced=False) == Election(3, (3,))
    assert next_election(last, crashed, loses_unsynced=True) == Election(NO_LEADER, (3,))
    allowed = next_election(last, crashed, loses_unsynced=True, unclean=True)
    assert allowed == Election(3, (3,), is_unclean=True)  # it has more of the log than the others
    new_disk = registered_again(3, directory_epoch=93)
    assert next_election(last, new_disk) == Election(NO_LEADER, (3,))
    one_replica = last._replace(replicas=(3,))
    assert next_election(one_replica, new_disk, loses_unsynced=True) == Election(3, (3,))


def test_a_replica_that_left_a_small_isr_replaces_a_last_member_that_lost_records() -> None:
    assert eligible_after(STATE, (2, 3), min_isr=2) == ()
    two = STATE._replace(leader_id=3, isr=(2, 3), isr_epochs=(12, 13))
    assert eligible_after(two, (3,), min_isr=1) == ()
    assert eligible_after(two, (3,), min_isr=2) == ((2, 12),)
    last = two._replace(isr=(3,), isr_epochs=(13,), eligible=((2, 12),))
    crashed = registered_again(3, crash_epoch=93)
    assert next_election(last, crashed, loses_unsynced=True) == Election(2, (2,))
    both = registered_again(2, 3, crash_epoch=92)
    assert next_election(last, both, loses_unsynced=True) == Election(NO_LEADER, (3,))
    assert eligible_after(last, (3, 1), min_isr=2) == ()


def test_killed_members_compare_two_logs() -> None:
    killed = registered_again(1, 2, 3, kill_epoch=90)
    first = {1: killed[1]._replace(log_end=LogEnd(4, 10))}
    assert next_election(STATE, first).leader_id == NO_LEADER
    assert next_election(STATE, first | {2: killed[2]}).leader_id == NO_LEADER
    assert next_election(STATE, first | {2: killed[2]._replace(log_end=LogEnd(4, 12))}) == (
        Election(2, (2,))
    )
    assert next_election(STATE, first | {3: killed[3]._replace(log_end=LogEnd(4, 10))}) == (
        Election(1, (1, 3))
    )


def test_a_full_disk_leaves_the_isr_only_if_its_minimum_remains() -> None:
    brokers = ALL | {1: ALL[1]._replace(is_full=True)}
    assert next_election(STATE, brokers, min_isr=2) == Election(2, (2, 3))
    assert next_election(STATE, brokers, min_isr=3) == Election(2, (1, 2, 3))


def test_a_killed_member_with_a_longer_log_goes_before_an_eligible_replica() -> None:
    state = STATE._replace(isr=(1,), isr_epochs=(11,), eligible=((2, 12),))
    killed = registered_again(1, kill_epoch=90, log_end=LogEnd(4, 900))[1]
    stopped = registered_again(2, log_end=LogEnd(4, 100))[2]
    assert next_election(state, {1: killed, 2: stopped}) == Election(1, (1,))


def test_a_log_whose_records_are_all_deleted_goes_before_an_older_copy() -> None:
    copy = registered_again(1, kill_epoch=90, log_end=LogEnd(3, 100))[1]
    current = registered_again(2, kill_epoch=90, log_end=LogEnd(-1, 200))[2]
    assert next_election(STATE, {1: copy, 2: current}) == Election(2, (2,))


def reporting(ends, **fields):
    """Return brokers that have registered again and report these ends; None is still awaited."""
    return {
        each: ALL[each]._replace(epoch=90 + each, written_zxid=99, log_end=end, **fields)
        for each, end in ends.items()
    }


def test_a_broker_is_silent_until_it_writes_after_the_own_registration():
    brokers = {each: ALL[each]._replace(written_zxid=at) for each, at in {1: 11, 2: 20}.items()}
    found = with_silence(brokers | {3: ALL[3]}, own_epoch=20)
    assert [each.is_silent for each in found.values()] == [True, False, False]


def test_a_silent_broker_keeps_its_role_but_gets_no_new_one():
    silent = {each: broker._replace(is_silent=True) for each, broker in ALL.items()}
    assert next_election(STATE, ALL | {1: silent[1]}) == Election(1, REPLICAS)
    assert next_election(STATE, without(1) | {2: silent[2]}) == Election(3, (2, 3))
    assert not awaits_answer(STATE, silent | {3: ALL[3]})
    assert awaits_answer(STATE, silent | {3: registered_again(3)[3]})


def test_an_unclean_election_waits_for_all_reports_and_prefers_records():
    empty, short = LogEnd(-1, 0), LogEnd(2, 5)
    awaited = reporting({1: empty, 2: None}, directory_epoch=80)
    assert next_election(STATE, awaited, unclean=True).leader_id == NO_LEADER
    brokers = reporting({1: empty, 2: short, 3: NO_LOG}, directory_epoch=80)
    assert next_election(STATE, brokers, unclean=True) == Election(2, (2,), is_unclean=True)
    brokers[1] = brokers[1]._replace(log_end=LogEnd(-1, 9), defect_report=DefectReport(9, True))
    assert next_election(STATE, brokers, unclean=True).leader_id == 2


def test_logs_that_lack_only_old_records_need_no_operator_once_all_are_known():
    brokers = reporting(dict.fromkeys(REPLICAS, LogEnd(4, 9)), directory_epoch=80)
    assert next_election(STATE, brokers).leader_id == NO_LEADER
    for each, start in {1: 6, 2: 3, 3: 6}.items():
        brokers[each] = brokers[each]._replace(defect_report=DefectReport(start, True))
    assert next_election(STATE, brokers) == Election(2, (2,))
    del brokers[3]
    assert next_election(STATE, brokers).leader_id == NO_LEADER


def test_a_lost_log_beats_a_complete_one_only_if_it_continues_it_or_zkserver_is_older():
    def leader(end, **fields):
        complete = reporting({1: LogEnd(3, 9), 2: LogEnd(3, 9)}, kill_epoch=80)
        return next_election(STATE, complete | reporting({3: end}, directory_epoch=80, **fields))[0]

    assert leader(None) == NO_LEADER
    assert leader(LogEnd(3, 12)) == 3
    assert leader(LogEnd(4, 12)) == 1
    assert leader(LogEnd(4, 12), is_ahead=True) == 3


def test_an_emptied_log_that_missed_an_unclean_election_does_not_beat_records():
    brokers = reporting({1: LogEnd(-1, 1_000), 2: LogEnd(3, 310)}, directory_epoch=80)
    state = STATE._replace(isr=(3,), isr_epochs=())
    assert unclean_election(state, brokers).leader_id == 1
    assert unclean_election(state._replace(unclean_epoch=3), brokers).leader_id == 2
    assert unclean_election(state._replace(unclean_epoch=3, isr=(1,)), brokers).leader_id == 1


# ---- the boundaries of the comparisons ---------------------------------------------------------

SOLE = STATE._replace(isr=(1,), isr_epochs=(11,))


def restarted(broker_id, end=None, **fields):
    """Return a broker that has registered again, and has reported this end of its log."""
    log_end = None if end is None else LogEnd(*end)
    broker = ALL[broker_id]._replace(epoch=90 + broker_id, written_zxid=99, log_end=log_end)
    return {broker_id: broker._replace(**fields)}


def killed(broker_id, end=None, **fields):
    return restarted(broker_id, end, kill_epoch=90, **fields)


def with_loss(broker_id, end, **fields):
    return restarted(broker_id, end, directory_epoch=90, **fields)


def with_full_disks(*ids):
    return {number: broker._replace(is_full=number in ids) for number, broker in ALL.items()}


@pytest.mark.parametrize(("epoch", "expected"), [(10, ()), (11, (1,)), (12, ())])
def test_a_member_is_current_only_with_the_epoch_with_which_it_joined(epoch, expected):
    assert isr_with_current_epoch(SOLE, restarted(1, epoch=epoch)) == expected


@pytest.mark.parametrize(("epoch", "expected"), [(49, (1,)), (50, (1,)), (51, ())])
def test_a_state_without_epochs_vouches_for_the_registrations_up_to_its_own(epoch, expected):
    state = SOLE._replace(isr_epochs=())
    assert isr_with_current_epoch(state, restarted(1, epoch=epoch)) == expected


@pytest.mark.parametrize(("epoch", "expected"), [(10, True), (11, True), (12, False)])
def test_a_kill_or_loss_counts_only_after_the_member_has_joined(epoch, expected):
    for field in ("kill_epoch", "directory_epoch"):
        brokers = restarted(1, **{field: epoch})
        assert is_proven(STATE, brokers[1]) == expected
        assert (next_election(STATE, brokers).leader_id == 1) == expected
    assert not is_proven(SOLE, ALL[2])


def test_a_crash_of_the_machine_loses_nothing_by_default():
    assert next_election(SOLE, restarted(1, crash_epoch=90)) == Election(1, (1,))


@pytest.mark.parametrize(("full", "isr"), [((3,), (1, 2)), ((2, 3), (1,)), (REPLICAS, REPLICAS)])
def test_full_disks_leave_the_isr_while_one_member_remains(full, isr):
    assert next_election(STATE, with_full_disks(*full)) == Election(1, isr)


def test_replicas_that_are_being_added_do_not_count_toward_the_minimum_isr():
    state = STATE._replace(adding_replicas=(3,))
    assert next_election(state, with_full_disks(3), min_isr=3) == Election(1, (1, 2))
    assert eligible_after(state, (1, 2), 3) == eligible_after(state, (1, 2), 1) == ()


@pytest.mark.parametrize(("full", "leader_id"), [((), 2), ((2,), 3), ((2, 3), 2)])
def test_one_eligible_replica_leads_and_one_with_space_is_preferred(full, leader_id):
    brokers = with_full_disks(*full)
    del brokers[1]
    state = SOLE._replace(eligible=((2, 12), (3, 13)))
    assert next_election(state, brokers) == Election(leader_id, (leader_id,))


def test_a_silent_member_does_not_replace_a_handicapped_leader():
    brokers = ALL | {1: ALL[1]._replace(is_silent=True), 2: ALL[2]._replace(is_unreachable=True)}
    assert next_election(STATE._replace(leader_id=2), brokers).leader_id == 3


@pytest.mark.parametrize(("others", "leader_id"), [((), 1), ((2,), NO_LEADER), ((2, 3), NO_LEADER)])
def test_an_unclean_election_is_not_held_among_two_complete_logs(others, leader_id):
    brokers = killed(1, (4, 5))
    for other in others:
        brokers |= killed(other, written_zxid=-1)
    assert next_election(STATE, brokers, unclean=True).leader_id == leader_id


def test_a_sole_member_leads_without_a_report():
    assert next_election(SOLE, killed(1)) == Election(1, (1,))


@pytest.mark.parametrize(
    ("third", "expected"),
    [
        (killed(3, (4, 5)), Election(1, REPLICAS)),
        (killed(3, written_zxid=-1), Election(1, (1, 2))),
        (killed(3, written_zxid=0), Election(NO_LEADER, REPLICAS)),
    ],
)
def test_two_reports_suffice_unless_another_one_will_come(third, expected):
    assert next_election(STATE, killed(1, (4, 5)) | killed(2, (4, 5)) | third) == expected


@pytest.mark.parametrize(("end", "leader_id"), [((4, 4), 1), ((4, 5), 1), ((4, 6), 2)])
def test_once_all_are_back_a_longer_log_with_a_loss_leads_alone(end, leader_id):
    brokers = killed(1, (4, 5)) | with_loss(2, end) | with_loss(3, end)
    assert next_election(STATE, brokers) == Election(leader_id, (leader_id,))


def test_only_one_of_several_equally_damaged_logs_forms_the_isr():
    brokers = {}
    for number in REPLICAS:
        brokers |= with_loss(number, (4, 5), defect_report=DefectReport(2, True))
    assert next_election(STATE, brokers) == Election(1, (1,))


@pytest.mark.parametrize(
    ("directory_epoch", "end", "leader_id"),
    [(10, (5, 9), 1), (11, (5, 9), 1), (12, (5, 9), 2), (12, (-1, 9), 1)],
)
def test_a_log_from_before_a_restore_leads_if_it_is_longer_and_nobody_has_joined_since(
    directory_epoch, end, leader_id
):
    ahead = restarted(2, end, is_ahead=True, directory_epoch=directory_epoch)
    assert next_election(SOLE, killed(1, (4, 5)) | ahead).leader_id == leader_id


@pytest.mark.parametrize("epoch", [0, 1])
def test_a_newer_epoch_beats_a_higher_offset(epoch):
    brokers = restarted(2, (epoch, 9)) | restarted(3, (epoch + 1, 5))
    assert unclean_election(SOLE, brokers).leader_id == 3


def test_a_sound_log_beats_a_damaged_one_with_the_same_end():
    brokers = restarted(2, (4, 5), defect_report=DefectReport(0, True)) | restarted(3, (4, 5))
    assert unclean_election(SOLE, brokers).leader_id == 3


@pytest.mark.parametrize(("unclean_epoch", "leader_id"), [(-1, 3), (0, 2), (1, 2)])
def test_an_emptied_log_beats_records_only_if_no_election_was_unclean(unclean_epoch, leader_id):
    state = SOLE._replace(unclean_epoch=unclean_epoch)
    brokers = restarted(2, (0, 5)) | restarted(3, (-1, 9))
    assert unclean_election(state, brokers).leader_id == leader_id
