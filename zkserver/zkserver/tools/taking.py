"""`zkserver snapshot take DIR`: writes a snapshot for a server that is stopped.

Recovers the state as a start does, which also removes an interrupted last write from the log. Then
it writes the snapshot, verifies it and purges old files. Use it for a faster next start, or to make
the directory smaller before copying it.

The log of an ensemble's member can end in writes that were never committed, and the new snapshot
then contains them. A later leader makes the member truncate those writes, which needs an earlier
state. A member therefore keeps the previous snapshot and the log after it.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from duolog_protocol.errors import DataDirectoryError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from ..storage.recovery import DataDirectory
from ..storage.snapshot import SnapshotWriter
from ..tree.datatree import CONFIG_PATH
from ..tree.snapshot import Snapshot
from ..tree.snapshot_loading import load_snapshot
from ..tree.state import ReplicatedState
from .read_only import decode, load_named, replay, require_identity

CHUNK_BYTES: Final = 1024 * 1024
_MEMBER_RETAIN_COUNT: Final = 2
"""Minimum number of snapshots of a member. With fewer snapshots, the whole log stays."""


class Taken(NamedTuple):
    """Result of `take_snapshot`."""

    zxid: int
    is_new: bool
    """False if there already was a snapshot at this zxid."""
    purged: tuple[str, ...]
    """Names of the deleted files."""
    keeps_earlier_state: bool = False
    """Whether more files remain than requested, because the last writes may be uncommitted."""


def take_snapshot(
    files: Files,
    directory: str,
    rng: Random,
    *,
    retain_count: int,
    note: Callable[[str], None],
    is_committed: bool = False,
) -> Taken:
    """Write a snapshot of the newest state, then keep only the newest `retain_count` snapshots.

    `is_committed`: the operator states that the whole log is committed. `note` receives warnings.
    Raises DirectoryLockedError if a server uses the directory; DataDirectoryError, StorageError,
    OSError.
    """
    identity = require_identity(files, directory)
    data = DataDirectory(files, directory, identity.server_id, rng)
    try:
        for error in data.damaged_snapshots:
            note(str(error))
        state = ReplicatedState()
        if data.snapshot_zxid:
            state = load_snapshot(data.snapshot_chunks())
        for record in data.records():
            replay(state, decode(record))
        zxid = state.last_applied_zxid
        is_member = data.epochs.was_member or bool(state.tree.nodes[CONFIG_PATH].data)
        is_new = zxid not in (0, data.snapshot_zxid)
        if is_new:
            data.log.roll()
            _write(data, state)
            del state  # free the memory before the snapshot is loaded for the verification
            load_named(files, data.path, identity, zxid)
        elif data.damaged_snapshots:  # they would count as the newest ones, and displace valid ones
            return Taken(zxid, is_new, ())
        if is_committed or not is_member or retain_count >= _MEMBER_RETAIN_COUNT:
            return Taken(zxid, is_new, tuple(data.purge(retain_count)))
        purged = tuple(data.purge(_MEMBER_RETAIN_COUNT))
        return Taken(zxid, is_new, purged, keeps_earlier_state=data.log.first_zxid_before < zxid)
    finally:
        data.close()


def _write(data: DataDirectory, state: ReplicatedState) -> None:
    """Write a snapshot. Fails during a change of the members, which a snapshot cannot store."""
    if state.members_are_joint:
        raise DataDirectoryError(
            "a membership change is still in progress. Start the servers to complete it"
        )
    view = Snapshot(state)
    writer = SnapshotWriter(data.files, data.path, data.identity, view.zxid)
    try:
        for chunk in view.chunks(CHUNK_BYTES):
            writer.write(chunk)
        writer.finish()
    except BaseException:
        writer.abort()
        raise
    finally:
        view.close()
