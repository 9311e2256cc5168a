"""How a leader reacts to invalid messages of learners."""

from typing import Any

import pytest

from duolog_protocol.types import ZXID_EPOCH_LAST, make_zxid
from zkserver.wire.quorum_messages import (
    Ack,
    AckEpoch,
    Commit,
    FollowerInfo,
    NewLeader,
    NewLeaderAck,
    Ping,
    Pong,
    Proposal,
)

from .peer_support import Ensemble, established


def waiting_for_newleader_ack() -> Ensemble:
    """Return an ensemble in which leader 3 has sent NEWLEADER to 2, after its promise."""
    ensemble = Ensemble()
    ensemble.start(2, 3)
    ensemble.deliver(2, 3)
    ensemble[3].do_disk()
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    ensemble.deliver(2, 3)
    return ensemble


@pytest.mark.parametrize(
    "message",
    [
        Ack(make_zxid(1, 0)),  # the record was not proposed
        Ack(make_zxid(2, 0)),
        NewLeaderAck(1),  # a second time
        AckEpoch(1, 0, is_promise=True),  # without LEADERINFO
        FollowerInfo(1, 1, 1),
        Commit(0),  # only leaders send this
        Ping(0),
        NewLeader(1),
        Proposal(make_zxid(1, 0), make_zxid(1, 0), (b"1.0 forged",)),
    ],
    ids=repr,
)
def test_invalid_message_only_closes_the_link_of_its_learner(message: Any) -> None:
    ensemble = established()
    link = ensemble.link_of(1, 3)
    ensemble.forge(1, 3, message)
    assert 3 not in link.open
    assert ensemble[3].serving == (1, 3) and not ensemble[3].disk
    ensemble.advance(1_000)
    assert set(ensemble.serving().values()) == {(1, 3)}, "the learner must follow again"
    ensemble[3].propose(b"a")
    ensemble.settle()
    assert ensemble[1].applied == [b"1.0 a"]


@pytest.mark.parametrize(
    "message", [NewLeaderAck(1), Ack(0), AckEpoch(0, 0, is_promise=True), FollowerInfo(3, 0, 1)]
)
def test_leader_closes_a_link_that_does_not_start_with_a_valid_followerinfo(message: Any) -> None:
    ensemble = Ensemble()
    ensemble.start()
    ensemble.deliver(1, 3, 1)
    ensemble.forge(1, 3, message)
    assert 3 not in ensemble.link_of(1, 3).open and ensemble[3].is_leading


def test_record_acknowledged_before_newleader_is_an_error() -> None:
    """ZOOKEEPER-4685, -3023: the logs may still differ."""
    ensemble = waiting_for_newleader_ack()
    ensemble.forge(2, 3, Ack(0))
    assert 3 not in ensemble.link_of(2, 3).open


def test_newleader_acknowledged_with_another_epoch_is_an_error() -> None:
    ensemble = waiting_for_newleader_ack()
    ensemble.forge(2, 3, NewLeaderAck(2))
    assert 3 not in ensemble.link_of(2, 3).open and ensemble[3].serving is None


def test_decreasing_acknowledgement_is_an_error() -> None:
    ensemble = established()
    ensemble[3].propose(b"a", b"b")
    ensemble.forge(1, 3, Ack(make_zxid(1, 1)))
    ensemble.forge(1, 3, Ack(make_zxid(1, 0)))
    assert 3 not in ensemble.link_of(1, 3).open


def test_new_link_of_a_restarted_learner_replaces_the_old_one() -> None:
    """The leader has not noticed the end of the old link yet."""
    ensemble = established(5)
    old = ensemble.link_of(1, 5)
    old.is_broken = True
    ensemble[1].kill()
    ensemble[1].start()
    ensemble.settle()
    assert 5 not in old.open and ensemble.link_of(1, 5).open == {1, 5}
    assert ensemble[5].reasons == ["the server has connected again"]
    assert set(ensemble.serving().values()) == {(1, 5)}


def test_messages_of_a_dropped_learner_are_ignored() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.forge(1, 3, Commit(0))
    ensemble.forge(1, 3, Ack(make_zxid(1, 0)))
    ensemble.forge(1, 3, Pong(0))
    ensemble[3].do_disk()
    assert ensemble[3].applied == [], "the acknowledgement of a dropped learner counted"


def test_learner_that_has_accepted_the_maximum_epoch_is_rejected() -> None:
    """This server cannot join, but the others continue to work."""
    ensemble = Ensemble()
    ensemble.start(2, 3)
    ensemble.deliver(2, 3, 1)
    link = ensemble.link_of(2, 3)
    ensemble.forge(2, 3, FollowerInfo(2, ZXID_EPOCH_LAST, 1))
    assert 3 not in link.open
    assert ensemble[3].accepted_epoch == 0 and not ensemble[3].disk


def test_learner_can_reconnect_in_the_maximum_epoch() -> None:
    ensemble = Ensemble()
    for each in (1, 2, 3):
        ensemble[each].holds(accepted=ZXID_EPOCH_LAST - 1, current=0)
    ensemble.start()
    ensemble.settle()
    assert set(ensemble.serving().values()) == {(ZXID_EPOCH_LAST, 3)}
    ensemble.lose_link(1, 3)
    ensemble.advance(1_000)
    assert set(ensemble.serving().values()) == {(ZXID_EPOCH_LAST, 3)}
