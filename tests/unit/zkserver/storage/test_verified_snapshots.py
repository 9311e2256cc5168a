"""Selecting a snapshot that can be sent without reading it first."""

from zkserver.storage.verified_snapshots import VerifiedSnapshots


def test_newest_verified_and_undamaged_snapshot_is_selected() -> None:
    known = VerifiedSnapshots(5)
    assert known.newest_of([]) == 0
    assert known.newest_of([3, 5, 9]) == 5, "snapshot 9 is not verified"
    known.add(9)
    assert known.newest_of([3, 5, 9, 11]) == 9
    known.damaged(9)
    assert known.newest_of([3, 5, 9]) == 5
    known.damaged(5)
    assert known.newest_of([3, 5, 9]) == 3
    known.add(9)  # a new snapshot has replaced the damaged one
    assert known.newest_of([3, 5, 9]) == 9


def test_snapshots_beyond_the_truncation_zxid_no_longer_count_as_verified() -> None:
    known = VerifiedSnapshots(9)
    known.truncate_to(6)
    assert known.newest_of([5]) == 5
    assert known.newest_of([5, 7, 9]) == 5, "7 and 9 are new and not verified"
