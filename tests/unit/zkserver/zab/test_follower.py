"""Learners: the order of disk work and messages, and what ends the role."""

from typing import Any

import pytest

from duolog_protocol.types import make_zxid
from zkserver.wire.quorum_messages import (
    Ack,
    AckEpoch,
    ChunkStored,
    Commit,
    FollowerInfo,
    HistoryStored,
    LeaderInfo,
    NewLeader,
    NewLeaderAck,
    Ping,
    Pong,
    SnapshotBegin,
    SnapshotChunk,
    SnapshotEnd,
    Truncate,
    UpToDate,
    Vote,
)
from zkserver.wire.txns import LEVEL_LAST
from zkserver.zab.peer_events import PeerTimerFired

from .peer_support import DEFAULTS, Ensemble, established, proposal

OLD = [b"1.0 a", b"1.1 b"]


def before_promise() -> Ensemble:
    """Return an ensemble in which server 3 has sent LEADERINFO of epoch 2 to 1 and 2.

    Server 3 has the records OLD; the logs of 1 and 2 are empty.
    """
    ensemble = Ensemble()
    ensemble[3].holds(*OLD, accepted=1, current=1)
    ensemble.start()
    ensemble.deliver(1, 3)
    ensemble.deliver(2, 3)
    ensemble[3].do_disk()
    assert ensemble.waiting(3, 1) == [LeaderInfo(2)]
    return ensemble


def syncing() -> Ensemble:
    """Return an ensemble in which server 3 has sent the history and NEWLEADER to 1."""
    ensemble = before_promise()
    ensemble.deliver(3, 1)
    ensemble[1].do_disk()
    ensemble.deliver(1, 3)
    assert ensemble.waiting(3, 1) == [*map(proposal, OLD), NewLeader(2)]
    return ensemble


def adopting() -> Ensemble:
    """Return an ensemble in which server 1 has received both, but its disk has done nothing."""
    ensemble = syncing()
    ensemble.deliver(3, 1)
    return ensemble


def adopted() -> Ensemble:
    """Return an ensemble in which server 1 has acknowledged NEWLEADER and waits for UPTODATE.

    Server 3 has not adopted its own epoch yet.
    """
    ensemble = adopting()
    ensemble[1].do_disk()
    return ensemble


def serving() -> Ensemble:
    ensemble = adopted()
    ensemble.settle()
    assert ensemble[1].serving == (2, 3)
    return ensemble


# --- Durability before messages -------------------------------------------------------------------


def test_accepted_epoch_is_durable_before_ackepoch_is_sent() -> None:
    """ZOOKEEPER-2307."""
    ensemble = before_promise()
    ensemble.deliver(3, 1)
    assert ensemble[1].messages() == [FollowerInfo(1, 0, LEVEL_LAST)]
    ensemble[1].do_disk(1)
    assert ensemble[1].accepted_epoch == 2
    assert ensemble[1].messages() == [
        FollowerInfo(1, 0, LEVEL_LAST),
        AckEpoch(0, 0, is_promise=True),
    ]


def test_newleader_is_acknowledged_after_history_and_epoch_are_durable() -> None:
    """ZOOKEEPER-3911, -4643, -4646: the history must be durable before the epoch."""
    ensemble = adopting()
    seen = []
    while ensemble[1].do_disk(1):
        acks = ensemble[1].messages(NewLeaderAck, Ack)
        seen.append((len(ensemble[1].log), ensemble[1].current_epoch, acks))
    assert seen == [(1, 0, []), (2, 0, []), (2, 2, [NewLeaderAck(2)])]


@pytest.mark.parametrize("done", [0, 1, 2, 3])
def test_learner_killed_during_sync_restarts_and_votes_with_the_epoch_and_zxid_on_disk(
    done: int,
) -> None:
    """ZOOKEEPER-4643: with an incomplete history it votes with the old epoch, so it cannot win."""
    ensemble = adopting()
    ensemble[1].do_disk(done)
    ensemble[1].kill()
    assert ensemble[1].accepted_epoch == 2
    assert ensemble[1].log == OLD[:done]
    assert ensemble[1].current_epoch == (2 if done == 3 else 0)
    ensemble[1].start()
    vote = ensemble[1].notified[0].vote
    last_zxids = [0, make_zxid(1, 0), make_zxid(1, 1), make_zxid(1, 1)]
    assert (vote.epoch, vote.zxid) == (ensemble[1].current_epoch, last_zxids[done])
    ensemble.advance(DEFAULTS.init_limit_ms * 2)
    assert {bool(serving) for serving in ensemble.serving().values()} == {True}
    assert [each.applied for each in ensemble.servers.values()] == [OLD] * 3


def test_committed_records_survive_a_power_loss_of_all_servers() -> None:
    """ZOOKEEPER-3911: the old leader does not return."""
    ensemble = adopted()
    ensemble.deliver(1, 3)
    ensemble[3].do_disk()
    assert ensemble[3].applied == OLD, "committed by 1 and 3"
    for each in (1, 2, 3):
        ensemble[each].kill()
    ensemble.start(1, 2)
    ensemble.settle()
    assert ensemble.leader is ensemble[1]
    assert ensemble[1].applied == ensemble[2].applied == OLD


def test_record_is_acknowledged_only_when_it_is_durable() -> None:
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.deliver(3, 1)
    assert ensemble[1].messages(Ack) == []
    ensemble[1].do_disk(1)
    assert ensemble[1].messages(Ack) == [Ack(make_zxid(1, 0))]


def test_proposals_that_follow_newleader_are_acked_only_after_newleader_is_acked() -> None:
    """ZOOKEEPER-4685, -3023."""
    ensemble = adopting()
    for record in (b"2.0 c", b"2.1 d"):
        ensemble.forge(3, 1, proposal(record))
    ensemble[1].do_disk(2)
    assert ensemble[1].messages(NewLeaderAck, Ack) == []
    ensemble[1].do_disk()
    assert ensemble[1].messages(NewLeaderAck, Ack) == [
        NewLeaderAck(2),
        Ack(make_zxid(2, 0)),
        Ack(make_zxid(2, 1)),
    ]
    assert ensemble[1].applied == []


def test_uptodate_can_commit_records_that_the_follower_has_not_synced_to_disk_yet() -> None:
    """ZOOKEEPER-4394: every record is applied once, and only when it is durable."""
    ensemble = adopted()
    ensemble.forge(3, 1, proposal(b"2.0 c"))
    ensemble.forge(3, 1, proposal(b"2.1 d"))
    ensemble.forge(3, 1, UpToDate(make_zxid(2, 0)))
    assert ensemble[1].serving == (2, 3)
    assert ensemble[1].applied == OLD
    ensemble.forge(3, 1, Commit(make_zxid(2, 1)))
    ensemble[1].do_disk(1)
    assert ensemble[1].applied == [*OLD, b"2.0 c"]
    ensemble[1].do_disk(1)
    assert ensemble[1].applied == [*OLD, b"2.0 c", b"2.1 d"]


# --- Memory of a learner --------------------------------------------------------------------------


def test_learner_reports_progress_but_acks_no_record_before_newleader() -> None:
    ensemble = syncing()
    ensemble.deliver(3, 1, 2)
    assert ensemble[1].messages(HistoryStored) == []
    ensemble[1].do_disk(1)
    assert ensemble[1].messages(HistoryStored, Ack) == [HistoryStored(make_zxid(1, 0))]
    ensemble.deliver(3, 1)
    ensemble[1].do_disk()
    assert len(ensemble[1].messages(HistoryStored)) == 1, (
        "after NEWLEADER the leader needs no report"
    )


def test_durable_history_is_applied_before_the_learner_serves() -> None:
    """The history needs no memory until UPTODATE, and is not applied all at once."""
    ensemble = adopting()
    ensemble.forge(3, 1, proposal(b"2.0 c"))
    for count in (1, 2, 2, 3):
        ensemble[1].do_disk(1)
        assert ensemble[1].built == [*OLD, b"2.0 c"][:count]
        assert ensemble[1].applied == [] and ensemble[1].serving is None
    ensemble.forge(3, 1, UpToDate(make_zxid(1, 1)))
    assert ensemble[1].serving is None, "2.0 is applied but not committed"
    ensemble.forge(3, 1, proposal(b"2.1 d"))
    ensemble[1].do_disk()
    assert len(ensemble[1].built) == 3, "after UPTODATE only committed records are applied"
    ensemble.forge(3, 1, Commit(make_zxid(2, 0)))
    assert ensemble[1].serving == (2, 3) and ensemble[1].applied == [*OLD, b"2.0 c"]
    ensemble.forge(3, 1, Commit(make_zxid(2, 1)))
    assert ensemble[1].applied == [*OLD, b"2.0 c", b"2.1 d"]


def test_truncation_also_removes_uncommitted_records_from_the_followers_tree() -> None:
    ensemble = syncing()
    ensemble.deliver(3, 1, 2)
    ensemble[1].do_disk()
    assert ensemble[1].built == OLD
    ensemble[3].kill()
    ensemble.lose_link(1, 3)
    ensemble[2].holds(b"1.0 a", accepted=3, current=3)
    ensemble[2].kill()
    ensemble[2].start()
    ensemble.advance(DEFAULTS.init_limit_ms)
    assert ensemble.leader is ensemble[2]
    assert ensemble[1].built == ensemble[1].log == ensemble[1].applied == [b"1.0 a"]


@pytest.mark.parametrize("is_adopted", [False, True])
def test_follower_gives_up_if_its_disk_is_too_slow(is_adopted: bool) -> None:
    """Otherwise its memory would fill up. Then it receives the history at the speed of its disk."""
    ensemble = Ensemble()
    config = ensemble[1].config
    ensemble[1].config = config._replace(max_queued_bytes=100)
    ensemble.start()
    ensemble.settle()
    if not is_adopted:
        ensemble.lose_link(1, 3)
        ensemble.settle(without_disk_of=1)
        ensemble[1].do_disk(1)
    words = [b"%d" % number for number in range(20)]
    for word in words:
        ensemble[3].propose(word)
        ensemble.settle(without_disk_of=1)
    assert any("too slow" in reason for reason in ensemble[1].reasons)
    queued = sum(len(r) for work in ensemble[1].disk for r in getattr(work, "records", ()))
    assert 100 < queued < 120 and ensemble[3].serving == (1, 3)
    ensemble.advance(DEFAULTS.init_limit_ms)
    assert ensemble[1].serving == (1, 3) and len(ensemble[1].applied) == len(words)


def test_backlog_from_synchronization_does_not_count_toward_the_disk_queue_limit() -> None:
    """The learner controls the speed of the history. A small limit would otherwise end the role
    again and again."""
    ensemble = syncing()
    ensemble[1].peer._config = ensemble[1].config._replace(max_queued_bytes=8)
    ensemble[1].peer._role._config = ensemble[1].peer._config  # type: ignore[union-attr]
    ensemble.deliver(3, 1)
    queued = sum(map(len, OLD))
    assert queued > 8 and ensemble[1].peer._ledger.queued_bytes == queued
    for record in (b"2.0 c", b"2.1 d"):
        ensemble.forge(3, 1, proposal(record))
    assert ensemble[1].reasons == []
    ensemble.forge(3, 1, proposal(b"2.2 e"))
    assert "too slow" in ensemble[1].reasons[0]


# --- Invalid messages -----------------------------------------------------------------------------

IN_EVERY_PHASE: list[Any] = [
    LeaderInfo(1),  # older than the promise, or in the wrong phase
    NewLeader(9),
    UpToDate(make_zxid(2, 9)),  # commits a record that was not proposed
    Commit(make_zxid(2, 9)),
    Truncate(make_zxid(1, 9)),  # not in the log
    proposal(b"2.3 gap"),
    proposal(b"1.3 gap"),
    proposal(b"1.0 again"),
    proposal(b"9.0 of a later epoch"),
    Ack(0),  # only learners send this
    Pong(0),
    FollowerInfo(3, 0, 1),
    NewLeaderAck(2),
    AckEpoch(0, 0, is_promise=True),
]
OUT_OF_PHASE: dict[str, tuple[Any, list[Any]]] = {
    "before_promise": (
        before_promise,
        [NewLeader(2), UpToDate(0), Commit(0), Truncate(0), proposal(b"1.0 a")],
    ),
    "syncing": (syncing, [LeaderInfo(2), LeaderInfo(3), UpToDate(0), Commit(0)]),
    "adopting": (
        adopting,
        [LeaderInfo(2), LeaderInfo(3), NewLeader(2), UpToDate(0), Commit(0), Truncate(0)],
    ),
    "adopted": (adopted, [LeaderInfo(3), NewLeader(2), Commit(0), Truncate(make_zxid(1, 1))]),
    "serving": (
        serving,
        [LeaderInfo(3), NewLeader(2), UpToDate(make_zxid(1, 1)), Truncate(make_zxid(1, 1))],
    ),
}


@pytest.mark.parametrize(
    ("phase", "message"),
    [
        pytest.param(phase, message, id=f"{phase} {message!r}")
        for phase, (_, messages) in OUT_OF_PHASE.items()
        for message in IN_EVERY_PHASE + messages
        if (phase, message)
        not in {("before_promise", LeaderInfo(1)), ("syncing", proposal(b"1.0 again"))}
    ],
)
def test_invalid_message_makes_the_follower_disconnect_and_leaves_its_log_unchanged(
    phase: str, message: Any
) -> None:
    """ZOOKEEPER-4925: afterwards the server follows again and has the same log as the others."""
    ensemble: Ensemble = OUT_OF_PHASE[phase][0]()
    before = ensemble[1].peer.last_logged_zxid
    link = ensemble.link_of(1, 3)
    work = len(ensemble[1].disk)
    ensemble.forge(3, 1, message)
    assert 1 not in link.open and ensemble[1].is_looking and ensemble[1].serving is None
    assert ensemble[1].peer.last_logged_zxid == before and len(ensemble[1].disk) == work
    ensemble.advance(2 * DEFAULTS.init_limit_ms)
    assert ensemble.leader.applied == ensemble[1].applied == OLD


def test_leaderinfo_below_the_accepted_epoch_is_rejected() -> None:
    """ZOOKEEPER-582."""
    ensemble = Ensemble()
    ensemble[1].holds(accepted=5, current=0)
    ensemble.start()
    ensemble.deliver(1, 3)
    ensemble.forge(3, 1, LeaderInfo(4))
    assert ensemble[1].accepted_epoch == 5 and not ensemble[1].disk
    assert 1 not in ensemble.link_of(1, 3).open


def test_epoch_is_promised_only_once() -> None:
    """Otherwise a second leader could count a promise that was made to the first one."""
    ensemble = Ensemble()
    ensemble[1].holds(accepted=5, current=0)
    ensemble.start()
    ensemble.deliver(1, 3)
    ensemble.forge(3, 1, LeaderInfo(5))
    assert ensemble[1].messages(AckEpoch) == [AckEpoch(0, 0, is_promise=False)]
    assert not ensemble[1].disk


def test_follower_disconnects_instead_of_truncating_committed_records() -> None:
    ensemble = serving()
    ensemble.lose_link(1, 3)
    ensemble.gossip()
    ensemble.deliver(1, 3)
    assert ensemble.deliver(3, 1) == [LeaderInfo(2)]
    ensemble.forge(3, 1, Truncate(make_zxid(1, 0)))
    assert ensemble[1].is_looking and not ensemble[1].disk


# --- Timeouts and lost links ----------------------------------------------------------------------


def test_learner_gives_up_if_the_leader_sends_nothing() -> None:
    ensemble = established()
    ensemble.cut(1, 3)
    ensemble.advance(DEFAULTS.sync_limit_ms - 1)
    assert ensemble[1].serving == (1, 3)
    ensemble.advance(1)
    assert ensemble[1].serving is None
    assert ensemble[2].serving == ensemble[3].serving == (1, 3)


def test_pings_keep_an_idle_ensemble_together() -> None:
    ensemble = established(3, 1)
    ensemble.advance(5 * DEFAULTS.sync_limit_ms)
    assert set(ensemble.serving().values()) == {(1, 3)}
    assert all(server.reasons == [] for server in ensemble.servers.values())
    assert ensemble[3].messages(Ping) and ensemble[4].messages(Pong)


def test_learner_gives_up_if_the_leader_is_not_ready_in_time() -> None:
    ensemble = before_promise()
    ensemble.advance(DEFAULTS.init_limit_ms - ensemble.now_ms - 1, quiet=False)
    assert ensemble[1].reasons == []
    ensemble.advance(1, quiet=False)
    assert "too long to start" in ensemble[1].reasons[0]


def test_learner_gives_up_if_the_link_ends() -> None:
    ensemble = established()
    ensemble.lose_link(1, 3)
    assert ensemble[1].serving is None and ensemble[1].is_looking
    assert ensemble[3].serving == (1, 3)


def test_learner_gives_up_if_the_leader_is_unreachable() -> None:
    ensemble = Ensemble()
    ensemble.start()
    ensemble[3].kill()
    ensemble.deliver(1, 3)
    assert ensemble[1].is_looking
    ensemble.deliver(2, 3)
    ensemble.advance(1_000)
    assert ensemble.leader is ensemble[2]


# --- Records applied at the start -----------------------------------------------------------------


def test_server_serves_only_when_all_records_applied_at_the_start_are_committed() -> None:
    """Server 2 has applied a record that no other server has on its disk."""
    ensemble = established()
    ensemble[3].propose(b"a")
    ensemble.deliver(3, 2)
    ensemble[2].do_disk()
    ensemble.lose_link(2, 3)
    ensemble[2].kill()
    ensemble[2].start()
    ensemble.gossip()
    ensemble.advance(DEFAULTS.notification_last_ms, quiet=False)
    for _ in range(3):
        ensemble.deliver(2, 3)
        ensemble.deliver(3, 2)
        ensemble[2].do_disk()
    assert ensemble[2].built == [b"1.0 a"] and ensemble[2].serving is None
    assert ensemble[3].messages(UpToDate, to=2)[-1] == UpToDate(0)
    ensemble[3].do_disk()
    ensemble.settle()
    assert ensemble[2].serving == (1, 3) and ensemble[2].applied == [b"1.0 a"]


# --- Order of the history and of snapshots --------------------------------------------------------


@pytest.mark.parametrize("is_written", [False, True])
@pytest.mark.parametrize("late", [Truncate(0), SnapshotBegin(make_zxid(2, 7))])
def test_trunc_or_snap_after_the_first_record_of_a_sync_is_an_error(
    late: Any, is_written: bool
) -> None:
    ensemble = syncing()
    ensemble.deliver(3, 1, 1)
    if is_written:
        ensemble[1].do_disk()
    ensemble.forge(3, 1, late)
    assert "unexpected" in ensemble[1].reasons[0]


def receiving() -> Ensemble:
    """Return an ensemble in which server 1 has promised epoch 2 and expects a snapshot at 1.5."""
    ensemble = before_promise()
    ensemble.deliver(3, 1)
    ensemble[1].do_disk()
    ensemble.ways[3, 1].clear()
    ensemble.forge(3, 1, SnapshotBegin(make_zxid(1, 5)))
    return ensemble


def test_snapshot_chunk_is_acknowledged_only_after_it_is_written() -> None:
    ensemble = receiving()
    ensemble.forge(3, 1, SnapshotChunk(b"a"))
    assert ensemble[1].messages(ChunkStored) == []
    ensemble[1].do_disk()
    assert ensemble[1].messages(ChunkStored) == [ChunkStored()]


def test_current_epoch_is_stored_after_the_snapshot_and_the_records_that_follow_it() -> None:
    """NEWLEADER is acknowledged only after that."""
    ensemble = receiving()
    ensemble.forge(3, 1, SnapshotChunk(b"a"))
    ensemble.forge(3, 1, SnapshotEnd(make_zxid(1, 5), 1, 0))
    ensemble.forge(3, 1, proposal(b"1.6 b"))
    ensemble.forge(3, 1, NewLeader(2))
    kinds = [type(work).__name__ for work in ensemble[1].disk]
    assert kinds == [
        "ReceiveSnapshot",
        "StoreChunk",
        "InstallSnapshot",
        "AppendRecords",
        "AdoptEpoch",
    ]
    ensemble[1].do_disk(4)
    assert ensemble[1].current_epoch == 0 and ensemble[1].messages(NewLeaderAck) == []
    assert ensemble[1].peer.last_durable_zxid == make_zxid(1, 6)
    ensemble[1].do_disk()
    assert ensemble[1].messages(NewLeaderAck) == [NewLeaderAck(2)]


@pytest.mark.parametrize("has_ended", [False, True])
def test_learner_that_loses_its_leader_votes_with_the_snapshots_zxid_only_if_complete(
    has_ended: bool,
) -> None:
    """ZOOKEEPER-3642: an incomplete snapshot is ignored. A complete one is installed first."""
    ensemble = receiving()
    ensemble.forge(3, 1, SnapshotChunk(b"a"))
    if has_ended:
        ensemble.forge(3, 1, SnapshotEnd(make_zxid(1, 5), 1, 0))
    count = len(ensemble[1].notified)
    ensemble.lose_link(1, 3)
    assert ensemble[1].is_looking and len(ensemble[1].notified) == count, (
        "it must not vote before the disk work is done"
    )
    ensemble[1].do_disk()
    zxid = make_zxid(1, 5) if has_ended else 0
    assert ensemble[1].notified[-1].vote == Vote(0, zxid, 1)
    assert ensemble[1].peer.last_committed_zxid == zxid


@pytest.mark.parametrize(
    "wrong",
    [
        SnapshotEnd(make_zxid(1, 4), 0, 0),
        SnapshotBegin(make_zxid(1, 6)),
        proposal(b"1.6 b"),
        NewLeader(2),
        Truncate(0),
    ],
)
def test_other_messages_during_a_snapshot_are_errors(wrong: Any) -> None:
    ensemble = receiving()
    ensemble.forge(3, 1, wrong)
    assert len(ensemble[1].reasons) == 1 and ensemble[1].messages(NewLeaderAck) == []


@pytest.mark.parametrize("wrong", [SnapshotChunk(b"a"), SnapshotEnd(make_zxid(1, 5), 0, 0)])
def test_snapshot_chunk_or_end_without_snapshot_begin_is_an_error(wrong: Any) -> None:
    ensemble = before_promise()
    ensemble.deliver(3, 1)
    ensemble[1].do_disk()
    ensemble.ways[3, 1].clear()
    ensemble.forge(3, 1, wrong)
    assert len(ensemble[1].reasons) == 1


def test_synced_learner_waits_beyond_init_limit_for_uptodate_while_the_leader_pings() -> None:
    """Otherwise the leader would lose its quorum while it sends a snapshot to another learner."""
    ensemble = adopted()
    for _ in range(4):
        ensemble.now_ms += DEFAULTS.init_limit_ms - 1
        ensemble.forge(3, 1, Ping(0))
        ensemble[1].step(PeerTimerFired())
    assert ensemble[1].reasons == []
    ensemble.now_ms += DEFAULTS.init_limit_ms
    ensemble[1].step(PeerTimerFired())
    assert "not responding" in ensemble[1].reasons[0]
