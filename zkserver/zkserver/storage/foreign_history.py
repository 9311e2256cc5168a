"""Moves a log that conflicts with the leader's, and its snapshots, into a set-aside folder.

The server is empty afterwards. Writing the file `foreign` in the data directory is the commit
point. While it exists, each start repeats the remaining steps, so a crash never leaves half of a
history in use. The last step moves that file into the folder, where it tells the operator's tools
what the folder contains.
"""

import itertools
from random import Random
from typing import Final

from duolog_runtime.disk.files import Files

from .epoch_files import EpochFiles, write_identity
from .file_header import MARKER_BYTES, Identity, encode_header, read_header, write_small_file
from .proof_files import ProofFiles
from .removal import FOREIGN, Reason, delete, move
from .snapshot import snapshot_files, snapshot_name
from .txnlog import TxnLog, has_records, log_files, log_name

FOREIGN_MAGIC: Final = b"DUOZKFOR"


def begin_setting_aside(files: Files, directory: str, identity: Identity, epoch: int) -> None:
    """Durably record the decision to move all logs and snapshots away and to accept `epoch`.

    Idempotent. Raises OSError.
    """
    if files.exists(f"{directory}/{FOREIGN}"):
        files.sync_dir(directory)
        return

    number = next(n for n in itertools.count(1) if not files.exists(_folder(directory, n)))
    header = encode_header(FOREIGN_MAGIC, identity, epoch, number.to_bytes(MARKER_BYTES, "big"))
    write_small_file(files, directory, FOREIGN, header)


def finish_setting_aside(files: Files, directory: str, identity: Identity, rng: Random) -> None:
    """Move the logs and snapshots away and start empty, if `begin_setting_aside` was called.

    Raises OSError, CorruptRecordError.
    """
    path = f"{directory}/{FOREIGN}"
    if not files.exists(path):
        return
    file = files.open(path)
    try:
        _, epoch, number = read_header(file, FOREIGN_MAGIC, identity)
    finally:
        file.close()

    folder = _folder(directory, int.from_bytes(number, "big"))
    if names := _history_files(files, directory):
        files.mkdir(folder)
        files.sync_dir(directory)
    for name in names:
        move(files, directory, name, folder)
    ProofFiles(files, directory, identity).clear()
    files.sync_dir(directory)

    TxnLog.create(files, directory, identity, rng, 0)
    EpochFiles.create(files, directory, identity, accepted_epoch=epoch)
    write_identity(files, directory, identity, is_member=True)

    # A server that had an epoch but no records has lost nothing, so there is nothing to report.
    if files.exists(folder):
        move(files, directory, FOREIGN, folder)
    else:
        delete(files, path, Reason.OBSOLETE)
    files.sync_dir(directory)


def _folder(directory: str, number: int) -> str:
    return f"{directory}/set-aside.{0:016x}.{number}"


def _history_files(files: Files, directory: str) -> list[str]:
    """Return the names of the log and snapshot files that must be moved to a set-aside folder.

    Leaves out an empty log at zxid 0, which an interrupted earlier attempt may have created.
    """
    names = [log_name(base) for base in log_files(files, directory)]
    first = log_name(0)
    if first in names and not has_records(files, f"{directory}/{first}"):
        names.remove(first)
    return names + [snapshot_name(zxid) for zxid in snapshot_files(files, directory)]
