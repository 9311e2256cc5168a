"""Each comparison that lets a follower remove records, below, at and above its boundary."""

import pytest

from duolog_protocol.broker.broker_messages import EpochEndOffset
from kbroker.replication.pure.truncation_rules import (
    Doubt,
    FollowerLog,
    FreshStart,
    LostByLeader,
    PastElections,
    RefusedTruncation,
    Truncation,
    on_divergence,
    on_leader_start,
    on_out_of_range,
)

UNCLEAN = Doubt.UNCLEAN_ELECTION
UNPROVEN = Doubt.UNPROVEN_ELECTION


def epoch_at(offset):
    """Epoch 3 has the offsets 10 to 14, and epoch 5 has 15 to 19."""
    if offset < 10:
        return -1
    return 3 if offset < 15 else 5


LOG = FollowerLog(
    start_offset=10,
    end_offset=20,
    high_watermark=10,
    cleaned_offset=0,
    is_compacted=False,
    last_epoch=5,
    epoch_at=epoch_at,
)


def elections(unclean=-1, unproven=-1, lost_below=0):
    return PastElections(unclean, unproven, lost_below)


def is_same(decision, expected):
    """Tuples of different classes can be equal."""
    return type(decision) is type(expected) and decision == expected


def diverge(leader_epoch, leader_end, past=None, **changes):
    known = (3, 15) if leader_epoch < 5 else (5, 20)
    leader = EpochEndOffset(leader_epoch, leader_end)
    return on_divergence(LOG._replace(**changes), past or elections(), leader, known)


@pytest.mark.parametrize(
    ("leader_start", "lost_below", "expected"),
    [
        (15, 9, None),
        (15, 10, None),
        (15, 11, LostByLeader(11)),
        (9, 15, None),
        (10, 15, None),
        (11, 15, LostByLeader(11)),
        (30, 25, LostByLeader(20)),
    ],
)
def test_records_that_the_leader_has_lost_are_kept(leader_start, lost_below, expected):
    past = elections(lost_below=lost_below)
    assert is_same(on_leader_start(LOG, past, leader_start, has_matched=True), expected)


@pytest.mark.parametrize(
    ("leader_start", "unclean", "has_matched", "expected"),
    [
        (19, 6, False, None),
        (20, 6, False, FreshStart(20, UNCLEAN)),
        (21, 6, False, FreshStart(21, UNCLEAN)),
        (20, 5, False, None),
        (20, 4, False, None),
        (20, 6, True, None),
    ],
)
def test_a_log_that_cannot_be_compared_after_an_unclean_election_is_set_aside(
    leader_start, unclean, has_matched, expected
):
    decision = on_leader_start(LOG, elections(unclean), leader_start, has_matched=has_matched)
    assert is_same(decision, expected)


def test_an_empty_log_has_nothing_to_protect():
    empty = LOG._replace(start_offset=20, last_epoch=-1)
    assert on_leader_start(empty, elections(6, lost_below=25), 30, has_matched=False) is None


@pytest.mark.parametrize(
    ("leader_start", "expected"), [(19, None), (20, None), (21, FreshStart(21, None))]
)
def test_a_follower_starts_over_only_if_its_next_record_is_deleted(leader_start, expected):
    assert is_same(on_out_of_range(LOG, leader_start), expected)


@pytest.mark.parametrize("field", ["high_watermark", "cleaned_offset"])
@pytest.mark.parametrize(
    ("committed_end", "expected"),
    [(16, Truncation(17, None)), (17, Truncation(17, None)), (18, RefusedTruncation(17, 18))],
)
def test_committed_and_compacted_records_are_not_truncated(field, committed_end, expected):
    assert is_same(diverge(5, 17, **{field: committed_end}), expected)


def test_a_cleaned_offset_beyond_the_log_protects_only_the_log():
    assert is_same(diverge(5, 17, cleaned_offset=25), RefusedTruncation(17, 20))


@pytest.mark.parametrize(
    ("high_watermark", "expected"), [(10, Truncation(4, None)), (11, RefusedTruncation(4, 11))]
)
def test_records_below_the_log_start_cannot_be_lost(high_watermark, expected):
    assert is_same(diverge(3, 4, elections(3, 3), high_watermark=high_watermark), expected)


@pytest.mark.parametrize(
    ("high_watermark", "unclean", "expected"),
    [
        (15, 2, RefusedTruncation(12, 15)),
        (15, 3, RefusedTruncation(12, 15)),
        (15, 4, Truncation(12, UNCLEAN)),
        (16, 4, RefusedTruncation(12, 16)),
        (16, 5, RefusedTruncation(12, 16)),
        (16, 6, Truncation(12, UNCLEAN)),
    ],
)
def test_only_an_unclean_election_after_the_last_committed_record_excuses_a_loss(
    high_watermark, unclean, expected
):
    assert is_same(diverge(3, 12, elections(unclean), high_watermark=high_watermark), expected)


def test_an_unproven_election_excuses_no_loss():
    decision = diverge(3, 12, elections(unproven=6), high_watermark=15)
    assert is_same(decision, RefusedTruncation(12, 15))


@pytest.mark.parametrize(
    ("offset", "unclean", "unproven", "doubt"),
    [
        (14, 2, 2, None),
        (14, 3, 3, None),
        (14, 4, 3, UNCLEAN),
        (14, 3, 4, UNPROVEN),
        (14, 4, 4, UNCLEAN),
        (15, 5, 5, None),
        (15, 6, -1, UNCLEAN),
    ],
)
def test_truncated_records_are_kept_if_a_later_election_could_have_lost_them(
    offset, unclean, unproven, doubt
):
    assert is_same(diverge(3, offset, elections(unclean, unproven)), Truncation(offset, doubt))


@pytest.mark.parametrize(
    ("is_compacted", "leader_end", "expected"),
    [
        (True, 17, RefusedTruncation(15, 18)),
        (True, 18, Truncation(15, None)),
        (True, 19, Truncation(15, None)),
        (False, 19, RefusedTruncation(15, 18)),
    ],
)
def test_an_epoch_that_compaction_has_removed_from_the_leader_is_no_loss(
    is_compacted, leader_end, expected
):
    assert is_same(diverge(3, leader_end, is_compacted=is_compacted, high_watermark=18), expected)


@pytest.mark.parametrize("last_epoch", [2, 3])
def test_compaction_explains_only_epochs_that_the_leader_lacks(last_epoch):
    decision = diverge(3, 19, is_compacted=True, high_watermark=18, last_epoch=last_epoch)
    assert is_same(decision, RefusedTruncation(15, 18))
