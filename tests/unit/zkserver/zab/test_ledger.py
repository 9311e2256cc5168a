"""The ledger: the order of disk work, and what counts as durable, committed and applied."""

import pytest

from duolog_protocol.types import make_zxid
from zkserver.wire.txns import TxnKind, encode_txn
from zkserver.zab.epoch_ends import EpochEnds
from zkserver.zab.ledger import Ledger
from zkserver.zab.members import Member, config_data
from zkserver.zab.membership import Membership, Memberships
from zkserver.zab.peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    AppendRecords,
    ApplyUpTo,
    TruncateLog,
)


def z(counter: int, epoch: int = 1) -> int:
    return make_zxid(epoch, counter)


def ledger(accepted: int = 1, current: int = 1, last: int = -1) -> Ledger:
    """Return a ledger whose log has epoch 1 up to the counter `last`."""
    log = EpochEnds(0)
    if last >= 0:
        log.append(z(0), z(last))
    return Ledger(accepted, current, log, Memberships(Membership(frozenset({1}))))


def append(found: Ledger, first: int, last: int) -> None:
    found.append([b""] * (last - first + 1), z(first), z(last))


def applied(found: Ledger) -> list[int]:
    return [each.zxid for each in found.effects if isinstance(each, ApplyUpTo)]


def test_disk_writes_are_issued_in_the_order_in_which_they_were_requested() -> None:
    """ZOOKEEPER-4643: the history must be written before the epoch."""
    found = ledger(last=3)
    found.truncate_to(z(1))
    append(found, 2, 2)
    found.accept_epoch(4)
    found.on_truncated(z(1))
    found.on_logged(z(2))
    found.on_epoch_accepted(4)
    found.adopt_epoch(4)
    kinds = [TruncateLog, AppendRecords, AcceptEpoch, AdoptEpoch]
    assert [type(each) for each in found.effects] == kinds


def test_epochs_change_only_when_they_are_durable() -> None:
    found = ledger()
    found.accept_epoch(2)
    assert found.accepted_epoch == 1 and not found.is_idle
    found.on_epoch_accepted(2)
    assert found.accepted_epoch == 2 and found.is_idle
    found.adopt_epoch(2)
    assert found.current_epoch == 1 and not found.is_idle
    found.on_epoch_adopted(2)
    assert found.current_epoch == 2 and found.is_idle


@pytest.mark.parametrize("epoch", [0, 1, 2])
def test_accepted_epoch_must_increase(epoch: int) -> None:
    """This also applies while an earlier request is not durable yet."""
    found = ledger(accepted=2)
    with pytest.raises(AssertionError):
        found.accept_epoch(epoch)
    found.accept_epoch(3)
    with pytest.raises(AssertionError):
        found.accept_epoch(3)


@pytest.mark.parametrize("epoch", [1, 3, 5])
def test_only_the_accepted_epoch_can_become_the_current_epoch(epoch: int) -> None:
    with pytest.raises(AssertionError):
        ledger(accepted=4, current=2).adopt_epoch(epoch)


def test_current_epoch_above_accepted_epoch_is_an_error() -> None:
    with pytest.raises(AssertionError):
        ledger(accepted=1, current=2)


def test_records_are_applied_when_committed_and_durable() -> None:
    found = ledger()
    append(found, 0, 1)
    append(found, 2, 3)
    found.commit(z(2))
    assert applied(found) == []
    found.on_logged(z(1))
    assert applied(found) == [z(1)]
    found.on_logged(z(3))
    assert applied(found) == [z(1), z(2)]
    found.commit(z(3))
    assert applied(found) == [z(1), z(2), z(3)]
    found.commit(z(3))
    assert applied(found) == [z(1), z(2), z(3)], "applied only once"


def test_apply_durable_applies_uncommitted_records() -> None:
    found = ledger()
    append(found, 0, 3)
    append(found, 4, 4)
    found.apply_durable()
    assert applied(found) == []
    found.on_logged(z(3))
    found.apply_durable()
    assert applied(found) == [z(3)] and not found.may_serve
    found.commit(z(2))
    assert applied(found) == [z(3)] and not found.may_serve, "no record may be applied twice"
    found.commit(z(4))
    assert applied(found) == [z(3)] and found.may_serve
    found.on_logged(z(4))
    assert applied(found) == [z(3), z(4)]


def test_queued_bytes_counts_appended_records_until_they_are_written_or_fail() -> None:
    found = ledger()
    found.append([b"x" * 5, b"y"], z(0), z(1))
    found.append([b"z" * 7], z(2), z(2))
    found.append([b"z"], z(3), z(3))
    assert found.queued_bytes == 14
    found.on_logged(z(2))
    assert found.queued_bytes == 1
    found.on_refused(z(3))
    assert found.queued_bytes == 0


def test_commit_below_the_committed_zxid_is_ignored() -> None:
    """UPTODATE may contain a lower zxid than this server has already committed."""
    found = ledger(last=5)
    found.commit(z(4))
    found.commit(z(2))
    assert found.committed_zxid == z(4) and applied(found) == [z(4)]


def test_commit_of_an_unlogged_record_is_an_error() -> None:
    with pytest.raises(AssertionError):
        ledger(last=2).commit(z(3))


def test_one_sync_can_complete_several_appends() -> None:
    found = ledger()
    for counter in range(4):
        append(found, counter, counter)
    found.on_logged(z(2))
    assert found.durable_zxid == z(2) and not found.is_idle
    found.on_logged(z(3))
    assert found.is_idle


@pytest.mark.parametrize("counter", [0, 2, 4])
def test_zxid_reported_as_durable_must_be_the_last_zxid_of_an_append(counter: int) -> None:
    """Any other zxid is a bug of the caller."""
    found = ledger()
    append(found, 0, 1)
    append(found, 2, 3)
    with pytest.raises((AssertionError, IndexError)):
        found.on_logged(z(counter))


def test_append_with_a_gap_is_an_error() -> None:
    """ZOOKEEPER-4925."""
    found = ledger(last=2)
    for first in (z(4), z(2), z(1, epoch=2)):
        with pytest.raises(AssertionError):
            found.append([b""], first, first)
    assert found.effects == [] and found.log.last_zxid == z(2)


def test_truncation_of_committed_records_is_an_error() -> None:
    found = ledger(last=5)
    found.commit(z(3))
    with pytest.raises(AssertionError):
        found.truncate_to(z(2))
    found.truncate_to(z(3))
    assert found.log.last_zxid == found.durable_zxid == z(3)


def test_truncation_during_an_append_is_an_error() -> None:
    """ZOOKEEPER-4785, -4712, -4541."""
    found = ledger(last=5)
    append(found, 6, 6)
    with pytest.raises(AssertionError):
        found.truncate_to(z(3))


def test_append_that_fails_on_a_full_disk_cancels_all_later_disk_writes() -> None:
    """ZOOKEEPER-4882: later appends, the adoption of an epoch, and commits of lost records."""
    found = ledger(accepted=2, last=1)
    append(found, 2, 2)
    append(found, 3, 4)
    found.adopt_epoch(2)
    append(found, 5, 5)
    found.commit(z(4))
    found.on_logged(z(2))
    found.on_refused(z(3))
    assert found.is_idle
    assert found.log.last_zxid == found.durable_zxid == found.committed_zxid == z(2)
    assert found.current_epoch == 1
    assert applied(found) == [z(1), z(2)]
    append(found, 3, 3)
    found.adopt_epoch(2)
    found.on_logged(z(3))
    found.on_epoch_adopted(2)
    assert found.is_idle and found.current_epoch == 2


def test_reporting_a_full_disk_for_an_already_durable_record_is_an_error() -> None:
    found = ledger(last=2)
    append(found, 3, 3)
    with pytest.raises(AssertionError):
        found.on_refused(z(2))


def test_completion_of_a_disk_write_that_was_never_requested_is_an_error() -> None:
    found = ledger(accepted=2, last=2)
    with pytest.raises(AssertionError):
        found.on_epoch_accepted(3)
    with pytest.raises(AssertionError):
        found.on_epoch_adopted(2)
    with pytest.raises(AssertionError):
        found.on_truncated(z(2))


# --- Records applied at the start -----------------------------------------------------------------


def rebuilt(last: int, applied_to: int) -> Ledger:
    """Return a ledger whose log has epoch 1 up to `last`, applied up to `applied_to`."""
    log = EpochEnds(0)
    log.append(z(0), z(last))
    return Ledger(1, 1, log, Memberships(Membership(frozenset({1}))), z(applied_to))


def test_records_applied_at_the_start_are_not_applied_again() -> None:
    found = rebuilt(last=5, applied_to=5)
    assert not found.may_serve
    found.commit(z(3))
    assert applied(found) == [] and not found.may_serve, "records 4 and 5 are not committed"
    found.commit(z(5))
    assert applied(found) == [] and found.may_serve
    append(found, 6, 6)
    found.commit(z(6))
    assert found.may_serve
    found.on_logged(z(6))
    assert applied(found) == [z(6)]


def test_new_records_after_a_truncation_are_applied() -> None:
    found = rebuilt(last=5, applied_to=5)
    found.truncate_to(z(2))
    assert found.applied_zxid == z(2)
    found.on_truncated(z(2))
    append(found, 3, 3)
    found.on_logged(z(3))
    found.commit(z(3))
    assert applied(found) == [z(3)] and found.may_serve


def test_applied_zxid_beyond_the_end_of_the_log_is_an_error() -> None:
    with pytest.raises(AssertionError):
        rebuilt(last=2, applied_to=3)


def test_log_purged_during_a_snapshot_install_stays_purged_if_the_install_fails() -> None:
    """Otherwise the leader would offer records to learners that it has deleted."""
    found = rebuilt(last=5, applied_to=5)
    found.receive_snapshot(z(9))
    found.install_snapshot(z(9), 1, 0)
    found.on_purged(z(3))
    found.on_snapshot_refused()
    assert (found.log.first_zxid_before, found.log.last_zxid) == (z(3), z(5))


def test_failed_snapshot_install_undoes_a_reconfig_logged_after_the_snapshot() -> None:
    found = rebuilt(last=5, applied_to=5)
    found.receive_snapshot(z(9))
    found.on_snapshot_begun()
    found.install_snapshot(z(9), 1, 0)
    others = tuple(Member(n, f"10.0.0.{n}", 2888) for n in (4, 5, 6))
    body = (TxnKind.MEMBERS, 0, config_data(others, 1))
    found.append([encode_txn(z(10), 0, 0, 0, body)], z(10), z(10))
    assert found.memberships.current.voters == {4, 5, 6}
    found.on_snapshot_refused()
    assert found.memberships.current.voters == {1} and found.is_idle


def test_preparing_to_receive_a_snapshot_counts_as_outstanding_disk_work() -> None:
    """The request may fail and then cancel all later ones."""
    found = rebuilt(last=5, applied_to=5)
    found.receive_snapshot(z(9))
    assert not found.is_idle
    found.on_snapshot_begun()
    assert found.is_idle
