"""Opens a data directory and recovers the state that it contains.

This module owns the order of the steps that create a data directory, and of those that open one.
Opening takes the directory's lock, and then reads the file with the ids of the ensemble and the
server (`identity`), the epoch files, the newest valid snapshot, and the log. The module repairs
only an interrupted last write of the log (a torn tail) and files that a crash left incomplete; all
other damage is an error. Source: ZOOKEEPER-2325 (logs without a snapshot), ZOOKEEPER-2354.
"""

import contextlib
import errno
import re
from collections.abc import Iterator
from random import Random
from typing import Final

from duolog_protocol.errors import (
    CorruptRecordError,
    DataDirectoryError,
    DiskFullError,
    LogOfflineError,
    StorageError,
)
from duolog_protocol.remedies import ManualPage
from duolog_protocol.types import epoch_of
from duolog_runtime.disk.files import File, Files, make_directory

from .epoch_files import IDENTITY, NO_SPACE, EpochFiles, read_identity, was_member, write_identity
from .file_header import GROWTH_GUIDE, MEMBERS_GUIDE, REMEDY, RESTORE_MEMBERS, Identity
from .foreign_history import begin_setting_aside, finish_setting_aside
from .proof_files import ProofFiles
from .removal import (
    TEMPORARY,
    Reason,
    delete,
    foreign_folders,
    publish,
    set_aside,
    set_aside_folders,
)
from .snapshot import (
    SnapshotWriter,
    newest_valid,
    read_snapshot,
    received_files,
    received_name,
    snapshot_files,
    snapshot_name,
)
from .txnlog import LogOptions, TxnLog, has_records, log_files, log_name, replace_logs
from .unfinished_import import is_marked, settle_import, unfinished_import_error
from .verified_snapshots import VerifiedSnapshots

LOCK: Final = "lock"
INITIALIZE: Final = "initialize"
FAILED_SYNC_FILE: Final = "sync-failed"
_UNFINISHED: Final = re.compile(r"snapshot\.[0-9a-f]{16}\.tmp")
"""Name of an incomplete snapshot. In a directory without `identity`, only an import writes one."""


class ImportNeededError(DataDirectoryError):
    """The server id or ensemble id in the settings differs from that of the data directory.

    Raised only for a directory that was never part of an ensemble: a standalone or imported one.
    """

    def __init__(self, problem: str) -> None:
        super().__init__(
            f"{problem}: correct server_id (myid) or ensemble_id. To turn a standalone server into "
            f"an ensemble, see {GROWTH_GUIDE}"
        )
        self.problem = problem
        """The message without its remedy, for a caller that knows the settings file."""


class DataDirectory:
    """An open data directory. It holds the lock until `close`.

    To recover the state, iterate over `snapshot_chunks` and then over `records`, once each. The
    log accepts appends after that.
    """

    def __init__(
        self,
        files: Files,
        directory: str,
        server_id: int,
        rng: Random,
        *,
        ensemble_id: int = 0,
        log_options: LogOptions | None = None,
        is_standalone: bool = False,
    ) -> None:
        """Open the directory; create it if it is missing.

        `ensemble_id` 0 accepts the id in the directory, and chooses a random one for a new
        directory.

        Raises DirectoryLockedError, DataDirectoryError, CorruptRecordError, OSError.
        """
        self.files = files
        self._rng = rng
        self._is_new = False
        self._is_publication_due = False
        self.path = directory.rstrip("/") or "/"
        make_directory(files, self.path)
        self._lock: File | None = files.lock(f"{self.path}/{LOCK}")
        try:
            self._refuse_after_failed_sync()
            settle_import(files, self.path)
            self.identity = self._own(server_id, ensemble_id, rng, is_standalone)
            self._remove_temporary()
            # A killed process may have renamed files without a sync of the directory. Make their
            # names durable before the state depends on them.
            files.sync_dir(self.path)
            finish_setting_aside(files, self.path, self.identity, rng)
            for zxid in received_files(files, self.path):
                for _ in self.received_chunks(zxid):
                    pass  # verify the whole snapshot before the log that it replaces is set aside
                replace_logs(files, self.path, self.identity, rng, zxid)
                self._adopt_received(zxid)
            self.set_aside = set_aside_folders(files, self.path)
            """Names of the folders that keep the records which a leader made this server remove."""
            self.foreign_histories = foreign_folders(files, self.path)
            """The set-aside folders that hold a whole log, because it conflicted with the
            leader's."""
            self.proof_files: Final = ProofFiles(files, self.path, self.identity)
            self.epochs = EpochFiles(files, self.path, self.identity)
            found = newest_valid(files, self.path, self.identity)
            self.snapshot_zxid = found.zxid
            """Zxid of the snapshot to recover from; 0 if there is none."""
            self.damaged_snapshots: tuple[StorageError, ...] = found.damaged
            """Errors of the damaged snapshots that recovery has skipped in favor of an older one.

            The log must then contain all records since `snapshot_zxid`; otherwise opening fails.
            """
            self.verified: Final = VerifiedSnapshots(found.zxid)
            self.log = TxnLog(files, self.path, self.identity, rng, log_options)
            self._check_reach()
        except OSError as error:
            self._record_if_sync_failed(error)
            self.close()
            raise
        except BaseException:
            self.close()
            raise

    def snapshot_chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the snapshot at `snapshot_zxid`; none if that is 0."""
        if self.snapshot_zxid == 0:
            return iter(())
        return read_snapshot(self.files, self.path, self.identity, self.snapshot_zxid)

    def records(self, *, may_be_half: bool = False) -> Iterator[bytes]:
        """Yield the log's records after the snapshot. They are durable when the iteration ends.

        Set `may_be_half` for a follower or observer, whose synchronization with a leader may have
        been interrupted. Its log may then have records beyond the current epoch, up to the accepted
        epoch. Raises CorruptRecordError, DataDirectoryError.
        """
        try:
            yield from self.log.recover(self.snapshot_zxid)
        except OSError as error:
            self._record_if_sync_failed(error)
            raise
        last = self.log.last_zxid
        epochs = self.epochs
        name, bound = "current_epoch", epochs.current_epoch
        if may_be_half:
            name, bound = "accepted_epoch", epochs.accepted_epoch
        if epoch_of(last) > bound:
            raise DataDirectoryError(
                f"{self.path}: the log holds zxid {last:#x} of epoch {epoch_of(last)}, but "
                f"{name} is {bound}: the files are from different points in time; {REMEDY}"
            )

    def records_before_snapshot(self) -> Iterator[bytes]:
        """Yield the records up to the snapshot, starting with the oldest one in the log.

        Call it after the iteration over `records` has ended. The recovered state does not depend
        on these records. Raises CorruptRecordError, DataDirectoryError, OSError.
        """
        for record in self.log.read_from(self.log.first_zxid_before):
            if int.from_bytes(record[:8], "big") > self.snapshot_zxid:
                return
            yield record

    def purge(self, retain_count: int) -> list[str]:
        """Delete old snapshots and the log files that only they need; return the deleted names.

        The newest `retain_count` snapshots stay; verify them before the call (ZOOKEEPER-3231). An
        OSError is harmless: the next call deletes the remaining files.
        """
        assert retain_count >= 1, retain_count
        kept = snapshot_files(self.files, self.path)
        removed = []
        # Delete snapshots before logs: a snapshot without its log would count as damage.
        while len(kept) > retain_count:
            name = snapshot_name(kept.pop(0))
            delete(self.files, f"{self.path}/{name}", Reason.RETENTION)
            removed.append(name)
        if removed:
            self.files.sync_dir(self.path)
        if len(kept) == retain_count:
            removed += self.log.purge(kept[0])
        return removed

    def newest_snapshot(self) -> tuple[int, Iterator[bytes]]:
        """Return the zxid and the chunks of the newest valid snapshot; 0 and none if there is none.

        The call reads whole snapshots to verify them. Raises DataDirectoryError, OSError; the
        iteration over the chunks raises the errors of `read_snapshot`.
        """
        found = newest_valid(self.files, self.path, self.identity)
        if found.zxid == 0:
            return 0, iter(())
        return found.zxid, read_snapshot(self.files, self.path, self.identity, found.zxid)

    def snapshot_to_send(self) -> tuple[int, Iterator[bytes]]:
        """Return the zxid and the chunks of the newest snapshot that has already been verified.

        The log contains all records after it. Returns 0 and no chunks if there is none. Raises
        OSError; the iteration over the chunks raises the errors of `read_snapshot`.
        """
        zxid = self.verified.newest_of(snapshot_files(self.files, self.path))
        if zxid == 0 or zxid < self.log.first_zxid_before:
            return 0, iter(())
        return zxid, read_snapshot(self.files, self.path, self.identity, zxid)

    def receive_snapshot(self, zxid: int) -> SnapshotWriter:
        """Create a file for the snapshot that a leader sends. Raises OSError.

        The snapshot takes effect with `begin_install` and `finish_install`.
        """
        return SnapshotWriter(self.files, self.path, self.identity, zxid, received_name(zxid))

    def received_chunks(self, zxid: int, *, is_sealed_only: bool = False) -> Iterator[bytes]:
        """Yield the chunks of a received snapshot that is not installed yet.

        `is_sealed_only`: the file is complete, but still has its temporary name. Raises the errors
        of `read_snapshot`.
        """
        name = received_name(zxid) + (TEMPORARY if is_sealed_only else "")
        return read_snapshot(self.files, self.path, self.identity, zxid, name)

    def begin_install(self, writer: SnapshotWriter, zxid: int) -> None:
        """Commit to installing the leader's complete snapshot, by renaming its temporary file.

        `zxid` must be later than the end of the log. From now on every start of the server installs
        the snapshot, so a crash before `finish_install` is harmless. Raises LogOfflineError: only
        the next start can determine whether the rename happened. On a full disk, the rename is left
        to `finish_install`.
        """
        assert zxid > self.log.last_zxid, (f"{zxid:#x}", f"{self.log.last_zxid:#x}")
        try:
            writer.publish()
        except OSError as error:
            if error.errno in NO_SPACE:
                self._is_publication_due = True
                return
            raise LogOfflineError(
                f"cannot install snapshot {received_name(zxid)}: {error}"
            ) from error

    def finish_install(self, zxid: int) -> None:
        """Replace the log and the older snapshots by the leader's snapshot; durable on return.

        Raises LogOfflineError, and DiskFullError: call it again until there is enough space.
        """
        try:
            if self._is_publication_due:
                self._publish_received(zxid)
            if self.files.exists(f"{self.path}/{received_name(zxid)}"):
                self.log.restart_at(zxid)
                self._adopt_received(zxid)
            else:  # an earlier call has failed after its last rename
                self.files.sync_dir(self.path)
            self.set_aside = set_aside_folders(self.files, self.path)
        except OSError as error:
            if error.errno in NO_SPACE:
                raise DiskFullError(
                    f"not enough disk space for a new directory in {self.path}"
                ) from error
            raise LogOfflineError(
                f"cannot install snapshot {received_name(zxid)}: {error}"
            ) from error
        self.snapshot_zxid = zxid
        self.verified.add(zxid)

    def _publish_received(self, zxid: int) -> None:
        path = f"{self.path}/{received_name(zxid)}"
        if self.files.exists(path + TEMPORARY):
            publish(self.files, path)
        self.files.sync_dir(self.path)
        self._is_publication_due = False

    def _adopt_received(self, zxid: int) -> None:
        for each in snapshot_files(self.files, self.path):
            set_aside(self.files, self.path, snapshot_name(each), zxid)
        received = f"{self.path}/{received_name(zxid)}"
        publish(self.files, f"{self.path}/{snapshot_name(zxid)}", source=received)
        self.files.sync_dir(self.path)

    def truncate_to(self, zxid: int) -> None:
        """Durably move the records and snapshots after `zxid` to a set-aside folder.

        Snapshots are moved first, so after a crash in between the log is still complete. Raises
        OSError and the errors of `TxnLog.truncate_to`. Raises DataDirectoryError and changes
        nothing if the remaining files could not reproduce the state at `zxid`.
        """
        snapshots = snapshot_files(self.files, self.path)
        newer = [each for each in snapshots if each > zxid]
        older = snapshots[: len(snapshots) - len(newer)]
        if max(older, default=0) < self.log.first_zxid_before:
            raise DataDirectoryError(
                f"{self.path} cannot be truncated to zxid {zxid:#x}: the log begins after "
                f"{self.log.first_zxid_before:#x} and there is no snapshot to start from"
            )
        try:
            for each in newer:
                set_aside(self.files, self.path, snapshot_name(each), zxid)
        except OSError as error:
            if error.errno in NO_SPACE:
                raise DiskFullError(
                    f"not enough disk space for a new directory in {self.path}"
                ) from error
            raise
        if newer:
            self.files.sync_dir(self.path)
        self.verified.truncate_to(zxid)
        self.log.truncate_to(zxid)
        self.set_aside = set_aside_folders(self.files, self.path)

    def set_history_aside(self, epoch: int) -> None:
        """Move all logs and snapshots to a `set-aside.*` folder, and start over with an empty log.

        `epoch` becomes the accepted epoch. Durable on return. Raises OSError, LogOfflineError, and
        DiskFullError: call it again until there is enough space.
        """
        try:
            begin_setting_aside(self.files, self.path, self.identity, epoch)
            self.log.release_file()
            finish_setting_aside(self.files, self.path, self.identity, self._rng)
        except OSError as error:
            if error.errno in NO_SPACE:
                text = f"not enough disk space to set aside the history in {self.path}"
                raise DiskFullError(text) from error
            raise

        self.log.reopen_at(0)
        self.epochs = EpochFiles(self.files, self.path, self.identity)
        self.snapshot_zxid = 0
        self.verified.truncate_to(0)
        self.set_aside = set_aside_folders(self.files, self.path)
        self.foreign_histories = foreign_folders(self.files, self.path)

    def earliest_state_zxid(self) -> int:
        """Return the lowest zxid that `truncate_to` accepts. Raises OSError."""
        starts = [0, *snapshot_files(self.files, self.path)]
        return min(zxid for zxid in starts if zxid >= self.log.first_zxid_before)

    def sizes(self) -> tuple[int, int]:
        """Return the total size of all snapshots and of all log files, in bytes. Blocks."""
        snapshots = [snapshot_name(zxid) for zxid in snapshot_files(self.files, self.path)]
        logs = [log_name(base) for base in log_files(self.files, self.path)]
        return self._size_of(snapshots), self._size_of(logs)

    def _size_of(self, names: list[str]) -> int:
        size = 0
        for name in names:
            with contextlib.suppress(
                OSError
            ):  # a file that was purged or is unreadable counts as 0
                file = self.files.open(f"{self.path}/{name}")
                try:
                    size += file.size()
                finally:
                    file.close()
        return size

    def record_failed_sync(self) -> None:
        """Create the file `sync-failed`, which prevents a restart. Raises OSError.

        After a failed sync the page cache can contain data that is not on the disk, and another
        sync reports success without writing it (fsyncgate). The file itself need not be durable:
        a reboot clears the page cache.
        """
        self.files.open(f"{self.path}/{FAILED_SYNC_FILE}", create=True).close()

    def _record_if_sync_failed(self, error: OSError) -> None:
        if error.errno == errno.EIO:
            with contextlib.suppress(OSError):  # the caller reports the original error
                self.record_failed_sync()

    def _refuse_after_failed_sync(self) -> None:
        if self.files.exists(f"{self.path}/{FAILED_SYNC_FILE}"):
            raise DataDirectoryError(
                f"a sync in {self.path} has failed, so some data may exist only in the page "
                f"cache. Check the disk, reboot, then remove the file {FAILED_SYNC_FILE}"
            )

    def close(self) -> None:
        """Close the log and release the lock. Idempotent."""
        log: TxnLog | None = getattr(self, "log", None)
        if log is not None:
            was_healthy = not log.offline
            log.close()
            if was_healthy and log.offline:
                with contextlib.suppress(OSError):
                    self.record_failed_sync()
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.close()

    def withdraw_identity(self) -> None:
        """Delete the file `identity` (the server and ensemble id) if this start has created it.

        The next start may then use other ids. Call this only if the start has failed before the
        server talked to any peer or client.
        """
        if self._is_new:
            delete(self.files, f"{self.path}/{IDENTITY}", Reason.UNFINISHED)
            self.files.sync_dir(self.path)
            self._is_new = False

    def _own(self, server_id: int, ensemble_id: int, rng: Random, is_standalone: bool) -> Identity:
        found = read_identity(self.files, self.path)
        if found is None:
            identity = Identity(ensemble_id or rng.getrandbits(63) + 1, server_id)
            self._initialize(identity, rng)
            self._is_new = True
            return identity

        # An import takes its id from `myid`, but a standalone server needs none but the default.
        if is_standalone and server_id == 1 and not was_member(self.files, self.path):
            server_id = found.server_id

        if found.server_id != server_id or ensemble_id not in (0, found.ensemble_id):
            wanted = Identity(ensemble_id or found.ensemble_id, server_id)
            problem = f"{self.path} belongs to {found}, but this is {wanted}"
            if not was_member(self.files, self.path):
                raise ImportNeededError(problem)
            if is_standalone:
                raise DataDirectoryError(
                    f"{problem}, because the settings list no members: {RESTORE_MEMBERS}"
                )
            if found.ensemble_id == wanted.ensemble_id:
                raise DataDirectoryError(
                    f"{problem}: if this is the server's own directory, correct server_id (myid). "
                    "If it is another member's, or a copy, never take that member's id: correct "
                    f"the path, or replace this server as in {MEMBERS_GUIDE}"
                )
            raise DataDirectoryError(
                f"{problem}: correct ensemble_id or the path. To move the data to a new ensemble, "
                f"see {ManualPage('operate/zkserver-ensemble.md#back-up-and-restore')}"
            )
        return found

    def _initialize(self, identity: Identity, rng: Random) -> None:
        """Create the files of a new data directory. After a crash, the next start does so again."""
        if is_marked(self.files, self.path):
            raise unfinished_import_error(self.path)

        logs = [f"{self.path}/{log_name(base)}" for base in log_files(self.files, self.path)]
        missing = f"but the identity file is missing; {REMEDY}"
        if snapshot_files(self.files, self.path) or received_files(self.files, self.path):
            raise DataDirectoryError(f"{self.path} contains snapshots, {missing}")
        if any(has_records(self.files, path) for path in logs):
            raise DataDirectoryError(f"{self.path} contains transaction logs, {missing}")
        if any(_UNFINISHED.fullmatch(name) for name in self.files.list(self.path)):
            raise DataDirectoryError(
                f"{self.path} contains an unfinished import or copy: move the directory away, and "
                "import again"
            )
        for path in logs:
            delete(self.files, path, Reason.UNFINISHED)
        ProofFiles(self.files, self.path, identity).clear()
        TxnLog.create(self.files, self.path, identity, rng, 0)
        EpochFiles.create(self.files, self.path, identity)
        write_identity(self.files, self.path, identity)

    def _remove_temporary(self) -> None:
        """Delete incomplete files. No other file and no other server depends on them."""
        for name in self.files.list(self.path):
            if name.endswith(TEMPORARY):
                delete(self.files, f"{self.path}/{name}", Reason.UNFINISHED)

    def _check_reach(self) -> None:
        """Raise an error if records between the snapshot and the log are missing."""
        if self.log.first_zxid_before <= self.snapshot_zxid:
            return
        if self.damaged_snapshots:
            raise self.damaged_snapshots[0]
        raise CorruptRecordError(
            f"{self.path}/{log_name(self.log.first_zxid_before)}",
            0,
            f"the log begins after zxid {self.log.first_zxid_before:#x} and no snapshot covers "
            f"the records before it (the newest snapshot is at {self.snapshot_zxid:#x})",
        )
