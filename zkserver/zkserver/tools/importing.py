"""Creates a data directory from Apache ZooKeeper's files or from an export in JSON lines.

    zkserver import --from ZK_DIR|zoo.cfg [--from-logs ZK_LOG_DIR] --data DIR
    zkserver import --from-json FILE --data DIR

This module owns the order of the steps: read and check the whole source, write the new directory,
then read it again to verify it. The source is never changed.
"""

import time
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import CorruptRecordError, DataDirectoryError, StorageError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import counter_of, epoch_of
from duolog_runtime.disk.files import Files

from ..storage.file_header import Identity
from ..storage.recovery import DataDirectory
from ..tree.datatree import CONFIG_PATH
from ..tree.snapshot import Snapshot
from ..tree.snapshot_loading import load_snapshot
from ..tree.state import ReplicatedState
from ..wire.txns import Body, CloseReason, TxnKind
from .read_only import decode
from .read_only import replay as replay_txn
from .seeding import seed_directory
from .zookeeper_files import (
    ACCEPTED_EPOCH,
    CURRENT_EPOCH,
    VERSION_FOLDER,
    LogFile,
    SnapshotFile,
    data_folder,
    log_files,
    logs_after,
    open_snapshot,
    read_epoch,
    read_log,
    require_snapshots,
    snapshot_files,
)
from .zookeeper_replay import Replay

if TYPE_CHECKING:
    from .zookeeper_format import ForeignTxn

CHUNK_BYTES: Final = 1024 * 1024
MAX_SNAPSHOTS: Final = 100
"""Maximum number of snapshots to try, newest first, as in ZooKeeper."""
_MAX_NAMED: Final = 10
_NO_SNAPSHOT: Final = SnapshotFile(0, "", "")


class Imported(NamedTuple):
    """An imported state, and further values for its new directory."""

    state: ReplicatedState
    epoch: int
    """Highest epoch that the source has accepted."""
    source: str
    """Description of the source for messages."""


def read_zookeeper(
    files: Files,
    directory: str,
    log_directory: str | None,
    *,
    note: Callable[[str], None],
    check_digest: bool = True,
    may_lack_logs: bool = True,
) -> Imported:
    """Return the state that a ZooKeeper server would recover from its files.

    Without a snapshot, the log is replayed from an empty tree. `note` receives warnings: unusable
    snapshots, a torn tail, ephemeral znodes without a session. `may_lack_logs`: whether the log may
    end before the snapshot; if not, it is probably in another directory.

    Raises StorageError; CorruptRecordError, with file and position; DataDirectoryError if files are
    missing; OSError.
    """
    folder = data_folder(files, directory)
    log_folder = data_folder(files, log_directory) if log_directory else folder
    if snapshot_files(files, folder):
        replay, snapshot, digest = _newest_usable(files, folder, note)
    else:
        _require_whole_log(files, folder, log_folder)
        replay, snapshot, digest = Replay.of_empty_tree(), _NO_SNAPSHOT, None
    count = last_logged = 0

    def torn(path: str, position: int) -> None:
        note(f"{path}: skipped an incomplete, unacknowledged record at byte {position}")

    for log in logs_after(files, log_folder, snapshot.zxid):
        for txn in read_log(files, log_folder, log, torn):
            last_logged = txn.zxid
            if txn.zxid > snapshot.zxid:
                _apply(replay, txn, f"{log_folder}/{log.name}")
                count += 1
                digest = None if txn.digest is None else (txn.zxid, txn.digest)
    if not may_lack_logs and (last_logged < snapshot.zxid or not log_files(files, log_folder)):
        raise DataDirectoryError(
            f"{log_folder} has no transaction log after zxid {last_logged:#x}, so later "
            "transactions may be in another directory. Look for dataLogDir in zoo.cfg: specify "
            "that directory with --from-logs, or this one if dataLogDir is not set; or use --from "
            "zoo.cfg"
        )
    _require_no_later_files(files, folder, log_folder, replay.last_zxid)
    if not log_files(files, log_folder):
        is_unused = not snapshot.zxid and log_folder.endswith(VERSION_FOLDER)
        if not is_unused:
            _report_missing_log(folder, log_folder, note)
    if digest == (0, 0):  # a new ZooKeeper server records no digest of its empty tree
        digest = None
    if check_digest and digest is not None and digest[0] == replay.last_zxid:
        _require_digest(replay, digest[1], folder)
    try:
        state = replay.finish()
    except StorageError as error:
        raise StorageError(f"{folder}: {error}") from error
    if replay.dropped:
        some = ", ".join(replay.dropped[:_MAX_NAMED])
        more = ", ..." if len(replay.dropped) > _MAX_NAMED else ""
        count_dropped = len(replay.dropped)
        note(f"skipped {count_dropped} ephemeral znodes without a session: {some}{more}")
    epochs = [read_epoch(files, folder, name) for name in (ACCEPTED_EPOCH, CURRENT_EPOCH)]
    source = f"{folder}/{snapshot.name} and {count} transactions after it"
    if snapshot is _NO_SNAPSHOT:
        source = f"{count} transactions in {log_folder}, which has no snapshot"
    return Imported(state, max(epochs), source)


def _require_no_later_files(files: Files, folder: str, log_folder: str, last_zxid: int) -> None:
    """Raise DataDirectoryError if the name of a file that was not read shows later transactions."""
    unread: list[SnapshotFile | LogFile] = [*snapshot_files(files, folder)]
    if log_folder != folder:
        read = log_files(files, log_folder)
        unread += [each for each in log_files(files, folder) if each not in read]
    for each in unread:
        if each.zxid > last_zxid and counter_of(each.zxid):  # counter 0 is not a transaction
            raise DataDirectoryError(
                f"the transactions in {log_folder} end at zxid {last_zxid:#x}, but "
                f"{folder}/{each.name} has later ones. Point --from-logs to the complete log, or "
                "move that file away to accept their loss"
            )


def _report_missing_log(folder: str, log_folder: str, note: Callable[[str], None]) -> None:
    """Refuse a separate log directory without logs; only warn about the snapshots' directory."""
    if log_folder != folder:
        raise DataDirectoryError(
            f"{log_folder} has no transaction log (log.<zxid>). Specify the dataLogDir with "
            f"--from-logs; to import only the files in the dataDir, use --from-logs {folder}"
        )
    note(f"{folder} has no transaction log: changes after the snapshot are not imported")


def _require_whole_log(files: Files, folder: str, log_folder: str) -> None:
    """Check that the log begins with the first transaction of the server, since there is no
    snapshot. Raises DataDirectoryError."""
    logs = log_files(files, log_folder)
    if not logs and not folder.endswith(VERSION_FOLDER):
        raise DataDirectoryError(
            f"{folder} has no ZooKeeper files (snapshot.<zxid> and log.<zxid>, here or in "
            f"{VERSION_FOLDER})"
        )
    if logs and (epoch_of(logs[0].zxid) > 1 or counter_of(logs[0].zxid) > 1):
        raise DataDirectoryError(
            f"{folder} has no ZooKeeper snapshot, and the log in {log_folder} begins at zxid "
            f"{logs[0].zxid:#x}: earlier transactions are missing. Specify the dataDir with "
            "--from, or start ZooKeeper once with -Dzookeeper.snapshot.trust.empty=true, so that "
            "it writes a snapshot"
        )


def _newest_usable(
    files: Files, folder: str, note: Callable[[str], None]
) -> tuple[Replay, SnapshotFile, tuple[int, int] | None]:
    first_error: StorageError | None = None
    for snapshot in require_snapshots(files, folder)[:MAX_SNAPSHOTS]:
        try:
            decoder = open_snapshot(files, folder, snapshot)
            replay = Replay(snapshot.zxid, decoder.sessions)
            for position, node in decoder.nodes():
                try:
                    replay.load(node)
                except StorageError as error:
                    path = f"{folder}/{snapshot.name}"
                    raise CorruptRecordError(path, position, str(error)) from error
        except CorruptRecordError as error:
            note(f"skipped a snapshot: {error}")
            first_error = first_error or error
        else:
            return replay, snapshot, decoder.digest
    assert first_error is not None
    raise first_error


def _require_digest(replay: Replay, noted: int, folder: str) -> None:
    """Raise StorageError if the tree differs from the one that ZooKeeper served."""
    found = replay.digest()
    noted &= (1 << 64) - 1
    if found != noted:
        raise StorageError(
            f"{folder}: at zxid {replay.last_zxid:#x} the tree has digest {found:#x}, but "
            f"ZooKeeper recorded {noted:#x}. Its files differ from the tree that it served; "
            "--ignore-digest imports the files anyway"
        )


def _apply(replay: Replay, txn: ForeignTxn, path: str) -> None:
    try:
        replay.apply(txn)
    except StorageError as error:
        raise CorruptRecordError(path, txn.position, str(error)) from error


def drop_sessions(state: ReplicatedState) -> int:
    """Close every session with one Txn each; return their number."""
    wall_ms = time.time_ns() // 1_000_000
    count = len(state.sessions)
    for session in list(state.sessions.values()):
        body: Body = (TxnKind.CLOSE_SESSION, CloseReason.EXPIRED, tuple(session.ephemerals))
        state.apply(state.last_applied_zxid + 1, session.session_id, wall_ms, body)
        state.changes.clear()
    return count


def forget_members(state: ReplicatedState) -> None:
    """Clear the list of members, because the new directory belongs to another ensemble or none."""
    node = state.tree.nodes[CONFIG_PATH]
    if node.data:
        state.tree.set_data(CONFIG_PATH, b"", node.version, node.mzxid, node.mtime)


def write_directory(
    files: Files, directory: str, imported: Imported, identity: Identity, rng: Random
) -> None:
    """Create the data directory. Raises DataDirectoryError, OSError."""
    state = imported.state
    state.last_applied_zxid = max(state.last_applied_zxid, 1)  # 0 means that there is no snapshot
    view = Snapshot(state)
    try:
        seed_directory(
            files,
            directory,
            identity,
            rng,
            zxid=state.last_applied_zxid,
            epoch=imported.epoch,
            chunks=view.chunks(CHUNK_BYTES),
        )
    finally:
        view.close()


def verify_directory(files: Files, directory: str, identity: Identity, rng: Random) -> None:
    """Recover the state of the new directory as a start does. Raises StorageError, OSError."""
    data = DataDirectory(files, directory, identity.server_id, rng)
    try:
        state = load_snapshot(data.snapshot_chunks())
        for record in data.records():
            replay_txn(state, decode(record))
    finally:
        data.close()
