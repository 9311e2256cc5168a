"""The commit rule, compared with a simple second implementation."""

import random

import pytest

from duolog_protocol.types import make_zxid
from zkserver.wire.quorum_messages import Proposal
from zkserver.zab.broadcast import Broadcast
from zkserver.zab.quorum import Quorums

HISTORY: int = make_zxid(1, 4)


def z(counter: int) -> int:
    return make_zxid(2, counter)


def proposal(first: int, last: int) -> Proposal:
    return Proposal(z(first), z(last), tuple(b"%d" % each for each in range(first, last + 1)))


def quorums(voter_count: int = 3) -> Quorums:
    return Quorums(frozenset(range(1, voter_count + 1)))


def broadcast() -> Broadcast:
    """Return the broadcast of epoch 2, which a quorum has adopted, after a history of epoch 1."""
    found = Broadcast(HISTORY)
    found.commit_history()
    return found


def test_records_of_earlier_epochs_are_committed_together_and_not_by_counting_acks() -> None:
    """ZOOKEEPER-790, -335: not even if every server has it on disk."""
    found = Broadcast(HISTORY)
    for each in (1, 2, 3):
        found.acknowledge(each, HISTORY)
    assert not found.advance(quorums()) and found.committed_zxid == 0
    found.commit_history()
    assert found.committed_zxid == HISTORY
    assert not found.advance(quorums())


def test_committed_zxid_never_decreases() -> None:
    """Acknowledgements of a part of the history have no effect."""
    found = broadcast()
    found.acknowledge(1, make_zxid(1, 2))
    found.acknowledge(2, make_zxid(1, 3))
    assert not found.advance(quorums()) and found.committed_zxid == HISTORY


def test_record_needs_a_quorum_of_voters() -> None:
    found = broadcast()
    found.propose(proposal(0, 0))
    for each in (1, 2, 7):
        found.acknowledge(each, z(0))
    assert not found.advance(quorums(5)), "server 7 is not a voter"
    found.acknowledge(5, z(0))
    assert found.advance(quorums(5)) and found.committed_zxid == z(0)
    assert not found.advance(quorums(5)), "nothing new was committed"


def test_ack_with_a_lower_zxid_does_not_undo_a_servers_earlier_ack() -> None:
    found = broadcast()
    found.propose(proposal(0, 3))
    found.acknowledge(1, z(3))
    found.acknowledge(1, z(1))
    found.acknowledge(2, z(3))
    assert found.advance(quorums()) and found.committed_zxid == z(3)


def test_ack_of_a_zxid_that_was_never_proposed_is_an_error() -> None:
    with pytest.raises(AssertionError):
        broadcast().acknowledge(1, z(0))


def test_proposals_must_be_in_order() -> None:
    found = broadcast()
    found.propose(proposal(0, 1))
    with pytest.raises(AssertionError):
        found.propose(proposal(1, 2))


def test_in_flight_after_splits_a_proposal_and_returns_only_the_later_records() -> None:
    """ZOOKEEPER-962: a learner must not receive any record twice."""
    found = broadcast()
    found.propose(proposal(0, 2))
    found.propose(proposal(3, 3))
    assert found.in_flight_after(HISTORY) == [proposal(0, 2), proposal(3, 3)]
    assert found.in_flight_after(z(0)) == [proposal(1, 2), proposal(3, 3)]
    assert found.in_flight_after(z(2)) == [proposal(3, 3)]
    assert found.in_flight_after(z(3)) == []
    found.on_logged(z(2))
    assert found.in_flight_after(z(2)) == [proposal(3, 3)]


@pytest.mark.parametrize("voter_count", range(1, 6))
def test_committed_zxid_matches_a_naive_count_of_acks_in_random_runs(voter_count: int) -> None:
    for seed in range(40):
        rng = random.Random(seed)
        found = broadcast()
        holders: dict[int, set[int]] = {}
        committed = HISTORY
        for _ in range(40):
            if rng.random() < 0.3:
                first = len(holders)
                last = first + rng.randrange(3)
                found.propose(proposal(first, last))
                holders |= {z(each): set() for each in range(first, last + 1)}
            if holders:
                server_id, zxid = rng.randint(1, voter_count + 1), rng.choice(list(holders))
                found.acknowledge(server_id, zxid)
                for each, held_by in holders.items():
                    if each <= zxid and server_id <= voter_count:
                        held_by.add(server_id)
            found.advance(quorums(voter_count))
            enough = [each for each, held_by in holders.items() if 2 * len(held_by) > voter_count]
            committed = max([committed, *enough])
            assert found.committed_zxid == committed
