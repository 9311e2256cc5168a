"""Fast leader election with one server, with several, and on a random network."""

import pytest

from zkserver.wire.quorum_messages import Notification, PeerState, Vote
from zkserver.zab.election import NO_VOTE, Decision, Looking, reply_to_looking
from zkserver.zab.members import Member
from zkserver.zab.membership import Membership
from zkserver.zab.peer_config import PeerConfig
from zkserver.zab.quorum import Quorums

from .election_support import NEVER, Elector, Electorate, Ensemble, config_of

LOOKING, FOLLOWING = PeerState.LOOKING, PeerState.FOLLOWING
LEADING, OBSERVING = PeerState.LEADING, PeerState.OBSERVING
WAIT_MS = PeerConfig(1, frozenset({1})).finalize_wait_ms
FIRST_MS = PeerConfig(1, frozenset({1})).notification_first_ms
SOME_MEMBERS = (Member(1, "a", 1),)
LAST_MS = PeerConfig(1, frozenset({1})).notification_last_ms


def vote(server_id: int, zxid: int = 0, epoch: int = 1) -> Vote:
    return Vote(epoch, zxid, server_id)


def looking(
    server_id: int,
    voter_count: int = 3,
    zxid: int = 0,
    election_round: int = 1,
    *,
    accepts_outsiders: bool = False,
) -> Looking:
    """Start an election on one server and discard its first notifications."""
    config = config_of(server_id, set(range(1, voter_count + 1)), {9})
    membership = Membership(config.voters, config.observers, members=SOME_MEMBERS)
    may_lead = server_id in config.voters
    own_vote = vote(server_id, zxid, epoch=1 if may_lead else 0)
    role = Looking(
        config,
        membership,
        NEVER,
        own_vote,
        election_round,
        0,
        may_lead=may_lead,
        accepts_outsiders=accepts_outsiders,
    )
    role.start()
    role.take_notifications()
    return role


def sent(role: Looking) -> dict[int, Notification]:
    return {each.server_id: each.notification for each in role.take_notifications()}


def notification(named: Vote, in_round: int) -> Notification:
    """Return the notification of a server in an election whose log lists the members."""
    return Notification(LOOKING, named, in_round, True)


def receive(
    role: Looking, sender_id: int, state: PeerState, named: Vote, in_round: int = 1
) -> None:
    role.on_notification(sender_id, Notification(state, named, in_round), 0)


# --- Several servers ------------------------------------------------------------------------------


def test_three_servers_elect_the_best_one_immediately() -> None:
    ensemble = Ensemble({1: vote(1, 7), 2: vote(2, 9), 3: vote(3, 8)})
    ensemble.start(1, 2, 3)
    assert ensemble.leaders() == {1: 2, 2: 2, 3: 2}


def test_votes_are_ordered_by_epoch_then_zxid_then_id() -> None:
    ensemble = Ensemble({1: vote(1, 2, epoch=3), 2: vote(2, 9, epoch=2), 3: vote(3, 1, epoch=3)})
    ensemble.start(1, 2, 3)
    assert ensemble.leaders() == {1: 1, 2: 1, 3: 1}


def test_single_voter_elects_itself() -> None:
    ensemble = Ensemble({1: vote(1)})
    ensemble.start(1)
    assert ensemble.leaders() == {1: 1}


def test_servers_with_a_quorum_of_votes_wait_briefly_for_a_better_candidate() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3, 5)})
    ensemble.start(1, 2)
    ensemble.advance(WAIT_MS - 1)
    assert ensemble.leaders() == {1: 0, 2: 0, 3: 0}
    ensemble.start(3)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3}


def test_late_server_follows_the_elected_leader_even_if_it_is_better() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3, 5)})
    ensemble.start(1, 2)
    ensemble.advance(WAIT_MS)
    assert ensemble.leaders() == {1: 2, 2: 2, 3: 0}
    ensemble.start(3)
    assert ensemble.leaders() == {1: 2, 2: 2, 3: 2}


def test_late_server_takes_over_the_election_round_number_of_the_established_leader() -> None:
    """The late server is in round 5, the others were in round 1."""
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3, 5)})
    ensemble.start(1, 2)
    ensemble.advance(WAIT_MS)
    for each in (1, 2):
        ensemble.electors[each].lead_epoch(6)
    joiner = ensemble.electors[3]
    joiner.election_round = 4
    ensemble.start(3)
    assert joiner.settled == Notification(FOLLOWING, vote(2, epoch=6), 1)


def test_five_servers_elect_a_leader_with_two_down_but_not_with_three() -> None:
    ensemble = Ensemble({each: vote(each) for each in range(1, 6)})
    ensemble.start(1, 3)
    ensemble.advance(1_000)
    assert set(ensemble.leaders().values()) == {0}
    ensemble.start(2)
    ensemble.advance(WAIT_MS)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3, 4: 0, 5: 0}


def test_servers_adopt_the_highest_round() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3)})
    ensemble.electors[1].election_round = 5
    ensemble.start(1, 2, 3)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3}
    assert {each.election_round for each in ensemble.electors.values()} == {6}


def test_lost_notifications_are_sent_again() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3)})
    ensemble.lossy = {(a, b) for a in (1, 2, 3) for b in (1, 2, 3)}
    ensemble.start(1, 2, 3)
    ensemble.advance(FIRST_MS - 1)
    assert set(ensemble.leaders().values()) == {0}
    ensemble.lossy.clear()
    ensemble.advance(1)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3}


def test_two_servers_that_cannot_reach_each_other_learn_votes_from_the_third() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3)})
    ensemble.lossy = {(1, 3), (3, 1)}
    ensemble.start(1, 2, 3)
    assert ensemble.leaders() == {1: 0, 2: 3, 3: 0}
    ensemble.advance(WAIT_MS)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3}


def test_observer_follows_the_elected_leader() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3), 4: None}, frozenset({4}))
    ensemble.electors[4].election_round = 8
    ensemble.start(4, 1, 2, 3)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3, 4: 3}
    assert ensemble.electors[4].settled == Notification(OBSERVING, vote(3), 1)


def test_late_observer_finds_the_leader() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 3: vote(3), 4: None}, frozenset({4}))
    ensemble.start(1, 2, 3)
    ensemble.start(4)
    assert ensemble.leaders()[4] == 3


def test_one_voter_and_two_observers_elect_no_leader() -> None:
    ensemble = Ensemble({1: vote(1), 2: vote(2), 4: None, 5: None}, frozenset({4, 5}))
    ensemble.start(1, 4, 5)
    ensemble.advance(500)
    assert set(ensemble.leaders().values()) == {0}


def test_server_that_is_not_a_voter_in_its_own_log_still_votes() -> None:
    """Its log may lack the change that made it a voter, and the others may need its vote."""
    ensemble = Ensemble({2: vote(2, 9), 6: None})
    ensemble.electors[6] = Elector(config_of(6, {1, 2}, {4}), None)
    ensemble.electors[6].unsaid_vote = vote(6, 8)
    ensemble.start(6, 2)
    ensemble.advance(FIRST_MS)  # Then server 6 asks again. Server 1 is down.
    assert ensemble.leaders() == {2: 2, 6: 2}


def test_server_votes_for_a_candidate_missing_from_its_member_list_only_if_allowed() -> None:
    """The log of server 2 still has the voters {1, 2, 3}; servers 4 and 5 have replaced 1."""
    ensemble = Ensemble({2: vote(2, 5), 3: vote(3, 9), 4: vote(4, 9), 5: vote(5, 7)})
    ensemble.electors[2] = Elector(config_of(2, {1, 2, 3}, set()), vote(2, 5))
    for each in ensemble.electors.values():
        each.members = SOME_MEMBERS
    ensemble.start(2, 3, 4)
    ensemble.advance(LAST_MS)
    assert ensemble.leaders() == {2: 0, 3: 0, 4: 0, 5: 0}
    ensemble.electors[2].accepts_outsiders = True
    ensemble.start(2)
    ensemble.advance(WAIT_MS)
    assert ensemble.leaders() == {2: 4, 3: 4, 4: 4, 5: 0}


def test_non_voter_with_a_longer_log_does_not_prevent_the_election_of_a_voter() -> None:
    """According to the log of server 4, the voters are 4, 5 and 6. 5 and 6 are down."""
    ensemble = Ensemble({1: vote(1, 5), 2: vote(2, 5), 3: vote(3, 4), 4: vote(4, 9)})
    for each in (1, 2, 3):
        ensemble.electors[each] = Elector(config_of(each, {1, 2, 3}, {4}), vote(each, 5))
    ensemble.electors[4] = Elector(config_of(4, {4, 5, 6}, {1, 2, 3}), vote(4, 9), 7)
    ensemble.start(4, 1, 2, 3)
    assert ensemble.leaders() == {1: 3, 2: 3, 3: 3, 4: 0}


def test_non_member_is_not_elected_if_member_lists_come_only_from_the_settings() -> None:
    """Servers 4 and 5 are about to join and listed only in their own settings. A quorum of these
    five and one of the three real members may have no server in common."""
    ensemble = Ensemble({each: vote(each) for each in (1, 4, 5)})
    for each in (4, 5):
        ensemble.electors[each] = Elector(config_of(each, {1, 2, 3, 4, 5}, set()), vote(each))
    ensemble.electors[1] = Elector(config_of(1, {1, 2, 3}, set()), vote(1))
    for each in ensemble.electors.values():
        each.accepts_outsiders = True
    ensemble.start(1, 4, 5)
    ensemble.advance(2 * LAST_MS)
    assert set(ensemble.leaders().values()) == {0}


def test_server_votes_for_a_non_member_whose_member_list_comes_from_its_log() -> None:
    """Servers 1 and 4 have logged that 4 is a member. 1 is down, and 3 has an empty disk. Server 3
    votes for 4 only after 4 itself has reported that its log lists the members."""
    ensemble = Ensemble({each: vote(each, 9 if each == 4 else 5) for each in (2, 4)})
    ensemble.electors[2].config = config_of(2, {1, 2, 3, 4}, set())
    ensemble.electors[4].config = config_of(4, {1, 2, 3, 4}, set())
    ensemble.electors[3] = Elector(config_of(3, {1, 2, 3}, set()), vote(3, 0, epoch=0))
    for each in (2, 4):
        ensemble.electors[each].members = SOME_MEMBERS
    for elector in ensemble.electors.values():
        elector.accepts_outsiders = True
    ensemble.lossy.add((4, 3))
    ensemble.start(2, 3, 4)
    ensemble.advance(2 * LAST_MS)
    assert set(ensemble.leaders().values()) == {0}
    ensemble.lossy.clear()
    ensemble.advance(LAST_MS + WAIT_MS)
    assert ensemble.leaders() == {2: 4, 3: 4, 4: 4}


def test_removed_server_does_not_vote_for_a_server_with_less_history() -> None:
    """Server 3 lacks the change that removed 2 and 3. As the leader it would give up, because 2 has
    more history."""
    ensemble = Ensemble({2: None, 3: vote(3, 8)})
    ensemble.electors[2] = Elector(config_of(2, {1, 4, 5}, set()), None)
    ensemble.electors[2].unsaid_vote = vote(2, 9)
    ensemble.electors[3] = Elector(config_of(3, {1, 2, 3}, set()), vote(3, 8))
    for each in ensemble.electors.values():
        each.members = SOME_MEMBERS
        each.accepts_outsiders = True
    ensemble.start(2, 3)
    ensemble.advance(2 * LAST_MS)
    assert set(ensemble.leaders().values()) == {0}


@pytest.mark.parametrize("leader_id", [3, 7])
def test_server_follows_its_candidate_as_soon_as_that_candidate_reports_leading(
    leader_id: int,
) -> None:
    """It has a quorum according to its own log. Our log may be too old to confirm that."""
    role = looking(1, 5, accepts_outsiders=True)
    named = vote(leader_id, 8)
    receive(role, leader_id, LEADING, named)
    receive(role, leader_id, LOOKING, named, in_round=4)
    receive(role, leader_id, LEADING, named, in_round=3)
    receive(role, leader_id, LEADING, vote(leader_id, 7), in_round=4)
    assert role.decision() is None
    receive(role, leader_id, LEADING, named, in_round=4)
    assert role.decision() == Decision(leader_id, named, 4)


def test_server_finds_the_leader_through_a_follower_that_is_not_in_its_member_list() -> None:
    role = looking(1)
    receive(role, 7, FOLLOWING, vote(8))
    assert sent(role) == {8: notification(vote(1), 1)}
    receive(role, 8, LEADING, vote(8, epoch=NEVER))
    assert role.decision() == Decision(8, vote(8, epoch=NEVER), 1)


def test_non_member_that_has_sent_a_vote_receives_every_change_of_our_vote() -> None:
    role = looking(1)
    receive(role, 7, LOOKING, vote(1))
    assert sent(role) == {7: notification(vote(1), 1)}
    receive(role, 3, LOOKING, vote(3))
    assert sent(role).keys() == {2, 3, 7, 9}


# --- One server -----------------------------------------------------------------------------------


def test_better_vote_is_adopted_and_sent_to_all() -> None:
    role = looking(1, 5)
    receive(role, 3, LOOKING, vote(3))
    assert role.vote == vote(3)
    assert sent(role) == dict.fromkeys([2, 3, 4, 5, 9], notification(vote(3), 1))


def test_server_replies_to_a_worse_vote_but_not_to_an_equal_one() -> None:
    role = looking(2, 5)
    receive(role, 1, LOOKING, vote(1))
    assert sent(role) == {1: notification(vote(2), 1)}
    receive(role, 1, LOOKING, vote(2))
    assert sent(role) == {}


def test_server_that_joins_a_higher_round_drops_its_vote_of_the_previous_round() -> None:
    """The vote of the previous round may be for a server that is down."""
    role = looking(2, 5)
    receive(role, 5, LOOKING, vote(5))
    receive(role, 4, LOOKING, vote(5))
    receive(role, 1, LOOKING, vote(1), in_round=2)
    assert (role.vote, role.election_round) == (vote(2), 2)
    assert sent(role) == dict.fromkeys([1, 3, 4, 5, 9], notification(vote(2), 2))
    receive(role, 3, LOOKING, vote(3), in_round=7)
    assert (role.vote, role.election_round) == (vote(3), 7)


def test_votes_of_the_previous_round_are_forgotten() -> None:
    role = looking(1, 5)
    receive(role, 5, LOOKING, vote(5))
    receive(role, 4, LOOKING, vote(5), in_round=2)
    role.on_timer(WAIT_MS)
    assert role.decision() is None


@pytest.mark.parametrize("last", [NO_VOTE, vote(2, 8), vote(3, 8)])
def test_all_servers_drop_the_vote_for_a_candidate_that_withdraws(last: Vote) -> None:
    """Server 2 has this vote from server 1 only and would otherwise keep it."""
    role, other = looking(1), looking(2)
    for each in (role, other):
        receive(each, 3 if each is role else 1, LOOKING, vote(3, 9))
        each.take_notifications()
    receive(role, 2, LOOKING, last)
    assert role.vote == vote(3, 9), "a message of another server must not withdraw it"
    role.take_notifications()
    receive(role, 3, LOOKING, last)
    said = sent(role)
    assert said == dict.fromkeys([2, 3, 9], notification(vote(1), 2))
    other.on_notification(1, said[2], 0)
    assert sent(other)[1] == notification(vote(2), 2)


@pytest.mark.parametrize("last", [NO_VOTE, vote(2)])
def test_candidates_notification_from_an_older_round_does_not_cancel_our_vote(last: Vote) -> None:
    """The vote has arrived through server 2, before an older message of the candidate itself."""
    role = looking(1)
    receive(role, 2, LOOKING, vote(3, 9), in_round=4)
    receive(role, 3, LOOKING, last, in_round=3)
    assert (role.vote, role.election_round) == (vote(3, 9), 4)


def test_observer_asks_for_votes_again_when_its_candidate_withdraws() -> None:
    role = looking(9)
    receive(role, 3, LOOKING, vote(3, 9), in_round=4)
    receive(role, 3, LOOKING, NO_VOTE, in_round=5)
    assert sent(role) == dict.fromkeys([1, 2, 3], notification(NO_VOTE, 5))
    receive(role, 2, LOOKING, vote(2), in_round=4)
    assert role.vote == vote(2) and role.decision() is None


def test_vote_of_a_lower_round_is_answered_but_not_counted() -> None:
    role = looking(1, election_round=4)
    receive(role, 2, LOOKING, vote(2), in_round=3)
    assert role.vote == vote(1) and sent(role) == {2: notification(vote(1), 4)}


def test_better_vote_cancels_the_decision_timer() -> None:
    role = looking(2, 5)
    for each in (1, 3):
        receive(role, each, LOOKING, vote(2) if each == 1 else vote(3))
    receive(role, 1, LOOKING, vote(3))
    assert role.deadline_ms() == WAIT_MS
    receive(role, 4, LOOKING, vote(4))
    assert role.deadline_ms() == FIRST_MS
    role.on_timer(WAIT_MS)
    assert role.decision() is None


def test_switching_to_a_better_vote_that_has_a_quorum_restarts_the_finalize_wait() -> None:
    role = looking(1)
    receive(role, 2, LOOKING, vote(2))
    assert role.deadline_ms() == WAIT_MS
    role.on_notification(3, Notification(LOOKING, vote(3), 1), WAIT_MS - 5)
    assert role.deadline_ms() == WAIT_MS - 5 + WAIT_MS


def test_finalize_wait_is_cancelled_when_our_vote_loses_its_quorum() -> None:
    role = looking(3)
    receive(role, 1, LOOKING, vote(3))
    assert role.deadline_ms() == WAIT_MS
    receive(role, 1, LOOKING, vote(1))
    assert role.deadline_ms() == FIRST_MS


def test_interval_of_notifications_doubles_up_to_its_limit() -> None:
    role = looking(1, 5)
    silences_ms, now_ms = [], 0
    for _ in range(8):
        silences_ms.append(role.deadline_ms() - now_ms)
        now_ms = role.deadline_ms()
        role.on_timer(now_ms - 1)
        assert sent(role) == {}
        role.on_timer(now_ms)
        assert sent(role).keys() == {2, 3, 4, 5, 9}
    assert silences_ms[:4] == [FIRST_MS, 2 * FIRST_MS, 4 * FIRST_MS, 8 * FIRST_MS]
    assert silences_ms[-2:] == [LAST_MS, LAST_MS]
    role.on_notification(2, Notification(LOOKING, vote(2), 1), now_ms)
    assert role.deadline_ms() - now_ms == FIRST_MS  # A new vote is repeated soon.


@pytest.mark.parametrize("in_round", [1, 3, 8])
def test_leader_reported_by_a_quorum_is_followed_only_if_it_confirms_that_it_leads(
    in_round: int,
) -> None:
    """The leader may be down without their knowledge (ZooKeeper `checkLeader`)."""
    role = looking(5, 5, election_round=3)
    led = vote(2, epoch=6)
    for each in (1, 3, 4):
        receive(role, each, FOLLOWING, led, in_round)
    role.on_timer(WAIT_MS)
    assert role.decision() is None
    receive(role, 2, LOOKING, vote(2), in_round)
    assert role.decision() is None
    receive(role, 2, LEADING, led, in_round)
    assert role.decision() == Decision(2, led, in_round)


def test_server_that_claims_to_lead_is_followed_only_once_a_quorum_follows_it() -> None:
    role = looking(5, 5)
    receive(role, 2, LEADING, vote(2, epoch=6), in_round=8)
    receive(role, 1, FOLLOWING, vote(2, epoch=6), in_round=8)
    assert role.decision() is None
    # A follower that has started a new election does not count.
    receive(role, 1, LOOKING, vote(1), in_round=1)
    receive(role, 3, FOLLOWING, vote(2, epoch=6), in_round=8)
    assert role.decision() is None
    receive(role, 4, FOLLOWING, vote(2, epoch=6), in_round=8)
    assert role.decision() == Decision(2, vote(2, epoch=6), 8)


@pytest.mark.parametrize(("led_epoch", "is_followed"), [(3, False), (4, True), (6, True)])
def test_server_follows_a_leader_below_its_accepted_epoch_only_after_a_timeout(
    led_epoch: int, is_followed: bool
) -> None:
    config = config_of(5, {1, 2, 3, 4, 5}, set())
    membership = Membership(config.voters, config.observers, members=SOME_MEMBERS)
    role = Looking(config, membership, 7, vote(5, epoch=4), 1, 0, may_lead=True)
    role.start()
    led = vote(2, epoch=led_epoch)
    receive(role, 2, LEADING, led, in_round=8)
    role.on_timer(FIRST_MS - 1)
    assert role.decision() is None
    role.on_timer(FIRST_MS)
    assert role.decision() == (Decision(2, led, 8) if is_followed else None)


@pytest.mark.parametrize(
    ("logged_count", "followers", "is_followed"), [(5, [1], True), (3, [], False), (7, [1], False)]
)
def test_server_with_a_log_from_another_ensemble_follows_the_leader_of_this_ensemble(
    logged_count: int, followers: list[int], is_followed: bool
) -> None:
    logged = Membership(frozenset(range(1, logged_count + 1)), frozenset(), members=SOME_MEMBERS)
    role = Looking(config_of(3, {1, 2, 3}, set()), logged, 7, vote(3, epoch=7), 1, 0, may_lead=True)
    role.start()
    receive(role, 2, LEADING, vote(2), in_round=8)
    for server_id in followers:
        receive(role, server_id, FOLLOWING, vote(2), in_round=8)

    role.on_timer(FIRST_MS)
    assert role.decision() == (Decision(2, vote(2), 8) if is_followed else None)


def test_reported_leader_is_not_followed_if_it_follows_another_server_itself() -> None:
    role = looking(5, 5)
    receive(role, 2, FOLLOWING, vote(3))
    for each in (1, 3, 4):
        receive(role, each, FOLLOWING, vote(2), in_round=8)
    assert role.decision() is None


def test_followers_from_a_leaders_older_epoch_do_not_count_toward_its_quorum() -> None:
    """They have not followed this leader since it was elected again."""
    role = looking(5, 5)
    receive(role, 2, LEADING, vote(2, epoch=6), in_round=8)
    for each in (1, 3, 4):
        receive(role, each, FOLLOWING, vote(2, epoch=5), in_round=7)
    assert role.decision() is None


def test_votes_of_this_round_do_not_count_for_a_leader_elected_in_another_round() -> None:
    role = looking(5, 5)
    for each in (1, 3, 4):
        receive(role, each, LOOKING, vote(2))
    receive(role, 2, LEADING, vote(2), in_round=8)
    assert role.decision() is None


def test_follower_that_chose_us_in_an_earlier_round_counts_toward_our_quorum() -> None:
    """It starts no new election while it waits, and this server needs both votes."""
    role = looking(3, 5, zxid=9, election_round=4)
    receive(role, 1, FOLLOWING, vote(3, 9), in_round=3)
    receive(role, 4, FOLLOWING, vote(3, 8), in_round=3)
    assert role.deadline_ms() == FIRST_MS
    receive(role, 2, LOOKING, vote(3, 9), in_round=5)
    role.on_timer(WAIT_MS)
    assert role.decision() == Decision(3, vote(3, 9), 5)


def test_withdrawn_candidate_repeats_its_withdrawal_to_non_members_that_vote_for_it() -> None:
    """Server 5 is not in the log of server 1, so it has not received the withdrawal."""
    config = config_of(1, {1, 2, 3}, set())
    membership = Membership(config.voters, config.observers, members=SOME_MEMBERS)
    role = Looking(config, membership, NEVER, vote(1), 4, 0, may_lead=False)
    role.start()
    assert sent(role).keys() == {2, 3}
    for _ in range(2):
        receive(role, 2, LOOKING, vote(1, 9), in_round=8)
        receive(role, 5, LOOKING, vote(1, 9), in_round=8)
    assert sent(role) == {5: notification(NO_VOTE, 8)}


def test_follower_from_another_round_does_not_count_as_a_vote_in_this_round() -> None:
    role = looking(3)
    receive(role, 1, FOLLOWING, vote(3), in_round=8)
    assert role.deadline_ms() == FIRST_MS
    receive(role, 1, LOOKING, vote(3))
    assert role.deadline_ms() == WAIT_MS
    receive(role, 1, FOLLOWING, vote(2, epoch=6), in_round=8)  # It follows its leader again.
    assert role.deadline_ms() == FIRST_MS


def test_a_looking_server_counts_all_followers_in_the_leaders_epoch_as_its_quorum() -> None:
    role = looking(5, 5)
    receive(role, 2, LEADING, vote(2, 10, epoch=6), in_round=8)
    receive(role, 1, FOLLOWING, vote(2, 11, epoch=5), in_round=8)
    receive(role, 3, FOLLOWING, vote(2, 12, epoch=6), in_round=9)
    assert role.decision() is None
    receive(role, 4, FOLLOWING, vote(2, 13, epoch=6), in_round=7)
    assert role.decision() == Decision(2, vote(2, 10, epoch=6), 8)


def test_looking_and_following_servers_of_the_same_round_form_a_quorum_together() -> None:
    """The better vote of this server arrives too late."""
    role = looking(5, 5)
    receive(role, 1, LOOKING, vote(2))
    receive(role, 3, FOLLOWING, vote(2))
    assert role.decision() is None
    receive(role, 2, LEADING, vote(2))
    assert role.decision() == Decision(2, vote(2), 1)


def test_server_that_already_follows_us_counts_as_a_vote_for_us() -> None:
    role = looking(3)
    receive(role, 1, FOLLOWING, vote(3))
    role.on_timer(WAIT_MS)
    assert role.decision() == Decision(3, vote(3), 1)


@pytest.mark.parametrize("in_round", [1, 2])
def test_server_leads_when_a_quorum_follows_it_only_if_they_are_in_its_election_round(
    in_round: int,
) -> None:
    """Followers of another round refer to this server before its restart."""
    role = looking(1, 5)
    receive(role, 5, LOOKING, vote(5))
    for each in (2, 3, 4):
        receive(role, each, FOLLOWING, vote(1), in_round)
    assert role.decision() == (Decision(1, vote(1), 1) if in_round == 1 else None)


def test_decision_is_final() -> None:
    role = looking(3)
    receive(role, 1, LOOKING, vote(3))
    receive(role, 2, LOOKING, vote(3))
    decided = role.decision()
    assert decided == Decision(3, vote(3), 1)
    receive(role, 2, LOOKING, vote(2, 99), in_round=2)
    role.on_timer(10 * LAST_MS)
    assert role.decision() is decided and sent(role) == {}


def test_server_still_sends_its_final_vote_after_it_has_decided_the_election() -> None:
    """Otherwise the others would miss it until they ask again."""
    role = looking(1)
    receive(role, 2, LOOKING, vote(3))
    receive(role, 3, LOOKING, vote(3))
    assert role.decision() is not None
    assert sent(role)[3] == notification(vote(3), 1)


def test_server_that_cannot_lead_never_elects_itself() -> None:
    config = config_of(1, {1, 2, 3}, set())
    membership = Membership(config.voters, config.observers)
    role = Looking(config, membership, NEVER, vote(1), 4, 0, may_lead=False)
    role.start()
    assert sent(role) == dict.fromkeys([2, 3], Notification(LOOKING, NO_VOTE, 4))
    for state in (LOOKING, FOLLOWING):
        for each in (2, 3):
            receive(role, each, state, vote(1, 50))
    role.on_timer(WAIT_MS)
    assert role.decision() is None


def test_election_during_a_reconfig_needs_a_quorum_of_both_old_and_new_voters() -> None:
    config = config_of(1, {1, 2, 3}, {4})
    joint = Membership(frozenset({3, 4, 5}), old_voters=frozenset({1, 2, 3}))
    role = Looking(config, joint, NEVER, vote(1, 9), 1, 0, may_lead=True)
    role.start()
    receive(role, 2, LOOKING, vote(1, 9))
    receive(role, 4, LOOKING, vote(1, 9))
    role.on_timer(WAIT_MS)
    assert role.decision() is None
    receive(role, 5, LOOKING, vote(1, 9))
    role.on_timer(WAIT_MS)
    assert role.decision() == Decision(1, vote(1, 9), 1)


IMPOSSIBLE = {
    "from this server": (1, LOOKING, vote(1), 1),
    "leader in a round before the first": (2, LEADING, vote(2, epoch=NEVER), 0),
    "leader without a vote": (2, LEADING, NO_VOTE, 1),
    "leader with a vote for another server": (2, LEADING, vote(3), 1),
    "follows itself": (2, FOLLOWING, vote(2), 1),
    "round before the first": (2, LOOKING, vote(3), 0),
    "negative round": (2, LEADING, vote(2), -5),
}


@pytest.mark.parametrize("case", IMPOSSIBLE.values(), ids=list(IMPOSSIBLE))
def test_invalid_notification_is_ignored(case: tuple[int, PeerState, Vote, int]) -> None:
    role = looking(1)
    sender_id, state, named, in_round = case
    receive(role, sender_id, state, named, in_round)
    assert (role.vote, role.election_round) == (vote(1), 1)
    assert sent(role) == {} and role.decision() is None and role.deadline_ms() == FIRST_MS


def test_observers_vote_gets_a_reply_but_does_not_count_toward_a_quorum() -> None:
    role = looking(1)
    receive(role, 9, LOOKING, NO_VOTE, in_round=50)
    assert sent(role) == {9: notification(vote(1), 1)} and role.election_round == 1
    receive(role, 9, LOOKING, vote(1))
    receive(role, 9, OBSERVING, vote(1))
    assert role.vote == vote(1) and role.deadline_ms() == FIRST_MS


def test_better_vote_is_adopted_from_an_observer() -> None:
    role = looking(1)
    receive(role, 9, LOOKING, vote(3), in_round=50)
    assert sent(role) == dict.fromkeys([2, 3, 9], notification(vote(3), 50))
    assert role.deadline_ms() == FIRST_MS


def test_server_ignores_a_vote_for_a_non_member_without_replying() -> None:
    """Otherwise the two servers would answer each other forever."""
    role = looking(1)
    said = notification(vote(7, 9), 50)
    for sender_id in (2, 9):
        role.on_notification(sender_id, said, 0)
    assert sent(role) == {} and (role.vote, role.election_round) == (vote(1), 1)
    role = looking(1, accepts_outsiders=True)
    role.on_notification(2, said, 0)
    assert sent(role) == dict.fromkeys([2, 3, 9], said)


def test_server_votes_for_a_non_member_with_an_equal_log_only_if_a_voter_does() -> None:
    """It is not needed as a leader, unless a voter has already voted for it."""
    for zxid, sender_id, is_accepted in [(5, 7, False), (5, 2, True), (6, 7, True), (4, 2, False)]:
        role = looking(1, 3, 5, accepts_outsiders=True)
        receive(role, sender_id, LOOKING, vote(7, zxid))
        assert (role.vote == vote(7, zxid)) == is_accepted
        assert role.met_outsiders == (is_accepted or sender_id == 2)


def test_server_can_be_elected_although_its_own_log_has_removed_it() -> None:
    """Only this server has logged its own removal, so the others may need it as the leader."""
    config = config_of(1, {4, 5, 6}, set())
    members = Membership(config.voters, config.observers, members=SOME_MEMBERS)
    role = Looking(config, members, NEVER, vote(1, 9), 1, 0, may_lead=True)
    role.start()
    for each in (4, 5):
        receive(role, each, LOOKING, vote(1, 9), in_round=3)
    role.on_timer(WAIT_MS)
    assert role.decision() == Decision(1, vote(1, 9), 3) and not role.met_outsiders


def test_sole_voter_delays_electing_itself_if_non_members_may_be_candidates() -> None:
    """They may have a change of the members that the voters in its log lack."""
    role = looking(1, 1, accepts_outsiders=True)
    assert role.decision() is None and role.deadline_ms() == WAIT_MS
    receive(role, 7, LOOKING, vote(7, 9))
    role.on_timer(WAIT_MS)
    assert role.decision() == Decision(7, vote(7, 9), 1)


def test_observer_adopts_the_best_vote_but_never_one_for_itself() -> None:
    role = looking(9)
    receive(role, 1, LOOKING, vote(1), in_round=4)
    assert sent(role) == dict.fromkeys([1, 2, 3], notification(vote(1), 4))
    receive(role, 2, LOOKING, vote(9, 50), in_round=4)
    assert sent(role) == {} and role.vote == vote(1)
    receive(role, 3, LOOKING, vote(3), in_round=4)
    assert sent(role).keys() == {1, 2, 3} and role.vote == vote(3)
    receive(role, 1, LOOKING, vote(1), in_round=4)
    assert sent(role) == {1: notification(vote(3), 4)}


def test_leader_or_follower_replies_only_to_votes_of_looking_servers() -> None:
    notification = Notification(FOLLOWING, vote(2, epoch=6), 8)
    reply = reply_to_looking(3, Notification(LOOKING, vote(3), 1), notification)
    assert reply is not None and (reply.server_id, reply.notification) == (3, notification)
    assert reply_to_looking(2, Notification(LEADING, vote(2), 1), notification) is None


# --- Random network -------------------------------------------------------------------------------


@pytest.mark.parametrize("voter_count", [3, 5])
@pytest.mark.parametrize("hundred", range(2))
def test_leader_is_elected_on_an_unreliable_network(voter_count: int, hundred: int) -> None:
    for seed in range(100 * hundred, 100 * hundred + 100):
        world = Electorate(seed, voter_count)
        world.run(limit_ms=60_000)
        leader = world.electors[world.agreed_leader_id()]
        assert leader.own_vote is not None, seed
        votes = {each: elector.own_vote for each, elector in world.electors.items()}
        outvoted = {each for each, own in votes.items() if own and own <= leader.own_vote}
        assert Quorums(leader.config.voters).has_quorum(outvoted), (seed, leader.own_vote, votes)
