"""`zkserver check DIR`: verifies a data directory and suggests how to repair it.

This module owns the checks, their order and the text of the report. It changes nothing. It checks
more than a start does: it loads every snapshot, reads every log file to its end, and replays the
log from its oldest record. At the zxid of each snapshot, the replayed state must equal the snapshot
byte for byte.
"""

import hashlib
import re
from collections.abc import Callable
from typing import Final

from duolog_protocol.errors import CorruptRecordError, DataDirectoryError, StorageError
from duolog_protocol.remedies import Command
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import epoch_of
from duolog_runtime.disk.files import Files

from ..storage.epoch_files import (
    ACCEPTED_EPOCH,
    CURRENT_EPOCH,
    EPOCH_MAGIC,
    IDENTITY,
    read_identity,
)
from ..storage.file_header import REMEDY, Identity, read_header
from ..storage.groups import Group
from ..storage.proof_files import COMMITTED, EPOCH_IDS
from ..storage.recovery import FAILED_SYNC_FILE, LOCK
from ..storage.removal import FOREIGN, foreign_folders, set_aside_folders
from ..storage.snapshot import snapshot_files, snapshot_name
from ..storage.txnlog import log_files, log_name
from ..storage.unfinished_import import BEFORE_IMPORT
from ..tree.snapshot import Snapshot
from ..tree.state import ReplicatedState
from .inspection import LogScan
from .read_only import decode, load_named, replay, require_finished_import
from .salvage import identity_in_headers

CHUNK_BYTES: Final = 1024 * 1024
_NUMBERED: Final = re.compile(r"(log|snapshot)\.[0-9a-f]{16}")
_SINGLE: Final = {
    LOCK,
    IDENTITY,
    ACCEPTED_EPOCH,
    CURRENT_EPOCH,
    FAILED_SYNC_FILE,
    COMMITTED,
    EPOCH_IDS,
}


class Finding(NamedTuple):
    """One entry of the report."""

    name: str
    """Name of the file, or "state" for the recovered state."""
    is_ok: bool
    text: str
    advice: str = ""
    """Advice for the operator; "" if there is none."""

    def __str__(self) -> str:
        line = f"{self.name:<26} {'ok' if self.is_ok else 'DAMAGED':<8} {self.text}"
        return f"{line}\n{'':<35} -> {self.advice}" if self.advice else line


def check_directory(
    files: Files, directory: str, report: Callable[[Finding], None], *, live: bool = False
) -> bool:
    """Check a directory; return whether a server can start from it without losing data.

    `live`: a server may write at the same time, so the log may end at any byte. Raises
    DataDirectoryError if `directory` is not a data directory; OSError.
    """
    return _Check(files, directory.rstrip("/") or "/", report, live).run()


class _Check:
    """State of one run of `check_directory`."""

    def __init__(
        self, files: Files, directory: str, report: Callable[[Finding], None], live: bool
    ) -> None:
        self._files = files
        self._directory = directory
        self._report = report
        self._live = live
        self._is_ok = True
        self._identity: Identity | None = None
        self._digests: dict[int, bytes] = {}
        """Zxid of every valid snapshot -> digest of its state."""
        self._state: ReplicatedState | None = None
        """The replayed state; None before the replay and after damage that ends it."""
        self._last_zxid = 0

    def run(self) -> bool:
        names = self._files.list(self._directory)
        require_finished_import(self._files, self._directory)
        if not any(name in _SINGLE - {LOCK} or _NUMBERED.fullmatch(name) for name in names):
            raise DataDirectoryError(f"{self._directory} is not a zkserver data directory")
        self._check_failed_sync(names)
        self._check_identity()
        if FOREIGN in names:
            self._ok(FOREIGN, "the history is being set aside; the next start completes that")
            return self._is_ok

        accepted = self._check_epoch(ACCEPTED_EPOCH)
        current = self._check_epoch(CURRENT_EPOCH)
        for zxid in snapshot_files(self._files, self._directory):
            self._check_snapshot(zxid)
        self._check_logs()
        self._check_state()
        self._check_order(accepted, current)
        set_aside = set_aside_folders(self._files, self._directory)
        foreign = foreign_folders(self._files, self._directory)
        for name in names:
            if name in foreign:
                self._ok(name, "a foreign history", "see `zkserver set-aside list DIR`")
            elif name in set_aside:
                self._ok(
                    name, "records that a leader replaced", "see `zkserver set-aside list DIR`"
                )
            elif name not in _SINGLE and not _NUMBERED.fullmatch(name):
                self._note_other(name)
        return self._is_ok

    def _ok(self, name: str, text: str, advice: str = "") -> None:
        self._report(Finding(name, True, text, advice))

    def _damaged(self, name: str, text: str, advice: str) -> None:
        self._is_ok = False
        self._report(Finding(name, False, text, advice))

    def _check_failed_sync(self, names: list[str]) -> None:
        if FAILED_SYNC_FILE in names:
            self._damaged(
                FAILED_SYNC_FILE,
                "a sync has failed: the disk may lack data that the page cache still shows",
                f"check the disk, reboot, repeat this check, then remove {FAILED_SYNC_FILE}",
            )

    def _check_identity(self) -> None:
        try:
            self._identity = read_identity(self._files, self._directory)
        except StorageError as error:
            self._damaged(IDENTITY, _why(error), REMEDY)
            return
        if self._identity is None:
            self._damaged(IDENTITY, "the file is missing", REMEDY)
        else:
            self._ok(IDENTITY, str(self._identity))

    def _check_epoch(self, name: str) -> int | None:
        path = f"{self._directory}/{name}"
        if not self._files.exists(path):
            self._damaged(name, "the file is missing", REMEDY)
            return None
        file = self._files.open(path)
        try:
            epoch = read_header(file, EPOCH_MAGIC, self._identity)[1]
        except StorageError as error:
            self._damaged(name, _why(error), REMEDY)
            return None
        finally:
            file.close()
        self._ok(name, f"epoch {epoch}")
        return epoch

    def _check_snapshot(self, zxid: int) -> None:
        name = snapshot_name(zxid)
        try:
            file = self._files.open(f"{self._directory}/{name}")
            size = file.size()
            file.close()
            identity = self._identity or identity_in_headers(self._files, self._directory)
            state = load_named(self._files, self._directory, identity, zxid)
        except FileNotFoundError:
            self._note_gone(name)
            return
        except StorageError as error:
            self._damaged(
                name,
                _why(error),
                "a start uses an older snapshot and the log instead, if they are valid; "
                "move this file out of the directory",
            )
            return
        self._digests[zxid] = _digest(state)
        self._ok(
            name,
            f"zxid {zxid:#x}: {len(state.tree.nodes)} nodes, {len(state.sessions)} sessions, "
            f"{size} bytes",
        )

    def _check_logs(self) -> None:
        bases = log_files(self._files, self._directory)
        if not bases:
            self._damaged("log.*", "all log files are missing", REMEDY)
            return
        self._begin_replay(bases[0])
        for index, base in enumerate(bases):
            following = bases[index + 1] if index + 1 < len(bases) else None
            self._check_log(base, following)

    def _begin_replay(self, first: int) -> None:
        """Load the oldest state from which the log can be replayed."""
        if first == 0:
            self._state = ReplicatedState()
            return
        reachable = [zxid for zxid in sorted(self._digests) if zxid >= first]
        if not reachable:
            newest = max(self._digests, default=0)
            self._damaged(
                log_name(first),
                f"the log begins after zxid {first:#x} and no valid snapshot covers the records "
                f"before it (the newest valid snapshot is at {newest:#x})",
                REMEDY,
            )
            return
        identity = self._identity or identity_in_headers(self._files, self._directory)
        self._state = load_named(self._files, self._directory, identity, reachable[0])

    def _check_log(self, base: int, following: int | None) -> None:
        name = log_name(base)
        path = f"{self._directory}/{name}"
        count = 0
        scan: LogScan | None = None
        try:
            scan = LogScan(
                self._files,
                path,
                self._identity,
                base=base,
                live=self._live and following is None,
            )
            for group in scan.groups():
                count += self._replay(group, path)
            if following is not None and scan.last_zxid != following:
                raise CorruptRecordError(
                    path,
                    scan.end,
                    f"the records from here to zxid {following:#x}, where the next file begins, "
                    "are damaged or missing",
                )
        except FileNotFoundError:
            self._note_gone(name)
            self._state = None
            return
        except StorageError as error:
            self._damaged(
                name,
                _why(error),
                f"{REMEDY}; {Command(('zkserver', 'log', 'dump', path))} shows the records "
                "before the damage",
            )
            self._state = None
            return
        self._last_zxid = scan.last_zxid
        text = f"after zxid {base:#x} up to {scan.last_zxid:#x}: {count} transactions in "
        text += f"{scan.group_count} groups, {scan.end} bytes"
        if scan.is_torn and following is None:
            self._ok(
                name,
                text,
                f"the record batch at byte {scan.end} is incomplete; it was never acknowledged, "
                "and the next start removes it",
            )
        else:
            self._ok(name, text)

    def _replay(self, group: Group, path: str) -> int:
        """Apply a group to the state, if there is one; return the number of its records."""
        records = group.records(path)
        for record in records:
            try:
                txn = decode(record)
                state = self._state
                if state is None or txn.zxid <= state.last_applied_zxid:
                    continue
                replay(state, txn)
                self._compare(state)
            except CorruptRecordError:
                raise
            except StorageError as error:
                raise CorruptRecordError(path, group.position, str(error)) from error
        return len(records)

    def _compare(self, state: ReplicatedState) -> None:
        zxid = state.last_applied_zxid
        expected = self._digests.get(zxid)
        if expected is not None and _digest(state) != expected:
            self._damaged(
                snapshot_name(zxid),
                "this snapshot differs from the state after replaying the log up to its zxid",
                "report this as a bug, with a copy of the directory; the server will use the "
                "snapshot",
            )

    def _check_state(self) -> None:
        state = self._state
        if state is None:
            return
        newest = max(self._digests, default=0)
        last = state.last_applied_zxid
        if self._last_zxid < newest and not self._live:
            self._damaged(
                "state",
                f"the log ends at zxid {self._last_zxid:#x}, but it was durable up to {newest:#x}",
                REMEDY,
            )
            return
        try:
            state.check_invariants()
        except AssertionError as error:
            self._damaged("state", f"the state is inconsistent: {error}", REMEDY)
            return
        self._ok(
            "state",
            f"at zxid {last:#x}: {len(state.tree.nodes)} nodes, "
            f"{state.ephemeral_count} of them ephemeral, {len(state.sessions)} sessions",
        )

    def _check_order(self, accepted: int | None, current: int | None) -> None:
        if accepted is not None and current is not None and accepted < current:
            self._damaged(
                ACCEPTED_EPOCH, f"it is below {CURRENT_EPOCH}, {accepted} < {current}", REMEDY
            )
        if current is not None and epoch_of(self._last_zxid) > current and not self._live:
            self._damaged(
                CURRENT_EPOCH,
                f"the log holds zxid {self._last_zxid:#x} of a later epoch than {current}",
                REMEDY,
            )

    def _note_other(self, name: str) -> None:
        if name.endswith(".tmp"):
            self._ok(
                name, "incomplete file left by an interrupted write; the next start removes it"
            )
        elif name.startswith(BEFORE_IMPORT):
            self._ok(name, "the data directory as it was before an import; ignored")
        else:
            self._ok(name, "not a zkserver file; ignored")

    def _note_gone(self, name: str) -> None:
        if self._live:
            self._ok(name, "removed by the server during this check")
        else:
            self._damaged(name, "the file was removed during this check", "repeat this check")


def _why(error: StorageError) -> str:
    """Format an error without the path, which the line of the report already has."""
    if isinstance(error, CorruptRecordError):
        return f"at byte {error.position}: {error.problem}"
    return str(error)


def _digest(state: ReplicatedState) -> bytes:
    """Return a digest of everything that a snapshot of the state contains."""
    view = Snapshot(state)
    try:
        found = hashlib.blake2b(digest_size=32)
        for chunk in view.chunks(CHUNK_BYTES):
            found.update(chunk)
        return found.digest()
    finally:
        view.close()
