"""A leader verifies its leadership with a quorum (Raft, section 6.4: ReadIndex)."""

from zkserver.wire.quorum_messages import Ping, Pong
from zkserver.zab.peer_events import ConfirmLead, StepDown

from .peer_support import Ensemble, established


def ask(ensemble: Ensemble, token: str) -> None:
    ensemble[3].step(ConfirmLead(token))


def rounds(ensemble: Ensemble, learner_id: int) -> list[int]:
    return [ping.round for ping in ensemble[3].messages(Ping, to=learner_id)]


def test_leadership_is_confirmed_once_a_quorum_answers_a_ping_sent_after_the_request() -> None:
    ensemble = established()
    ask(ensemble, "a")
    assert ensemble.waiting(3, 1) == ensemble.waiting(3, 2) == [Ping(1)]
    assert ensemble[3].confirmed == []
    ensemble.deliver(3, 2)
    assert ensemble.waiting(2, 3) == [Pong(1)]
    ensemble.deliver(2, 3)
    assert ensemble[3].confirmed == ["a"]
    ensemble.settle()
    assert ensemble[3].confirmed == ["a"], "confirmed only once"


def test_answer_to_an_earlier_ping_confirms_nothing() -> None:
    """Its sender may follow another leader in the meantime."""
    ensemble = established()
    ensemble.cut(1, 3)
    ensemble.advance(300, quiet=False)
    assert ensemble.waiting(3, 2) == [Ping(0)], "a regular ping"
    ensemble.deliver(3, 2)
    ask(ensemble, "a")
    ensemble.deliver(2, 3)
    assert ensemble[3].confirmed == []
    ensemble.settle()
    assert ensemble[3].confirmed == ["a"]


def test_leadership_check_during_a_round_of_pings_waits_for_the_next_round() -> None:
    ensemble = established()
    for token in ("a", "b", "c"):
        ask(ensemble, token)
    assert rounds(ensemble, 1) == rounds(ensemble, 2) == [1], "one round at a time"
    ensemble.deliver(3, 1)
    ensemble.deliver(1, 3)
    assert ensemble[3].confirmed == ["a"]
    assert rounds(ensemble, 1) == rounds(ensemble, 2) == [1, 2]
    ensemble.deliver(3, 2, 1)
    ensemble.deliver(2, 3)
    assert ensemble[3].confirmed == ["a"], "server 2 has answered only the first round"
    ensemble.deliver(3, 2)
    ensemble.deliver(2, 3)
    assert ensemble[3].confirmed == ["a", "b", "c"], "both requests share the second round"


def test_single_server_confirms_its_leadership_at_once() -> None:
    ensemble = established(1)
    ensemble[1].step(ConfirmLead("a"))
    assert ensemble[1].confirmed == ["a"]


def test_observers_reply_to_a_ping_does_not_confirm_the_leadership() -> None:
    ensemble = established(3, 1)
    ask(ensemble, "a")
    ensemble.deliver(3, 4)
    assert ensemble.waiting(4, 3) == [Pong(1)]
    ensemble.deliver(4, 3)
    assert ensemble[3].confirmed == []


def test_lost_ping_is_repeated() -> None:
    ensemble = established()
    ask(ensemble, "a")
    ensemble.ways[3, 1].clear()
    ensemble.ways[3, 2].clear()
    ensemble.advance(300)
    assert ensemble[3].confirmed == ["a"]


def test_pending_leadership_check_is_dropped_when_the_leader_steps_down() -> None:
    ensemble = established()
    ask(ensemble, "a")
    ensemble[3].step(StepDown("it is asked to"))
    assert ensemble[3].serving is None and "it is asked to" in ensemble[3].reasons
    ensemble.settle()
    ensemble.advance(3_000)
    assert ensemble.leader.confirmed == [] and ensemble[3].confirmed == []


def test_follower_ignores_requests_to_confirm_leadership_or_to_step_down() -> None:
    ensemble = established()
    ensemble[1].step(ConfirmLead("a"))
    ensemble[1].step(StepDown("nothing to resign from"))
    assert ensemble[1].confirmed == [] and ensemble[1].serving == (1, 3)


def test_answer_to_a_ping_that_was_never_sent_is_an_error() -> None:
    ensemble = established()
    ensemble.forge(1, 3, Pong(1))
    assert any("was not sent" in reason for reason in ensemble[3].reasons)


def test_leader_knows_the_server_id_of_each_link_and_follower_knows_its_leader_link() -> None:
    ensemble = established(3, 1)
    one, two, four = (ensemble.link_of(each, 3) for each in (1, 2, 4))
    leader = ensemble[3].peer
    assert [leader.server_id_of(each) for each in (one, two, four, object())] == [1, 2, 4, 0]
    assert leader.learner_counts() == (2, 1, 3)
    assert ensemble[1].peer.leader_link is one and leader.leader_link is None
    assert ensemble[1].peer.server_id_of(one) == 0
    ensemble.lose_link(1, 3)
    assert leader.server_id_of(one) == 0 and ensemble[1].peer.leader_link is None
