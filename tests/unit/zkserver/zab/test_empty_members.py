"""A member without a history never helps to elect a leader that lacks an acknowledged write."""

import pytest

from zkserver.wire.quorum_messages import NewLeader, Notification, PeerState, Vote
from zkserver.zab.peer_events import InitializeFound, NotificationReceived

from .peer_support import Ensemble

OLD = (b"1.0 epoch", b"1.1 old")
NEW = (*OLD, b"1.2 acknowledged")


def without_initialize(voter_count=3, **settings):
    ensemble = Ensemble(voter_count)
    for server in ensemble.servers.values():
        server.config = server.config._replace(initialize=False, **settings)
    return ensemble


def after_loss_of_server_2():
    """Servers 1 and 2 have acknowledged a write that server 3 lacks."""
    ensemble = without_initialize()
    ensemble[1].holds(*NEW, accepted=1, current=1)
    ensemble[3].holds(*OLD, accepted=1, current=1)
    return ensemble


def test_an_empty_server_does_not_elect_an_outdated_one():
    ensemble = after_loss_of_server_2()
    ensemble.start(2, 3)
    ensemble.advance(20_000)
    assert not ensemble.has_leader()
    assert (ensemble[2].peer.missing_voters, ensemble[3].peer.missing_voters) == ({1}, set())

    ensemble.start(1)
    ensemble.advance(5_000)
    assert set(ensemble.serving().values()) == {(2, 1)}
    assert ensemble[2].log[:3] == list(NEW)


def test_a_voter_that_only_the_empty_server_hears_keeps_the_outdated_one_from_winning():
    ensemble = after_loss_of_server_2()
    ensemble.cut(1, 3)
    ensemble.start()
    ensemble.advance(10_000)
    assert ensemble.leader.server_id == 1


@pytest.mark.parametrize("voter_count", [3, 5])
def test_founding_an_ensemble_needs_all_voters(voter_count):
    ensemble = without_initialize(voter_count, first_election_wait_ms=1_000)
    ensemble.start(*range(2, voter_count + 1))
    ensemble.advance(20_000)
    assert not ensemble.has_leader()

    ensemble.start(1)
    ensemble.advance(500)
    assert all(ensemble.serving().values())


def test_an_empty_server_follows_a_serving_leader_while_a_voter_is_down():
    ensemble = without_initialize(5)
    for server_id in (1, 2, 3):
        ensemble[server_id].holds(*NEW, accepted=1, current=1)
    ensemble.start(1, 2, 3)
    ensemble.advance(100)
    ensemble.start(4)
    ensemble.advance(100)
    assert ensemble[4].serving == (2, 3)


@pytest.mark.parametrize("join_only", [False, True])
def test_initialize_lets_waiting_servers_go_ahead(join_only):
    ensemble = without_initialize(join_only=join_only)
    ensemble.start(2, 3)
    ensemble.advance(5_000)
    for server_id in (2, 3):
        ensemble[server_id].step(InitializeFound())
    ensemble.advance(5_000)
    assert ensemble.serving() == {1: None, 2: (1, 3), 3: (1, 3)}


def test_an_empty_server_does_not_complete_the_quorum_of_a_leader_that_it_has_not_elected():
    """Server 3 has won with a vote that server 2 cast before it acknowledged the write."""
    ensemble = after_loss_of_server_2()
    ensemble.start(3)
    election_round = ensemble[3].notified[-1].election_round
    stale = Notification(PeerState.LOOKING, Vote(1, 0x100000001, 3), election_round)
    ensemble[3].step(NotificationReceived(2, stale))
    ensemble.advance(100)
    assert ensemble[3].is_leading

    ensemble.start(2)
    ensemble.advance(20_000)
    assert not ensemble.has_leader()


def test_a_replaced_leader_cannot_regain_its_quorum_through_an_empty_server():
    ensemble = without_initialize()
    ensemble.start()
    ensemble.advance(100)
    assert ensemble.leader.server_id == 3

    # The leader doesn't notice that both followers have left.
    for follower_id in (1, 2):
        ensemble.cut(follower_id, 3)
        ensemble[follower_id].kill()
    ensemble.start(1, 2)
    ensemble.advance(100)
    assert ensemble[1].serving == (2, 2)

    ensemble[1].kill()
    ensemble[1].holds(accepted=0, current=0)
    ensemble.cut(1, 2)
    ensemble.heal(1, 3)
    ensemble[3].sent.clear()
    ensemble.start(1)
    ensemble.advance(500)
    assert ensemble[1].peer.leader_id == 3
    assert (ensemble[1].serving, ensemble[3].messages(NewLeader)) == (None, [])
