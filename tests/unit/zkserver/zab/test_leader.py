"""Leaders: discovery, establishment and broadcast, and when they give up."""

from collections.abc import Callable

import pytest

from duolog_protocol.types import ZXID_COUNTER_LAST, make_zxid
from zkserver.wire.quorum_messages import (
    Ack,
    AckEpoch,
    Commit,
    FollowerInfo,
    LeaderInfo,
    NewLeader,
    NewLeaderAck,
    UpToDate,
)
from zkserver.wire.txns import LEVEL_LAST
from zkserver.zab.peer_events import LinkOpened, MessageReceived, Propose
from zkserver.zab.roles import MAX_PENDING_LINKS_PER_SERVER

from .peer_support import DEFAULTS, Ensemble, Link, established

# --- Discovery ------------------------------------------------------------------------------------


def introduced() -> Ensemble:
    """Return an ensemble in which leader 3 has received FOLLOWERINFO from 1 and 2.

    No disk has done anything.
    """
    ensemble = Ensemble()
    ensemble.start()
    for learner_id in (1, 2):
        assert ensemble.deliver(learner_id, 3) == [None, FollowerInfo(learner_id, 0, LEVEL_LAST)]
    return ensemble


def promised() -> Ensemble:
    """Return an ensemble in which leader 3 has the promise of 2 for epoch 1.

    Server 3 has not adopted the epoch yet.
    """
    ensemble = introduced()
    ensemble[3].do_disk()
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    ensemble.deliver(2, 3)
    return ensemble


def test_leaderinfo_is_sent_after_the_leaders_own_promise_is_durable() -> None:
    ensemble = introduced()
    assert ensemble[3].messages() == []
    ensemble[3].do_disk(1)
    assert ensemble[3].accepted_epoch == 1
    assert ensemble[3].sent == [(1, LeaderInfo(1)), (2, LeaderInfo(1))]


def test_leader_killed_before_its_accepted_epoch_is_durable_has_sent_no_leaderinfo() -> None:
    """ZOOKEEPER-2307: otherwise it could open the same epoch twice with different histories."""
    ensemble = introduced()
    ensemble[3].kill()
    assert ensemble[3].accepted_epoch == 0
    assert ensemble.waiting(3, 1) == [None], "only the end of the link"


def test_new_epoch_is_higher_than_every_accepted_epoch_of_a_quorum() -> None:
    """ZOOKEEPER-582."""
    ensemble = Ensemble()
    ensemble[1].holds(accepted=7, current=0)
    ensemble[3].holds(accepted=4, current=0)
    ensemble.start(1, 3)
    ensemble.settle()
    assert ensemble.serving() == {1: (8, 3), 2: None, 3: (8, 3)}


def test_synchronization_starts_after_a_quorum_has_sent_ackepoch() -> None:
    ensemble = introduced()
    ensemble[3].do_disk()
    assert ensemble[3].messages(NewLeader) == []
    assert not ensemble[3].disk, "the leader must not adopt the epoch yet"
    ensemble.settle()
    assert ensemble[3].messages(NewLeader) == [NewLeader(1), NewLeader(1)]


def test_ackepoch_does_not_count_if_the_learner_had_already_accepted_that_epoch() -> None:
    """It may have been made to another leader."""
    ensemble = introduced()
    ensemble[3].do_disk()
    ensemble.forge(2, 3, AckEpoch(0, 0, is_promise=False))
    assert ensemble[3].messages(NewLeader) == []
    ensemble.forge(1, 3, AckEpoch(0, 0, is_promise=True))
    assert ensemble[3].messages(NewLeader, to=1) == [NewLeader(1)]
    assert ensemble[3].messages(NewLeader, to=2) == [], "an empty one waits for the others' quorum"


@pytest.mark.parametrize("history", [(0, make_zxid(1, 0)), (1, 0)])
def test_leader_gives_up_if_a_follower_has_more_history(history: tuple[int, int]) -> None:
    """These additional records may be committed."""
    ensemble = introduced()
    ensemble[3].do_disk()
    ensemble.forge(2, 3, AckEpoch(*history, is_promise=True))
    assert ensemble[3].messages(NewLeader) == []
    assert ensemble[3].is_looking
    assert "more recent history" in ensemble[3].reasons[0]


def test_leader_continues_if_an_observer_has_more_history() -> None:
    """These records cannot be committed without a quorum of voters."""
    ensemble = Ensemble(3, 1)
    ensemble[4].holds(b"1.0 lost", accepted=1, current=0)
    ensemble.start()
    ensemble.settle()
    ensemble.advance(DEFAULTS.notification_first_ms)  # The observer has no vote and asks again.
    assert ensemble.leader is ensemble[3]
    assert ensemble[4].log == []


def test_leader_gives_up_if_a_learner_has_promised_a_higher_epoch() -> None:
    """The learner could never follow it. The next leader opens an epoch above that promise."""
    ensemble = Ensemble()
    ensemble.start(2, 3)
    ensemble.settle()
    ensemble[1].holds(accepted=2, current=0).start()
    ensemble.settle()
    assert "already accepted epoch 2" in " ".join(ensemble[3].reasons)
    ensemble.advance(1_000)
    assert set(ensemble.serving().values()) == {(3, 3)}


def test_learner_with_a_far_higher_accepted_epoch_causes_only_one_new_election() -> None:
    """The next leader remembers the promise, even before that learner connects again."""
    ensemble = Ensemble()
    ensemble.start(2, 3)
    ensemble.settle()
    ensemble[1].holds(accepted=40, current=0).start()
    ensemble.advance(3_000)
    assert set(ensemble.serving().values()) == {(41, 3)}
    losses = sum("already accepted epoch" in each for each in ensemble[3].reasons)
    assert losses == 3, "the service and both links must end only once"


def test_non_member_with_a_higher_accepted_epoch_is_dropped_and_the_leader_stays() -> None:
    ensemble = Ensemble(3, 1)
    ensemble[4].config = ensemble[4].config._replace(observers=frozenset({4}))
    for each in (1, 2, 3):
        ensemble[each].config = ensemble[each].config._replace(observers=frozenset())
    ensemble.start(1, 2, 3)
    ensemble.settle()
    link = Link(4, 3)
    ensemble.links.append(link)
    ensemble[3].step(LinkOpened(link, 0))
    ensemble[3].step(MessageReceived(link, FollowerInfo(4, 40, 1)))
    assert 3 not in link.open and ensemble[3].is_leading


# --- Establishment --------------------------------------------------------------------------------


def test_slow_leader_disk_delays_the_start_of_serving_but_not_later_commits() -> None:
    """It serves, counts itself and applies records only after its own disk is done."""
    ensemble = promised()
    ensemble.settle(without_disk_of=3)
    assert ensemble[3].serving is None and ensemble[3].current_epoch == 0
    ensemble[3].do_disk(1)
    assert ensemble[3].serving == (1, 3) and ensemble[3].current_epoch == 1
    ensemble.settle(without_disk_of=3)
    ensemble[3].propose(b"a")
    ensemble.settle(without_disk_of=3)
    assert ensemble[1].applied == ensemble[2].applied == [b"1.0 a"]
    assert ensemble[3].applied == ensemble[3].log == []
    ensemble[3].do_disk(1)
    assert ensemble[3].applied == [b"1.0 a"]


def test_leader_counts_toward_the_quorum_only_once_its_current_epoch_is_durable() -> None:
    """Only one follower has adopted the epoch, which is not a quorum."""
    ensemble = promised()
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    assert ensemble.deliver(2, 3) == [NewLeaderAck(1)]
    assert ensemble[3].serving is None
    ensemble[3].do_disk(1)
    assert ensemble[3].serving == (1, 3)


def test_leader_serves_clients_after_a_quorum_has_acknowledged_newleader() -> None:
    """ZOOKEEPER-790, -335."""
    ensemble = promised()
    ensemble[3].do_disk()
    assert ensemble[3].current_epoch == 1 and ensemble[3].serving is None
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    assert ensemble[3].serving is None
    assert ensemble.deliver(2, 3) == [NewLeaderAck(1)]
    assert ensemble[3].serving == (1, 3)


def test_history_is_committed_when_a_quorum_has_acknowledged_newleader() -> None:
    """ZOOKEEPER-790: outstanding records of older epochs are committed as a whole."""
    ensemble = Ensemble()
    ensemble[3].holds(b"1.0 a", b"1.1 b", accepted=1, current=1)
    ensemble[2].holds(b"1.0 a", accepted=1, current=1)
    ensemble.start(2, 3)
    ensemble.settle(without_disk_of=2)
    assert ensemble[3].applied == []
    ensemble[2].do_disk(1)
    ensemble.deliver(2, 3)
    ensemble[3].do_disk()
    ensemble.deliver(3, 2)
    ensemble[2].do_disk(1)
    assert ensemble[2].log == ensemble[3].log
    ensemble.deliver(2, 3)
    assert ensemble[3].applied == [], "equal logs on a quorum are not enough"
    ensemble[2].do_disk(1)
    ensemble.deliver(2, 3)
    assert ensemble[3].applied == [b"1.0 a", b"1.1 b"]
    assert ensemble[3].messages(UpToDate) == [UpToDate(make_zxid(1, 1))]


def test_observer_never_counts_for_a_quorum() -> None:
    """Not for the new epoch, the promise, NEWLEADER or a record."""
    ensemble = Ensemble(3, 1)
    ensemble.start()
    ensemble.deliver(4, 3)
    assert not ensemble[3].disk, "FOLLOWERINFO of an observer must not count"
    ensemble.deliver(1, 3)
    ensemble[3].do_disk()
    ensemble.deliver(3, 4)
    ensemble[4].do_disk()
    assert ensemble.deliver(4, 3) == [AckEpoch(0, 0, is_promise=True)]
    assert not ensemble[3].disk, "the promise of an observer must not count"
    ensemble.deliver(3, 1)
    ensemble[1].do_disk()
    ensemble.deliver(1, 3)
    ensemble[3].do_disk()
    ensemble.deliver(3, 4)
    ensemble[4].do_disk()
    assert ensemble.deliver(4, 3) == [NewLeaderAck(1)]
    assert ensemble[3].serving is None, "NEWLEADER acknowledged by an observer must not count"
    ensemble.settle()
    ensemble[3].propose(b"a")
    ensemble[3].do_disk()
    ensemble.deliver(3, 4)
    ensemble[4].do_disk()
    assert ensemble.deliver(4, 3) == [Ack(make_zxid(1, 0))]
    assert ensemble[3].applied == [], "a record acknowledged by an observer must not count"
    ensemble.settle()
    assert ensemble[4].applied == [b"1.0 a"]


def test_leader_steps_down_if_no_quorum_forms_within_the_init_limit() -> None:
    ensemble = introduced()
    ensemble[3].do_disk()
    ensemble.advance(DEFAULTS.init_limit_ms - ensemble.now_ms - 1, quiet=False)
    assert ensemble[3].reasons == []
    ensemble.advance(1, quiet=False)
    assert set(ensemble[3].reasons) == {"no quorum was formed within 5000 ms"}


# --- Broadcast ------------------------------------------------------------------------------------


def test_leader_counts_itself_only_when_the_record_is_durable() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    ensemble.deliver(2, 3)
    assert ensemble[3].messages(Commit) == [], "only one of three disks has the record"
    ensemble[3].do_disk()
    assert ensemble[3].messages(Commit) == [Commit(make_zxid(1, 0))] * 2


def test_leader_applies_a_committed_record_only_when_it_is_durable() -> None:
    """Two followers are enough for the commit."""
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.settle(without_disk_of=3)
    assert ensemble[2].applied == [b"1.0 a"]
    assert ensemble[3].peer.last_committed_zxid == make_zxid(1, 0) and ensemble[3].applied == []
    ensemble[3].do_disk()
    assert ensemble[3].applied == [b"1.0 a"]


def test_acknowledgements_are_cumulative_and_commits_are_in_order() -> None:
    ensemble = established()
    for word in (b"a", b"b", b"c"):
        ensemble[3].propose(word)
    ensemble[3].do_disk()
    ensemble.forge(2, 3, Ack(make_zxid(1, 1)))
    ensemble.forge(1, 3, Ack(make_zxid(1, 0)))
    ensemble.forge(1, 3, Ack(make_zxid(1, 2)))
    assert ensemble[3].messages(Commit, to=1) == [
        Commit(make_zxid(1, 1)),
        Commit(make_zxid(1, 2)),
    ]


def test_leader_gives_up_immediately_without_a_quorum() -> None:
    ensemble = established()
    ensemble.lose_link(1, 3)
    assert ensemble[3].serving == (1, 3)
    ensemble.lose_link(2, 3)
    assert ensemble[3].serving is None and not ensemble[3].is_leading


@pytest.mark.parametrize("stage", [introduced, promised])
def test_leader_gives_up_if_its_quorum_disconnects_before_it_serves(
    stage: Callable[[], Ensemble],
) -> None:
    ensemble = stage()
    ensemble.lose_link(1, 3)
    assert ensemble[3].is_leading, "server 2 is still connected"
    ensemble.lose_link(2, 3)
    assert not ensemble[3].is_leading
    ensemble.settle()
    ensemble.advance(DEFAULTS.notification_last_ms)
    assert len(set(ensemble.serving().values())) == 1 and ensemble[3].serving is not None


def test_leader_keeps_its_quorum_when_a_learner_replaces_its_connection() -> None:
    ensemble = Ensemble()
    ensemble.start(2, 3)
    ensemble.deliver(2, 3)
    again = Link(2, 3)
    ensemble[3].step(LinkOpened(again, 0))
    ensemble[3].step(MessageReceived(again, FollowerInfo(2, 0, 1)))
    assert ensemble[3].reasons == ["the server has connected again"]
    assert ensemble[3].is_leading and 3 in again.open


def test_number_of_connections_that_have_not_sent_a_server_id_is_limited() -> None:
    ensemble = established()
    links = [Link(1, 3) for _ in range(2 * MAX_PENDING_LINKS_PER_SERVER + 3)]
    for link in links:
        ensemble[3].step(LinkOpened(link, 0))
    assert [3 in link.open for link in links] == [False] * 3 + [
        True
    ] * 2 * MAX_PENDING_LINKS_PER_SERVER
    assert ensemble[3].serving == (1, 3)


def test_lost_observer_does_not_matter_for_the_quorum() -> None:
    ensemble = established(3, 1)
    ensemble.lose_link(4, 3)
    ensemble.lose_link(1, 3)
    assert ensemble[3].serving == (1, 3)


def test_leader_drops_learners_that_send_nothing_and_gives_up_without_a_quorum() -> None:
    ensemble = established()
    ensemble.cut(1, 3)
    ensemble.advance(DEFAULTS.sync_limit_ms + DEFAULTS.ping_interval_ms)
    assert any("was silent" in reason for reason in ensemble[3].reasons)
    assert ensemble[3].serving == (1, 3)
    ensemble.cut(2, 3)
    ensemble.advance(DEFAULTS.sync_limit_ms + DEFAULTS.ping_interval_ms)
    assert ensemble[3].serving is None


def test_leader_gives_up_if_its_disk_is_full() -> None:
    """ZOOKEEPER-4882: another server may have space, and keeps the records it has logged."""
    ensemble = established()
    ensemble[3].is_full = True
    ensemble[3].propose(b"a")
    ensemble[3].do_disk()
    assert ensemble[3].serving is None and "disk is full" in ensemble[3].reasons[0]
    assert ensemble[3].peer.last_logged_zxid == 0 and ensemble[3].notified[-1].vote.zxid == 0
    ensemble[3].is_full = False
    ensemble.advance(1_000)
    assert ensemble.leader is ensemble[2]
    assert [each.applied for each in ensemble.servers.values()] == [[b"1.0 a"]] * 3


def test_proposal_that_overflows_the_zxid_counter_is_an_error() -> None:
    """ZOOKEEPER-1277: the leader steps down before, and an election opens the next epoch."""
    ensemble = established()
    last = make_zxid(1, ZXID_COUNTER_LAST)
    for first, end in [(last, last + 1), (last + 1, last + 1)]:
        with pytest.raises(AssertionError):
            ensemble[3].step(Propose([b"a"] * (end - first + 1), first, end))
