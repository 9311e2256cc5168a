"""A learner keeps its log only if it shares the leader's history."""

import pytest

from zkserver.wire.quorum_messages import EpochStart, ForeignHistory, HistoryProof
from zkserver.zab.lineage import Lineage

from .peer_support import Ensemble, zxid_of

OURS = [b"1.0 a", b"1.1 b"]


def serving_without(absent_id: int) -> Ensemble:
    """Return three voters and an observer, in which server 3 leads epoch 2."""
    ensemble = Ensemble(3, 1)
    present = [server_id for server_id in (1, 2, 3, 4) if server_id != absent_id]
    for server_id in present:
        ensemble[server_id].holds(*OURS, accepted=1, current=1)
    ensemble.start(*present)
    ensemble.advance(200)
    return ensemble


@pytest.mark.parametrize("server_id", [1, 4], ids=["voter", "observer"])
@pytest.mark.parametrize(
    "log",
    [
        pytest.param([b"1.0 x"], id="shorter"),
        pytest.param([b"1.0 x", b"1.1 y"], id="equally long"),
        pytest.param([b"1.0 x", b"1.1 y", b"1.2 z"], id="longer"),
        pytest.param([*OURS, b"2.0 x"], id="continued in the same epoch"),
        pytest.param([*OURS, b"9.0 x"], id="continued in a higher epoch"),
    ],
)
def test_a_learner_with_a_conflicting_log_sets_it_aside_and_the_leader_keeps_leading(
    server_id: int, log: list[bytes]
) -> None:
    ensemble = serving_without(server_id)
    epoch = zxid_of(log[-1]) >> 32
    ensemble[server_id].holds(*log, accepted=epoch, current=epoch).start()
    ensemble.advance(200)

    assert (ensemble[server_id].set_aside, ensemble[server_id].log) == (log, OURS)
    assert set(ensemble.serving().values()) == {(2, 3)}


def test_two_servers_with_conflicting_logs_form_a_quorum_with_the_leaders_log() -> None:
    ensemble = Ensemble()
    ensemble[1].holds(*OURS, accepted=1, current=1)
    ensemble[2].holds(b"1.0 x", accepted=1, current=1)
    ensemble.start(1, 2)
    ensemble.advance(200)

    assert (ensemble[2].set_aside, ensemble[2].log) == ([b"1.0 x"], OURS)
    assert ensemble[2].serving == (2, 1)


def test_a_leader_without_a_quorum_does_not_make_a_learner_give_up_a_newer_log() -> None:
    """The learner may have followed this leader's successor."""
    ensemble = serving_without(1)
    ensemble[1].holds(*OURS, b"3.0 c", accepted=3, current=3).start()
    ensemble.gossip()
    ensemble.cut(2, 3)
    ensemble.advance(3_000)

    assert ensemble[3].messages(ForeignHistory) == []
    assert ensemble[3].log == [*OURS, b"3.0 c"]


def start(epoch: int, epoch_id: int, previous: bytes) -> EpochStart:
    return EpochStart(epoch, epoch_id, zxid_of(previous))


@pytest.mark.parametrize(
    ("last", "committed", "epochs", "is_foreign"),
    [
        pytest.param(b"3.4", b"3.4", [start(3, 33, b"2.7")], False, id="a prefix"),
        pytest.param(b"3.9", b"3.5", [start(3, 33, b"2.7")], False, id="an uncommitted tail"),
        pytest.param(b"3.9", b"3.6", [start(3, 33, b"2.7")], True, id="a committed tail"),
        pytest.param(b"3.4", b"0.0", [start(3, 99, b"2.7")], True, id="another id"),
        pytest.param(b"3.4", b"3.4", [], False, id="an unknown id"),
        pytest.param(b"4.0", b"0.0", [start(4, 44, b"3.5")], False, id="an uncommitted epoch"),
        pytest.param(b"4.0", b"0.0", [start(4, 44, b"3.2")], True, id="an epoch that forks"),
        pytest.param(b"1.8", b"1.8", [start(1, 11, b"0.0")], False, id="older than we know"),
    ],
)
def test_a_log_is_foreign_only_if_its_commits_or_epochs_conflict_with_the_leaders(
    last, committed, epochs, is_foreign
) -> None:
    lineage = Lineage([start(3, 33, b"2.7"), start(5, 55, b"3.5")])
    proof = HistoryProof(zxid_of(last) >> 32, zxid_of(last), zxid_of(committed), tuple(epochs))
    assert lineage.is_foreign(proof, zxid_of(b"5.1"), leader_epoch=5) == is_foreign
