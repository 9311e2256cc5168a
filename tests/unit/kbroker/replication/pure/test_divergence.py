"""Logs of leaders and followers after elections. A log is written as the epochs of its records."""

import random

import pytest

from duolog_protocol.broker.broker_messages import EpochEndOffset
from duolog_runtime.disk.files import RealFiles
from kbroker.replication.pure.divergence import common_end, diverging_epoch, truncation_offset
from kbroker.storage.state.epoch_cache import EpochCache


def epochs_of(log: str) -> EpochCache:
    starts = [(int(epoch), log.index(epoch)) for epoch in dict.fromkeys(log)]
    return EpochCache(RealFiles(), "never-written", starts)


def reconcile(follower: str, leader: str) -> tuple[str, int]:
    """Truncate the follower's log until the leader accepts its fetch; return it and the rounds."""
    leader_epochs = epochs_of(leader)
    for rounds in range(10):
        last = int(follower[-1]) if follower else -1
        known = leader_epochs.end_offset_for(last, len(leader))
        answer = diverging_epoch(len(follower), last, known, len(leader))
        if answer is None:
            return follower, rounds
        own = epochs_of(follower).end_offset_for(answer.leader_epoch, len(follower))
        offset = truncation_offset(answer, own, len(follower))
        assert offset < len(follower), (follower, leader, answer)
        follower = follower[:offset]
    raise AssertionError((follower, leader))


@pytest.mark.parametrize(
    ("story", "follower", "leader", "left"),
    [
        ("a follower that is behind keeps everything", "000", "00000", "000"),
        ("KIP-101 scenario 1: a restart does not cost the last record", "00", "00", "00"),
        ("KIP-101 scenario 2: different records at one offset", "00", "01", "0"),
        ("the former leader has records that nobody else stored", "00000", "00022", "000"),
        ("KIP-279: the leader does not know the follower's epoch", "0011", "002222", "00"),
        ("KIP-279: neither knows the other's epoch", "001133", "0022244", "00"),
        ("KAFKA-3924: the follower is longer than the leader", "0000000", "00", "00"),
        ("nothing in common", "111", "2222", ""),
        ("an empty follower", "", "0011", ""),
    ],
)
def test_a_follower_keeps_what_it_has_in_common_with_the_leader(
    story: str, follower: str, leader: str, left: str
) -> None:
    assert reconcile(follower, leader)[0] == left, story


def test_followers_truncate_to_the_common_prefix_after_random_elections() -> None:
    """Each new leader continues a prefix of some log in a new epoch, as elections do."""
    rng = random.Random(1)
    for _ in range(2000):
        logs = ["", "", ""]
        for epoch in range(rng.randrange(1, 9)):
            leader = rng.randrange(3)
            logs[leader] += str(epoch) * rng.randrange(1, 4)
            for each in range(3):
                if each != leader and rng.random() < 0.5:
                    kept, _ = reconcile(logs[each], logs[leader])
                    assert logs[leader].startswith(kept), (logs, kept)
                    assert kept == common_prefix(logs[each], logs[leader]), (logs, kept)
                    logs[each] = logs[leader][: rng.randrange(len(kept), len(logs[leader]) + 1)]


def common_prefix(one: str, other: str) -> str:
    length = 0
    while length < min(len(one), len(other)) and one[length] == other[length]:
        length += 1
    return one[:length]


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ([(0, 0)], [(0, 0), (5, 30)], 20),
        ([(0, 0)], [(0, 0), (5, 12)], 12),
        ([(0, 0), (2, 8)], [(0, 0), (5, 12)], 8),
        ([(0, 0), (2, 8)], [(0, 0), (1, 6), (5, 12)], 6),
        ([(0, 0)], [(0, 3), (5, 30)], 20),  # compaction has removed the first batches
        ([(0, 0)], [(5, 0)], 0),
    ],
)
def test_two_logs_agree_up_to_the_end_of_their_last_common_epoch(old, new, expected):
    assert common_end(old, 20, new, 40) == expected


@pytest.mark.parametrize(
    ("new", "new_end", "expected"),
    [
        ([(1, 0), (3, 5)], 40, 20),
        ([(4, 10)], 40, 10),  # retention has removed the shared epochs
        ([(1, 0), (2, 3), (3, 5)], 5, 3),  # the shared epoch has no shared record
        ([(1, 0), (2, 3), (3, 4)], 4, 3),
    ],
)
def test_two_logs_agree_up_to_their_last_shared_record(new, new_end, expected):
    assert common_end([(1, 0), (3, 5)], 20, new, new_end) == expected


@pytest.mark.parametrize(("fetch_offset", "expected"), [(9, None), (10, None), (11, (-1, 10))])
def test_an_empty_log_diverges_only_if_it_starts_after_the_leaders_end(fetch_offset, expected):
    assert diverging_epoch(fetch_offset, -1, (-1, -1), 10) == expected


def test_a_leader_must_know_an_end_for_the_epoch_of_a_follower_with_records():
    with pytest.raises(AssertionError):
        diverging_epoch(5, 2, (-1, -1), 10)


def test_a_follower_without_the_leaders_epoch_keeps_its_earlier_ones_and_asks_again():
    assert truncation_offset(EpochEndOffset(3, 8), (2, 10), 20) == 10
