"""Recovers as much as possible from a damaged data directory, for `zkserver export --salvage`.

It also reads a folder `set-aside.*`, in which the server has kept records that a leader replaced.
It needs neither the file with the ids of the ensemble and the server (`identity`) nor the epoch
files, and changes nothing. The result is a state that the server really had: the newest valid
snapshot, and the log up to the first damage or gap after it.
"""

import os

from duolog_protocol.errors import CorruptRecordError, StorageError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from ..storage.file_header import Identity, read_header
from ..storage.removal import foreign_folders
from ..storage.snapshot import SNAPSHOT_MAGIC, newest_valid, snapshot_files, snapshot_name
from ..storage.txnlog import LOG_MAGIC, log_files, log_name
from ..tree.state import ReplicatedState
from .inspection import read_records
from .read_only import decode, load_named, replay


class Salvaged(NamedTuple):
    """The result of `salvage`."""

    state: ReplicatedState
    damage: StorageError | None
    """The reason for which later writes may be missing."""


def salvage(files: Files, directory: str) -> Salvaged:
    """Return the newest readable state. Raises StorageError if there is none; OSError."""
    identity = identity_in_headers(files, directory)
    found = newest_valid(files, directory, identity)
    state = ReplicatedState()
    damage: StorageError | None = None
    if found.zxid:
        state = load_named(files, directory, identity, found.zxid)
    elif bases := log_files(files, directory):
        state = _state_before_tail(files, directory, identity, bases[0]) or state
    try:
        for record in read_records(files, directory, identity, state.last_applied_zxid):
            replay(state, decode(record))
    except CorruptRecordError as error:
        if not state.last_applied_zxid:
            raise
        damage = error
    if found.damaged and state.last_applied_zxid < snapshot_files(files, directory)[-1]:
        damage = damage or found.damaged[0]
    return Salvaged(state, damage)


def _state_before_tail(
    files: Files, folder: str, identity: Identity, zxid: int
) -> ReplicatedState | None:
    """Return the state that a truncated tail continues, if its data directory still has it."""
    directory, name = os.path.split(os.path.abspath(folder))
    if not zxid or not name.startswith(f"set-aside.{zxid:016x}."):
        return None
    if foreign_folders(files, directory):  # the tail may belong to that history instead
        return None

    start = max((each for each in snapshot_files(files, directory) if each <= zxid), default=0)
    state = load_named(files, directory, identity, start) if start else ReplicatedState()
    for record in read_records(files, directory, identity, start, live=True):
        txn = decode(record)
        if txn.zxid > zxid:
            break
        replay(state, txn)
    return state if state.last_applied_zxid == zxid else None


def identity_in_headers(files: Files, directory: str) -> Identity:
    """Return the identity in the first valid header. Raises StorageError, OSError."""
    names = [(snapshot_name(zxid), SNAPSHOT_MAGIC) for zxid in snapshot_files(files, directory)]
    names += [(log_name(zxid), LOG_MAGIC) for zxid in log_files(files, directory)]
    for name, magic in names:
        file = files.open(f"{directory}/{name}")
        try:
            return read_header(file, magic, None)[0]
        except CorruptRecordError:
            continue
        finally:
            file.close()
    raise StorageError(f"{directory} has no readable snapshot or log")
