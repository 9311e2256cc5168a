"""Sessions in an ensemble: moving between servers, and no false "expired" replies."""

import pytest

from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.types import OPEN_ACL_UNSAFE
from duolog_protocol.zk import zk_messages as zk
from tests.jute_support import Connected
from zkserver.requests.ensemble_core import EnsembleCore
from zkserver.requests.events import MayApply, TimerFired

from .pair_support import WALL_MS, JuteClient, Pair


def open_unapplied_session(pair: Pair) -> Connected:
    """Open a session on the learner that the leader, with a slower disk, has not applied yet."""
    client = JuteClient(pair, pair.learner)
    client.send_connect()
    pair.sync_learner()
    (session,) = client.take_sessions()
    assert session.session_id > pair.leader.last_applied_zxid
    return session


def test_leader_closes_without_a_reply_if_it_has_not_applied_the_session() -> None:
    pair = Pair()
    session = open_unapplied_session(pair)
    client = JuteClient(pair, pair.leader)
    client.send_connect(session_id=session.session_id, password=session.password)
    assert client.take_sessions() == []
    assert "not yet caught up with the creation of session" in client.closed
    pair.sync()
    client = JuteClient(pair, pair.leader)
    again = client.connect(session_id=session.session_id, password=session.password)
    assert again is not None and again.session_id == session.session_id


@pytest.mark.parametrize("password", [bytes(16), bytes(17)])
def test_wrong_password_gets_the_same_reply_as_an_unknown_session(password: bytes) -> None:
    pair = Pair()
    session = open_unapplied_session(pair)
    client = JuteClient(pair, pair.leader)
    client.send_connect(session_id=session.session_id, password=password)
    (refused,) = client.take_sessions()
    assert refused.session_id == 0


def test_read_only_server_never_reports_an_expired_session() -> None:
    pair = Pair()
    known = pair.client(pair.learner).session
    assert known is not None
    pair.learner.end_term("the leader is unreachable")
    client = JuteClient(pair, pair.leader)
    client.send_connect()
    pair.step(pair.leader, MayApply(pair.unsynced.pop().last_zxid))  # only the leader applies it
    (unknown,) = client.take_sessions()
    pair.learner.serve_read_only(pair.now_ms)
    for session_id, password in (
        (unknown.session_id, unknown.password),
        (known.session_id, unknown.password),
        (unknown.session_id, bytes(16)),
    ):
        client = JuteClient(pair, pair.learner)
        assert client.connect(session_id=session_id, password=password, read_only=True) is None
        assert "is not known here" in client.closed
    client = JuteClient(pair, pair.learner)
    found = client.connect(session_id=known.session_id, password=known.password, read_only=True)
    assert found is not None and found.session_id == known.session_id and found.read_only


def test_read_only_server_does_not_renew_a_session_that_may_hold_a_lock() -> None:
    pair = Pair()
    holder = pair.client(pair.learner)
    session = holder.session
    assert holder.ask(1, zk.CreateRequest("/lock", b"", OPEN_ACL_UNSAFE, 1, -1)).err == 0
    pair.learner.end_term("the leader is unreachable")
    pair.learner.serve_read_only(pair.now_ms)
    client = JuteClient(pair, pair.learner)
    reply = client.connect(session_id=session.session_id, password=session.password, read_only=True)
    assert reply is None and "ephemeral znodes" in client.closed


def test_read_only_session_ends_with_its_connection() -> None:
    pair = Pair()
    pair.learner.end_term("the leader is unreachable")
    pair.learner.serve_read_only(pair.now_ms)
    client = JuteClient(pair, pair.learner)
    session = client.connect(read_only=True)
    assert session is not None and session.session_id < 0
    client.lose()
    client = JuteClient(pair, pair.learner)
    again = client.connect(session_id=session.session_id, password=session.password, read_only=True)
    assert again is not None and again.session_id == 0, "the client must open a new session"


def client_with_a_node(pair: Pair) -> tuple[JuteClient, Connected]:
    """Return a client of the learner that has created /a, and its session."""
    client = pair.client(pair.learner)
    assert client.session is not None
    client.ask(1, zk.CreateRequest("/a", b"", OPEN_ACL_UNSAFE, 0, -1))
    return client, client.session


def reconnect(pair: Pair, core: EnsembleCore, session: Connected) -> JuteClient:
    """Send a connect request for an existing session; the server has not answered yet."""
    client = JuteClient(pair, core)
    client.send_connect(session_id=session.session_id, password=session.password)
    return client


@pytest.mark.parametrize("stays_connected", [True, False])
def test_late_write_of_the_old_connection_fails_after_a_move(stays_connected: bool) -> None:
    pair = Pair()
    old, session = client_with_a_node(pair)
    pair.held = []
    old.send(5, zk.SetDataRequest("/a", b"old", -1))
    new = pair.client(pair.leader, session_id=session.session_id, password=session.password)
    assert "moved" in old.closed
    assert new.ask(5, zk.SetDataRequest("/a", b"new", -1)).err == 0
    if not stays_connected:
        new.lose()
    answer_count = len(pair.answers)
    pair.deliver()
    pair.sync()
    (answers,) = pair.answers[answer_count:]
    assert [failure.code for failure in answers.failures] == [ZkErrorCode.SESSION_MOVED]
    assert {core.state.tree.nodes["/a"].data for core in pair.cores} == {b"new"}
    again = pair.client(pair.learner, session_id=session.session_id, password=session.password)
    assert again.ask(5, zk.SetDataRequest("/a", b"newer", -1)).err == 0


def test_waiting_connection_is_closed_if_the_session_moves_again() -> None:
    """A client abandons its first attempt, which reaches the leader after the second one
    (ZOOKEEPER-710)."""
    pair = Pair()
    writer = pair.client(pair.leader)
    session = writer.session
    assert session is not None
    writer.send(1, zk.CreateRequest("/a", b"", OPEN_ACL_UNSAFE, 0, -1))
    second = reconnect(pair, pair.learner, session)
    assert not second.closed and not second.received, "it must wait for the earlier write"
    first = reconnect(pair, pair.leader, session)
    assert "moved" in second.closed
    pair.sync()
    assert second.take_sessions() == []
    assert first.take_sessions() != []
    third = pair.client(pair.learner, session_id=session.session_id, password=session.password)
    assert third.ask(5, zk.SetDataRequest("/a", b"1", -1)).err == 0
    assert "moved" in first.closed and not third.closed


def test_session_can_return_after_a_move() -> None:
    """The leader's notice about the move refers to the learner's old connection only."""
    pair = Pair()
    old = pair.client(pair.learner)
    session = old.session
    assert session is not None
    pair.held = []
    new = reconnect(pair, pair.learner, session)
    between = pair.client(pair.leader, session_id=session.session_id, password=session.password)
    assert "moved" in old.closed and not new.closed
    pair.deliver()
    pair.sync()
    assert "moved" in between.closed and new.take_sessions() != []
    assert new.ask(1, zk.CreateRequest("/a", b"", OPEN_ACL_UNSAFE, 0, -1)).err == 0


def test_requests_of_the_old_connection_are_ignored_after_a_reconnect() -> None:
    """Both connections belong to the same server, so the leader sees no move."""
    pair = Pair()
    old, session = client_with_a_node(pair)
    old.send(5, zk.SetDataRequest("/a", b"before", -1))
    stranger = JuteClient(pair, pair.learner)
    stranger.send_connect(session_id=session.session_id, password=bytes(16))
    assert not old.closed
    new = reconnect(pair, pair.learner, session)
    assert "moved" in old.closed and not new.received, "it must wait for the earlier write"
    old.send(5, zk.SetDataRequest("/a", b"after", -1))
    old.send(-11, zk.Empty())
    pair.sync()
    assert new.take_sessions() != [] and not new.closed
    assert {core.state.tree.nodes["/a"].data for core in pair.cores} == {b"before"}


def test_client_returns_before_its_server_knows_of_the_move() -> None:
    pair = Pair()
    old, session = client_with_a_node(pair)
    between = JuteClient(pair, pair.leader)
    with pair.late():
        between.send_connect(session_id=session.session_id, password=session.password)
        between.send(5, zk.SetDataRequest("/a", b"new", -1))
        new = reconnect(pair, pair.learner, session)
        old.send(5, zk.SetDataRequest("/a", b"old", -1))
    pair.sync()
    assert "moved" in old.closed and "moved" in between.closed
    assert new.take_sessions() != [] and not new.closed
    assert {core.state.tree.nodes["/a"].data for core in pair.cores} == {b"new"}


def test_latest_of_two_simultaneous_reconnects_wins() -> None:
    """A write that follows the first reconnect must not be applied after the second one."""
    pair = Pair()
    writer, session = client_with_a_node(pair)
    writer.send(5, zk.SetDataRequest("/a", b"before", -1))
    first = reconnect(pair, pair.learner, session)
    first.send(5, zk.SetDataRequest("/a", b"after", -1))
    second = reconnect(pair, pair.learner, session)
    pair.sync()
    assert "moved" in first.closed and first.take_sessions() == []
    assert second.take_sessions() != [] and not second.closed
    assert {core.state.tree.nodes["/a"].data for core in pair.cores} == {b"before"}
    forwarder = pair.learner._forwarder
    assert forwarder is not None and forwarder._reconnecting == {}


def test_leader_forgets_the_server_of_a_closed_session() -> None:
    pair = Pair()
    learner_requests = pair.leader._learner_requests
    assert learner_requests is not None
    closed, moved, silent = (pair.client(pair.learner) for _ in range(3))
    assert len(learner_requests._owners) == 3
    closed.ask(-11, zk.Empty())
    assert len(learner_requests._owners) == 2
    session = moved.session
    assert session is not None and silent.session is not None
    pair.client(pair.leader, session_id=session.session_id, password=session.password)
    assert [*learner_requests._owners] == [silent.session.session_id]
    for _ in range(60):
        pair.now_ms += 500
        pair.step(pair.leader, TimerFired(WALL_MS))
        pair.sync()
    assert pair.leader.state.sessions == {}
    assert learner_requests._owners == {}
