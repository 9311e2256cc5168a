"""Changes of the role of a server, its votes, and its retries after failures."""

import pytest

from duolog_protocol.types import make_zxid
from zkserver.wire.quorum_messages import (
    Ack,
    FollowerInfo,
    LeaderInfo,
    NewLeaderAck,
    Notification,
    PeerState,
    Vote,
)
from zkserver.zab.election import NO_VOTE
from zkserver.zab.members import Member
from zkserver.zab.membership import membership_of
from zkserver.zab.peer_events import (
    DialFailed,
    LinkLost,
    LinkOpened,
    MessageReceived,
    NotificationReceived,
    PeerTimerFired,
)
from zkserver.zab.roles import MAX_PENDING_LINKS_PER_SERVER

from .peer_support import DEFAULTS, Ensemble, Link, Server, established

# --- From the start to a committed record ---------------------------------------------------------


def test_single_server_elects_itself_serves_and_commits() -> None:
    ensemble = Ensemble(1)
    ensemble.start()
    assert ensemble[1].is_leading and not ensemble[1].peer.is_established
    ensemble[1].do_disk(1)
    assert ensemble[1].accepted_epoch == 1 and ensemble[1].serving is None
    ensemble[1].do_disk(1)
    assert ensemble[1].serving == (1, 1)
    ensemble[1].propose(b"a")
    assert ensemble[1].applied == []
    ensemble[1].do_disk(1)
    assert ensemble[1].applied == [b"1.0 a"]
    ensemble[1].kill()
    ensemble[1].start()
    ensemble[1].do_disk()
    assert ensemble[1].serving == (2, 1) and ensemble[1].applied == [b"1.0 a"]


def test_all_servers_serve_one_epoch_and_apply_the_same_records() -> None:
    ensemble = established(5, 2)
    records = [*ensemble[5].propose(b"a", b"b"), *ensemble[5].propose(b"c")]
    ensemble.settle()
    assert [each.applied for each in ensemble.servers.values()] == [records] * 7


def test_new_leader_has_all_committed_records() -> None:
    """The old leader stops, and one follower lacks the last record."""
    ensemble = established()
    ensemble.cut(1, 3)
    ensemble[3].propose(b"a")
    ensemble.settle()
    assert ensemble[3].applied == [b"1.0 a"]
    ensemble[3].kill()
    ensemble.advance(2_000)
    assert ensemble.leader is ensemble[2]
    assert ensemble[1].applied == ensemble[2].applied == [b"1.0 a"]
    ensemble[2].propose(b"b")
    ensemble.settle()
    ensemble.heal(1, 3)
    ensemble[3].start()
    ensemble.advance(1_000)
    assert [each.applied for each in ensemble.servers.values()] == [[b"1.0 a", b"2.0 b"]] * 3


def test_proposal_of_a_deposed_leader_is_never_committed() -> None:
    """ZOOKEEPER-1154, -2832: it does not know yet that the others have a new leader."""
    ensemble = established()
    ensemble.cut(1, 3)
    ensemble.cut(2, 3)
    for each in (1, 2):
        ensemble[each].step(LinkLost(ensemble.link_of(each, 3)))
    ensemble.advance(1_000)
    assert ensemble[2].serving == (2, 2) and ensemble[3].serving == (1, 3)
    ensemble[3].propose(b"lost")
    ensemble[2].propose(b"kept")
    ensemble.settle()
    assert ensemble[3].log == [b"1.0 lost"] and ensemble[3].applied == []
    ensemble.advance(DEFAULTS.sync_limit_ms)
    assert ensemble[3].serving is None
    ensemble.heal(1, 3)
    ensemble.heal(2, 3)
    ensemble.advance(DEFAULTS.notification_last_ms * 2)
    assert [each.log for each in ensemble.servers.values()] == [[b"2.0 kept"]] * 3
    assert ensemble.delivered == [b"2.0 kept"]


def test_uncommitted_record_of_a_returning_leader_is_truncated() -> None:
    """ZOOKEEPER-1154: all servers stop. The others return first and commit another record."""
    ensemble = established()
    ensemble[3].propose(b"lost")
    ensemble[3].do_disk()
    for each in (1, 2, 3):
        ensemble[each].kill()
    ensemble.start(1, 2)
    ensemble.settle()
    ensemble.leader.propose(b"kept")
    ensemble.settle()
    ensemble[3].start()
    ensemble.advance(1_000)
    assert ensemble[3].log == ensemble[3].applied == [b"2.0 kept"]


def test_minority_never_has_a_leader() -> None:
    ensemble = Ensemble(5)
    ensemble.start(1, 2)
    ensemble.advance(20_000)
    assert ensemble[1].is_looking and ensemble[2].is_looking
    assert ensemble[1].accepted_epoch == 0


# --- Votes ----------------------------------------------------------------------------------------


def test_server_that_lost_its_leader_votes_only_after_its_pending_writes_finish() -> None:
    """ZOOKEEPER-4785, -4712, -4541: the vote contains the durable zxid."""
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble[3].propose(b"b")
    ensemble.deliver(3, 1)
    said = len(ensemble[1].notified)
    ensemble.lose_link(1, 3)
    ensemble[1].do_disk(1)
    assert ensemble[1].peer.role == PeerState.LOOKING
    assert len(ensemble[1].notified) == said, "it votes while its log is being written"
    assert ensemble[1].peer.deadline_ms() is None
    ensemble[1].do_disk(1)
    assert ensemble[1].notified[said].vote == Vote(1, make_zxid(1, 1), 1)
    assert ensemble[1].messages(Ack) == [], "the role has ended"


@pytest.mark.parametrize("is_leader", [False, True])
def test_pending_write_of_the_accepted_epoch_finishes_before_the_next_election(
    is_leader: bool,
) -> None:
    """ZOOKEEPER-4712: the accepted epoch must never decrease."""
    ensemble = Ensemble()
    ensemble.start()
    for each in (1, 2):
        ensemble.deliver(each, 3)
    if is_leader:
        server = ensemble[3]
        ensemble.advance(DEFAULTS.init_limit_ms, quiet=False)
    else:
        server = ensemble[1]
        ensemble[3].do_disk()
        assert ensemble.deliver(3, 1) == [LeaderInfo(1)]
        ensemble.lose_link(1, 3)
    said = len(server.notified)
    assert len(server.disk) == 1 and server.is_looking
    ensemble.gossip()
    assert len(server.notified) == said
    server.do_disk()
    assert server.accepted_epoch == server.peer.accepted_epoch == 1
    assert server.notified[said].state is PeerState.LOOKING
    ensemble.advance(2 * DEFAULTS.init_limit_ms)
    assert len(set(ensemble.serving().values())) == 1 and ensemble[1].serving


def test_current_epoch_is_unchanged_if_the_leaders_history_does_not_fit_on_disk() -> None:
    """ZOOKEEPER-4882, -4643: the failed append cancels the adoption."""
    ensemble = Ensemble()
    ensemble[3].holds(b"1.0 a", accepted=1, current=1)
    ensemble.start()
    ensemble.settle(without_disk_of=1)
    ensemble[1].do_disk(1)
    ensemble.settle(without_disk_of=1)
    assert len(ensemble[1].disk) == 2
    ensemble[1].is_full = True
    said = len(ensemble[1].notified)
    ensemble[1].do_disk(1)
    assert not ensemble[1].disk and ensemble[1].peer.current_epoch == 0
    assert ensemble[1].messages(NewLeaderAck, Ack) == []
    assert ensemble[1].notified[said].vote == Vote(0, 0, 1)
    ensemble[1].is_full = False
    ensemble.settle()
    assert ensemble[1].applied == [b"1.0 a"] and ensemble[1].current_epoch == 2


def test_follower_drops_all_later_appends_when_one_fails_on_a_full_disk() -> None:
    """ZOOKEEPER-4882: the state in memory must match the disk."""
    ensemble = established()
    for word in (b"a", b"b", b"c"):
        ensemble[3].propose(word)
    ensemble.deliver(3, 1)
    ensemble[1].do_disk(1)
    ensemble[1].is_full = True
    ensemble[1].do_disk()
    assert ensemble[1].log == [b"1.0 a"]
    assert ensemble[1].peer.last_logged_zxid == make_zxid(1, 0)
    assert ensemble[1].notified[-1].vote == Vote(1, make_zxid(1, 0), 1)
    ensemble[1].is_full = False
    ensemble.settle()
    assert ensemble[1].applied == [b"1.0 a", b"1.1 b", b"1.2 c"]


def test_append_that_fails_after_the_leader_is_lost_is_left_out_of_the_next_vote() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.deliver(3, 1)
    ensemble.lose_link(1, 3)
    ensemble[1].is_full = True
    said = len(ensemble[1].notified)
    ensemble[1].do_disk()
    assert ensemble[1].notified[said].vote == Vote(1, 0, 1)


def test_rejoining_server_finds_the_leader_whatever_its_own_election_round() -> None:
    """ZOOKEEPER-1818: its round and its vote differ from those of the election."""
    ensemble = established()
    for _ in range(5):
        ensemble.lose_link(1, 3)
        ensemble.settle()
        ensemble.advance(DEFAULTS.back_off_last_ms)
        assert ensemble[1].serving == (1, 3)
    ensemble[2].kill()
    ensemble[2].start()
    ensemble.settle()
    assert set(ensemble.serving().values()) == {(1, 3)}


def test_leader_and_learners_report_the_same_epoch_to_a_looking_server() -> None:
    """Late servers then see equal votes."""
    ensemble = established(3, 1)
    for each in (1, 2, 3, 4):
        question = Notification(PeerState.LOOKING, Vote(1, 0, 1), 9)
        ensemble[each].step(NotificationReceived(1 if each != 1 else 2, question))
    states = [ensemble[each].notified[-1].state for each in (1, 2, 3, 4)]
    assert states == [
        PeerState.FOLLOWING,
        PeerState.FOLLOWING,
        PeerState.LEADING,
        PeerState.OBSERVING,
    ]
    assert {ensemble[each].notified[-1].vote.epoch for each in (1, 2, 3, 4)} == {1}


# --- Links during an election ---------------------------------------------------------------------


def call(ensemble: Ensemble, caller_id: int, called_id: int, accepted_epoch: int = 0) -> Link:
    """Connect a learner whose election has already ended, and deliver its FOLLOWERINFO."""
    link = Link(caller_id, called_id)
    ensemble.links.append(link)
    ensemble[called_id].step(LinkOpened(link, 0))
    message = FollowerInfo(caller_id, accepted_epoch, 1)
    ensemble[called_id].step(MessageReceived(link, message))
    return link


def elect(ensemble: Ensemble, leader_id: int, *voter_ids: int) -> None:
    """Deliver votes for `leader_id` from these voters, and wait for its decision."""
    for each in voter_ids:
        vote = Notification(PeerState.LOOKING, Vote(0, 0, leader_id), 1)
        ensemble[leader_id].step(NotificationReceived(each, vote))
    ensemble.advance(DEFAULTS.finalize_wait_ms, quiet=False)


def test_learner_that_connects_during_the_election_gets_leaderinfo_afterwards() -> None:
    """ZOOKEEPER-1144."""
    ensemble = Ensemble()
    ensemble[3].start()
    link = call(ensemble, 1, 3)
    assert 3 in link.open and not ensemble[3].disk
    elect(ensemble, 3, 1)
    ensemble[3].do_disk()
    assert ensemble[3].sent == [(1, LeaderInfo(1))]


def test_server_that_others_follow_but_that_cannot_win_is_no_candidate_next_time() -> None:
    """Its log has a change of the members that theirs lack, and the new members are down."""
    ensemble = Ensemble()
    ensemble[3].start()
    links = [call(ensemble, each, 3) for each in (1, 2)]
    ensemble.advance(DEFAULTS.election_restart_ms - 1, quiet=False)
    assert all(3 in link.open for link in links)
    ensemble.advance(DEFAULTS.election_restart_ms + 1, quiet=False)
    assert not any(3 in link.open for link in links)
    vote = Notification(PeerState.LOOKING, Vote(0, 0, 2), 2)
    ensemble[3].step(NotificationReceived(1, vote))
    assert ensemble[3].notified[-1] == vote, "it must vote for 2 although its own id is higher"


def test_server_that_sat_out_one_election_is_a_candidate_in_the_next() -> None:
    """Others still vote for it, because it has not announced a vote for itself."""
    ensemble = Ensemble()
    ensemble[3].start()
    for _ in range(2):
        link, end_ms = call(ensemble, 1, 3), ensemble.now_ms + 2 * DEFAULTS.election_restart_ms
        while 3 in link.open:
            assert ensemble.now_ms < end_ms
            ensemble.advance(20, quiet=False)
    said = ensemble[3].notified[-1]
    assert (said.state, said.vote) == (PeerState.LOOKING, Vote(0, 0, 3))
    for each in (1, 2):
        ensemble[3].step(NotificationReceived(each, said))
    ensemble.advance(DEFAULTS.finalize_wait_ms, quiet=False)
    assert ensemble[3].is_leading


def test_election_is_not_restarted_while_a_quorum_takes_part() -> None:
    """Three of five servers take part, but do not agree yet."""
    ensemble = Ensemble(5)
    ensemble[3].start()
    for _ in range(10):
        for each in (1, 2):
            vote = Notification(PeerState.LOOKING, Vote(0, 0, each), 1)
            ensemble[3].step(NotificationReceived(each, vote))
        ensemble.advance(10 * DEFAULTS.election_restart_ms, quiet=False)
    assert {each.election_round for each in ensemble[3].notified} == {1}


def test_server_that_reaches_no_quorum_alternates_between_candidate_and_sitting_out() -> None:
    """Servers that it cannot hear may receive its votes, and vote for it although it cannot win."""
    ensemble = Ensemble(5)
    ensemble[3].start()
    stood = []
    for _ in range(20):
        vote = Notification(PeerState.LOOKING, Vote(0, 0, 1), 1)
        ensemble[3].step(NotificationReceived(1, vote))
        ensemble.advance(DEFAULTS.election_restart_ms // 2, quiet=False)
        stands = ensemble[3].notified[-1].vote == Vote(0, 0, 3)
        if not stood or stood[-1] != stands:
            stood.append(stands)
    assert len(stood) > 4 and stood[0]


@pytest.mark.parametrize("alone_ms", range(0, 12_000, 400))
def test_server_with_the_longest_log_wins_promptly_however_long_it_was_alone(
    alone_ms: int,
) -> None:
    ensemble = Ensemble()
    log = [b"1.0 a", b"1.1 b"]
    ensemble.delivered = log
    ensemble[3].holds(*log, accepted=1, current=1).start()
    ensemble[1].holds(*log[:1], accepted=1, current=1)
    ensemble.advance(alone_ms)
    ensemble[1].start()
    ensemble.advance(DEFAULTS.finalize_wait_ms)
    assert ensemble[3].is_leading


def test_server_that_sits_out_keeps_voting_for_another_once_it_hears_from_a_quorum() -> None:
    """With its vote all four servers agree on server 4, which then waits for it in that round."""
    ensemble = Ensemble(4)
    ensemble[1].start()
    while ensemble[1].notified[-1].vote.server_id:
        ensemble.advance(20, quiet=False)
    named = Vote(0, 0, 4)
    for each in (3, 2):
        ensemble[1].step(NotificationReceived(each, Notification(PeerState.LOOKING, named, 9)))
    assert ensemble[1].notified[-1].vote == named
    leads = Notification(PeerState.LEADING, named, 9)
    ensemble[1].step(NotificationReceived(4, leads))
    assert ensemble[1].peer.leader_id == 4


def test_server_alternately_rejects_and_supports_a_non_member_as_elections_time_out() -> None:
    """Server 6 is not a voter in this log and may need the vote of 3. But if 6 also needs servers
    that are down, 3 must not wait for it forever."""
    ensemble = Ensemble(6)
    ensemble.members = {b"first": membership_of([Member(each, "a", each) for each in range(1, 6)])}
    ensemble[3].holds(b"1.0 first", accepted=1, current=1).start()
    outsider = Vote(1, make_zxid(1, 9), 6)
    voted: dict[int, bool] = {}
    for _ in range(50):
        election_round = ensemble[3].notified[-1].election_round
        for each, named in ((4, Vote(0, 0, 4)), (2, outsider)):
            said = Notification(PeerState.LOOKING, named, election_round)
            ensemble[3].step(NotificationReceived(each, said))
        voted[election_round] = ensemble[3].notified[-1].vote == outsider
        ensemble.advance(DEFAULTS.election_restart_ms // 4, quiet=False)
    assert list(voted.values())[:5] == [False, True, False, True, False]


def test_follower_starts_an_election_if_its_leader_votes_for_another_server() -> None:
    """Otherwise it would wait as long as for a slow leader."""
    ensemble = Ensemble()
    ensemble[1].start()
    for each in (2, 3):
        vote = Notification(PeerState.LOOKING, Vote(0, 0, 3), 1)
        ensemble[1].step(NotificationReceived(each, vote))
    assert not ensemble[1].is_looking
    ensemble[1].step(NotificationReceived(3, Notification(PeerState.LOOKING, Vote(0, 0, 3), 1)))
    assert not ensemble[1].is_looking
    ensemble[1].step(NotificationReceived(3, Notification(PeerState.LOOKING, Vote(0, 9, 2), 1)))
    assert ensemble[1].is_looking


def test_follower_ignores_its_leaders_withdrawal_unless_it_is_from_a_newer_election() -> None:
    follower = established()[1]  # round 1 has elected server 3
    follower.step(NotificationReceived(3, Notification(PeerState.LOOKING, NO_VOTE, 1)))
    assert follower.serving == (1, 3)
    follower.step(NotificationReceived(3, Notification(PeerState.LOOKING, NO_VOTE, 2)))
    assert follower.serving is None


def test_server_that_becomes_a_follower_closes_links_of_learners() -> None:
    ensemble = Ensemble()
    ensemble[1].start()
    early = call(ensemble, 2, 1)
    vote = Notification(PeerState.LOOKING, Vote(0, 0, 3), 1)
    ensemble[1].step(NotificationReceived(2, vote))
    ensemble[1].step(NotificationReceived(3, vote))
    late = call(ensemble, 2, 1)
    assert 1 not in early.open and 1 not in late.open
    assert not ensemble[1].is_looking


def test_learner_that_sends_more_than_followerinfo_during_the_election_is_dropped() -> None:
    ensemble = Ensemble()
    ensemble[3].start()
    link = call(ensemble, 1, 3)
    ensemble[3].step(MessageReceived(link, NewLeaderAck(1)))
    assert 3 not in link.open


def test_number_of_learners_that_connect_during_an_election_is_limited() -> None:
    ensemble = Ensemble()
    ensemble[3].start()
    links = [call(ensemble, 1, 3) for _ in range(2 * MAX_PENDING_LINKS_PER_SERVER + 3)]
    assert [3 in link.open for link in links] == [False] * 3 + [
        True
    ] * 2 * MAX_PENDING_LINKS_PER_SERVER


def test_new_leader_closes_all_links_if_a_queued_followerinfo_has_a_higher_epoch() -> None:
    """Server 2 has promised a higher epoch than the one that 3 opens after the message of 1."""
    ensemble = Ensemble()
    ensemble[3].start()
    links = [call(ensemble, 1, 3), call(ensemble, 2, 3, accepted_epoch=7), call(ensemble, 1, 3)]
    elect(ensemble, 3, 1)
    assert ensemble[3].is_looking
    assert [3 in link.open for link in links] == [False] * 3


def test_outgoing_connection_that_opens_during_an_election_is_closed() -> None:
    ensemble = Ensemble()
    ensemble[1].start()
    link = Link(1, 3)
    ensemble[1].step(LinkOpened(link, 3))
    assert 1 not in link.open


def test_late_failure_of_an_old_connection_attempt_is_ignored() -> None:
    """A connection attempt can take longer than an election."""
    ensemble = established()
    for each in (1, 2, 3):
        for called_id in (1, 2, 3):
            ensemble[each].step(DialFailed(called_id))
    assert set(ensemble.serving().values()) == {(1, 3)}


# --- Repeated failures ----------------------------------------------------------------------------


def terms_of(server: Server) -> int:
    return len(server.messages(FollowerInfo))


def test_follower_with_a_full_disk_retries_less_and_less_often() -> None:
    """It follows successfully each time, until the next write fails."""
    ensemble = established()
    ensemble[1].is_full = True
    counts = []
    for _ in range(20):
        before = terms_of(ensemble[1])
        for _ in range(10):
            ensemble[3].propose(b"a")
            ensemble.advance(100)
        counts.append(terms_of(ensemble[1]) - before)
    assert counts[0] >= 3, "the first pauses are short"
    assert all(1 <= sum(counts[i : i + 2]) <= 3 for i in range(4, 20, 2)), counts
    assert set(ensemble.serving().values()) >= {(1, 3)} and ensemble[3].is_leading
    ensemble[1].is_full = False
    ensemble.advance(DEFAULTS.back_off_last_ms + 100)
    assert ensemble[1].applied == ensemble[3].applied and ensemble[1].serving == (1, 3)


def test_follower_that_served_for_a_long_time_rejoins_without_backoff() -> None:
    ensemble = established()
    for _ in range(5):
        ensemble.advance(DEFAULTS.back_off_last_ms + 1)
        ensemble.lose_link(1, 3)
        ensemble.settle()
        assert ensemble[1].serving == (1, 3), "it must retry without a pause"


def advance_without_disk_of(ensemble: Ensemble, server_id: int, ms: int) -> None:
    """Advance the clock while the disk of one server hangs."""
    for _ in range(ms // 50):
        ensemble.settle(without_disk_of=server_id)
        ensemble.now_ms += 50
        for server in ensemble.servers.values():
            server.step(PeerTimerFired())


def test_leader_with_a_hanging_disk_gives_up() -> None:
    ensemble = established()
    ensemble.advance(DEFAULTS.disk_limit_ms)
    ensemble[3].propose(b"a")
    advance_without_disk_of(ensemble, 3, 10_000)
    assert ensemble[3].is_leading
    assert ensemble[1].applied == ensemble[2].applied == [b"1.0 a"], "the followers are a quorum"
    advance_without_disk_of(ensemble, 3, 2 * DEFAULTS.ping_interval_ms)
    assert not ensemble[3].is_leading and "disk of this server" in ensemble[3].reasons[0]
    assert ensemble[3].peer.deadline_ms() is None, "it must not vote before the disk work is done"
    advance_without_disk_of(ensemble, 3, DEFAULTS.notification_last_ms)
    assert ensemble.leader is ensemble[2] and ensemble[2].applied == [b"1.0 a"]
    ensemble.settle()
    ensemble.advance(DEFAULTS.notification_last_ms)
    assert ensemble[3].serving == (2, 2) and ensemble[3].applied == [b"1.0 a"]


def test_follower_with_a_hanging_disk_gives_up() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    advance_without_disk_of(ensemble, 1, 9_500)
    assert ensemble[1].serving == (1, 3)
    advance_without_disk_of(ensemble, 1, 500 + 2 * DEFAULTS.ping_interval_ms)
    assert ensemble[1].serving is None and "disk of this server" in ensemble[1].reasons[0]
    assert ensemble[3].serving == ensemble[2].serving == (1, 3)


def test_leader_detects_a_hung_disk_even_if_the_stalled_record_is_uncommitted() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    ledger = ensemble[3].peer._ledger
    problems = [ledger.disk_problem(ensemble.now_ms + ms, DEFAULTS) for ms in (0, 9_999, 10_000)]
    assert problems == [None, None, "the disk of this server has written nothing for 10000 ms"]


def test_leader_with_a_slow_disk_continues() -> None:
    ensemble = established()
    for _ in range(4):
        ensemble[3].propose(b"a")
        ensemble[3].propose(b"b")
        advance_without_disk_of(ensemble, 3, 2_500)
        ensemble[3].do_disk(1)
    assert ensemble[3].is_leading and ensemble[3].disk
