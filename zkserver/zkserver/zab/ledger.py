"""Tracks how far a server's log is durable, committed and applied, and the server's epochs.

The code for the roles of leader and follower requests its disk writes through this module. The
module keeps the writes in order and checks these invariants:

- `accepted_epoch` >= `current_epoch`, and neither decreases.
- `current_epoch` >= the epoch of every record in the log. The only exception is a learner that was
  interrupted before it could adopt its leader's epoch. It votes with the lower epoch, so it cannot
  win an election because of these records.
- For the last zxid that has reached each stage: applied <= durable <= logged, and committed <=
  logged. While clients are served, applied <= committed.
- Committed records are never truncated.

A server that sets aside a foreign history starts over, as if it had a new directory.

Disk work may outlast the role that requested it. A server must not vote before all of it is done
(`is_idle` reports this), because a vote describes what is on disk (ZOOKEEPER-4712, ZOOKEEPER-4541).
"""

from collections import deque
from collections.abc import Sequence

from duolog_protocol.types import ZXID_COUNTER_LAST

from ..wire.quorum_messages import EpochStart, HistoryProof
from .epoch_ends import EpochEnds
from .lineage import Lineage
from .membership import Membership, Memberships
from .peer_config import PeerConfig
from .peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    AppendRecords,
    ApplyUpTo,
    InstallSnapshot,
    MembersChanged,
    PeerEffect,
    ReceiveSnapshot,
    SetHistoryAside,
    StoreChunk,
    TruncateLog,
)


class Ledger:
    """One server's accepted and current epoch, and its last durable, committed and applied zxid."""

    def __init__(
        self,
        accepted_epoch: int,
        current_epoch: int,
        log: EpochEnds,
        memberships: Memberships,
        applied_zxid: int = 0,
        once_committed_zxid: int = 0,
    ) -> None:
        """Start from the state on disk. Recovery may have applied records that aren't committed."""
        assert applied_zxid <= log.last_zxid, (applied_zxid, log.last_zxid)
        assert accepted_epoch >= current_epoch, (accepted_epoch, current_epoch)

        self.accepted_epoch = accepted_epoch
        """The highest epoch that this server has promised; durable."""
        self.epoch_floor = 0
        """An epoch that another server has promised, and that this server must exceed when it next
        leads. It is not stored."""
        self.current_epoch = current_epoch
        """ZAB's currentEpoch: the epoch of the last leader this server synced with; durable."""

        self.log = log
        """The zxids in the log, including records that are not on disk yet."""
        self.memberships = memberships
        """The members of the ensemble according to the log."""
        self.durable_zxid = log.last_zxid
        """Last zxid on disk."""
        self.committed_zxid = 0
        """Last zxid known to be committed; 0 after a restart."""
        self._once_committed_zxid = once_committed_zxid
        """Last zxid that was known to be committed before the restart."""
        self.applied_zxid = applied_zxid
        """Last zxid that is applied to the tree, or that an `ApplyUpTo` effect has requested."""

        self.effects: list[PeerEffect] = []
        """I/O requests that the caller must perform in order. `Peer` collects them after each
        step."""
        self._requested_epoch = accepted_epoch
        """The highest epoch passed to `accept_epoch`, which may not be durable yet."""
        self._replaced_log: EpochEnds | None = None
        """The previous log, which is restored if the installation of a leader's snapshot fails."""
        self._jobs = 0
        """Number of outstanding disk jobs other than appends."""
        self.queued_bytes = 0
        """Size of the records that are not on disk yet."""
        self._appends: deque[tuple[int, int]] = deque()
        """Last zxid and size of each outstanding append, in order."""
        self._oldest_append = (0, 0)
        """Last zxid of the oldest outstanding append, and the time when it was first seen (ms)."""

    @property
    def is_idle(self) -> bool:
        """Whether no disk work is outstanding."""
        return self._jobs == 0 and not self._appends

    def disk_problem(self, now_ms: int, config: PeerConfig) -> str | None:
        """Return an error message if an append has been pending for `disk_limit_ms`, else None.

        Call this regularly, because the time counts from the first call that sees the append.
        """
        # The clock restarts whenever the disk is idle or has moved on to another append.
        oldest_zxid = self._appends[0][0] if self._appends else 0
        if oldest_zxid == 0 or oldest_zxid != self._oldest_append[0]:
            self._oldest_append = (oldest_zxid, now_ms)

        stalled_ms = now_ms - self._oldest_append[1]
        if stalled_ms < config.disk_limit_ms:
            return None
        return f"the disk of this server has written nothing for {stalled_ms} ms"

    @property
    def may_serve(self) -> bool:
        """Whether every applied record is committed, so that clients may read the tree."""
        return self.applied_zxid <= self.committed_zxid

    def history_proof(self) -> HistoryProof | None:
        """Return the epochs and zxids with which a leader checks that our log matches its own.

        Returns None if this server has no records and no current epoch.
        """
        log = self.log
        if not log.last_zxid and not self.current_epoch:
            return None
        committed_zxid = max(self.committed_zxid, self._once_committed_zxid, log.first_zxid_before)
        epochs = log.lineage.starts[-2:]
        return HistoryProof(self.current_epoch, log.last_zxid, committed_zxid, epochs)

    # ---- asked for by roles ---------------------------------------------------------------------

    def accept_epoch(self, epoch: int) -> None:
        """Store `epoch` durably as `accepted_epoch`. `on_epoch_accepted` is called when done."""
        assert epoch > self._requested_epoch, (epoch, self._requested_epoch)
        self._requested_epoch = epoch
        self._request_work(AcceptEpoch(epoch))

    def adopt_epoch(self, epoch: int) -> None:
        """Store `epoch` as `current_epoch`, after all the records that were appended so far."""
        assert epoch == self.accepted_epoch, (epoch, self.accepted_epoch)
        assert epoch >= self.current_epoch, (epoch, self.current_epoch)
        self._request_work(AdoptEpoch(epoch))

    def append(self, records: Sequence[bytes], first_zxid: int, last_zxid: int) -> None:
        """Append records to the log. `on_logged` or `on_refused` follows."""
        assert self.log.follows(first_zxid), (f"{first_zxid:#x}", f"{self.log.last_zxid:#x}")
        assert len(records) == last_zxid - first_zxid + 1, (len(records), first_zxid, last_zxid)

        if not first_zxid & ZXID_COUNTER_LAST:
            self.log.lineage.begin_epoch(self.log.last_zxid, first_zxid, records[0])
        self.log.append(first_zxid, last_zxid)
        size_bytes = sum(map(len, records))
        self._appends.append((last_zxid, size_bytes))
        self.queued_bytes += size_bytes
        self.effects.append(AppendRecords(list(records), first_zxid, last_zxid))

        # A membership takes effect as soon as it is appended, even before it is committed.
        if self.memberships.on_appended(first_zxid, records):
            self._members_changed()

    def truncate_to(self, zxid: int) -> None:
        """Remove everything after `zxid`. `on_truncated` follows."""
        assert self.is_idle, "truncate_to while an append is outstanding"
        assert zxid >= self.committed_zxid, (f"{zxid:#x}", f"{self.committed_zxid:#x}")

        self.log.truncate_to(zxid)
        self.durable_zxid = min(self.durable_zxid, zxid)
        self.applied_zxid = min(self.applied_zxid, zxid)
        self._once_committed_zxid = min(self._once_committed_zxid, zxid)
        self._truncate_members()
        self._request_work(TruncateLog(zxid))

    def set_history_aside(self, epoch: int) -> None:
        """Move a log that conflicts with the leader's out of the way, and accept `epoch`.

        `on_history_set_aside` is called when that is done.
        """
        assert self.is_idle, "set_history_aside while the log is being written"
        self._request_work(SetHistoryAside(epoch))

    def receive_snapshot(self, zxid: int) -> None:
        """Prepare to store a leader's snapshot. `store_chunk` and `install_snapshot` follow."""
        assert self.is_idle, "receive_snapshot while the log is being written"
        assert zxid > self.log.last_zxid, (f"{zxid:#x}", f"{self.log.last_zxid:#x}")
        self._request_work(ReceiveSnapshot(zxid))

    def store_chunk(self, data: bytes) -> None:
        """Store a chunk of the leader's snapshot.

        `on_chunk_written` or `on_snapshot_refused` is called with the result.
        """
        self._request_work(StoreChunk(data))

    def install_snapshot(
        self, zxid: int, chunk_count: int, crc: int, epochs: Sequence[EpochStart] = ()
    ) -> None:
        """Replace the state and the log with the fully received snapshot.

        `on_snapshot_installed` or `on_snapshot_refused` follows.
        """
        assert zxid > self.log.last_zxid, (f"{zxid:#x}", f"{self.log.last_zxid:#x}")

        # Records that follow the snapshot can arrive before it is installed, so switch logs now.
        # The old log is kept in case the installation fails.
        self._replaced_log = self.log
        self.log = EpochEnds(zxid, Lineage(epochs).up_to(zxid))
        self._request_work(InstallSnapshot(zxid, chunk_count, crc))

    def commit(self, zxid: int) -> None:
        """Mark everything up to `zxid` as committed, and apply the part that is durable."""
        assert zxid <= self.log.last_zxid, (f"{zxid:#x}", f"{self.log.last_zxid:#x}")
        self.committed_zxid = max(self.committed_zxid, zxid)
        self._apply()

    def apply_durable(self) -> None:
        """Apply all durable records to the tree, even uncommitted ones, to free their memory.

        Clients are served only once all applied records are committed (see `may_serve`).
        """
        self._apply_up_to(self.durable_zxid)

    # ---- what the disk has done -----------------------------------------------------------------

    def on_epoch_accepted(self, epoch: int) -> None:
        """`accepted_epoch` is durable."""
        self._finish_job()
        assert epoch > self.accepted_epoch, (epoch, self.accepted_epoch)
        self.accepted_epoch = epoch

    def on_epoch_adopted(self, epoch: int) -> None:
        """`current_epoch` is durable, and so is everything that was logged before it."""
        self._finish_job()
        assert self.current_epoch <= epoch <= self.accepted_epoch, (self.current_epoch, epoch)
        self.current_epoch = epoch

    def on_logged(self, zxid: int) -> None:
        """Record that the log is durable up to `zxid`, and apply the committed part."""
        append_zxid = 0
        while append_zxid != zxid:
            append_zxid, size_bytes = self._appends.popleft()
            assert append_zxid <= zxid, (append_zxid, zxid)
            self.queued_bytes -= size_bytes

        self.durable_zxid = zxid
        self._apply()

    def on_refused(self, first_zxid: int) -> None:
        """Roll back the appends from `first_zxid` on, which failed because the disk is full."""
        assert first_zxid > self.durable_zxid, (first_zxid, self.durable_zxid)
        self._drop_jobs()
        self.log.truncate_to(self.durable_zxid)
        self._truncate_members()
        self.committed_zxid = min(self.committed_zxid, self.durable_zxid)

    def on_snapshot_begun(self) -> None:
        """Record that the file for the leader's snapshot is ready for its chunks."""
        self._finish_job()

    def on_chunk_written(self) -> None:
        """A chunk of the snapshot is on disk."""
        self._finish_job()

    def on_snapshot_installed(self, zxid: int, members: Membership | None, level: int) -> None:
        """Record that the leader's snapshot has replaced our tree and log.

        Everything up to `zxid` now counts as durable, committed and applied.
        """
        self._finish_job()
        self.memberships = self.memberships.rebased(zxid, members, level)
        self._members_changed()

        assert zxid == self.log.first_zxid_before, (zxid, self.log.first_zxid_before)
        assert zxid > max(self.durable_zxid, self.committed_zxid), (zxid, self.durable_zxid)
        self._replaced_log = None
        self.durable_zxid = zxid
        self.applied_zxid = zxid
        self.committed_zxid = zxid

    def on_snapshot_refused(self) -> None:
        """Go back to the old log, because the leader's snapshot could not be stored.

        All disk writes that were requested after the snapshot have been dropped as well.
        """
        self._drop_jobs()
        if self._replaced_log is not None:
            self.log = self._replaced_log
            self._replaced_log = None
        self._truncate_members()  # records after the snapshot may have changed the members
        assert self.log.last_zxid == self.durable_zxid, (self.log.last_zxid, self.durable_zxid)

    def on_purged(self, first_zxid_before: int) -> None:
        """Old log files were deleted. The log now begins after `first_zxid_before`."""
        for log in (self.log, self._replaced_log):
            if log is not None:
                log.forget_before(first_zxid_before)

    def on_truncated(self, zxid: int) -> None:
        """Record that the truncation of the log to `zxid` is durable."""
        self._finish_job()
        assert zxid == self.durable_zxid, (zxid, self.durable_zxid)

    def on_history_set_aside(self, epoch: int, settings: Membership) -> None:
        """Start over with an empty log and the configured members, as the old log was set aside."""
        self._finish_job()
        self.accepted_epoch = epoch
        self._requested_epoch = epoch
        self.epoch_floor = 0
        self.current_epoch = 0

        self.log = EpochEnds(0)
        self.durable_zxid = 0
        self.committed_zxid = 0
        self._once_committed_zxid = 0
        self.applied_zxid = 0

        self.memberships.clear(settings)
        self._members_changed()

    def _drop_jobs(self) -> None:
        self._appends.clear()
        self.queued_bytes = 0
        self._jobs = 0
        self._requested_epoch = self.accepted_epoch

    def _truncate_members(self) -> None:
        if self.memberships.truncate_to(self.log.last_zxid):
            self._members_changed()

    def _members_changed(self) -> None:
        self.effects.append(MembersChanged(self.memberships.current))

    def _request_work(
        self,
        work: AcceptEpoch
        | AdoptEpoch
        | TruncateLog
        | SetHistoryAside
        | ReceiveSnapshot
        | StoreChunk
        | InstallSnapshot,
    ) -> None:
        self._jobs += 1
        self.effects.append(work)

    def _finish_job(self) -> None:
        assert self._jobs > 0, "disk work has ended that was not requested"
        self._jobs -= 1

    def _apply(self) -> None:
        self._apply_up_to(min(self.committed_zxid, self.durable_zxid))

    def _apply_up_to(self, zxid: int) -> None:
        if zxid > self.applied_zxid:
            self.applied_zxid = zxid
            self.effects.append(ApplyUpTo(zxid))
