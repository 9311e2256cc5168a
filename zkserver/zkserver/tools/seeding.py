"""Creates a data directory that contains an imported state.

The state is the znodes and sessions that `zkserver import` has read. This module creates the
following files, in this order:

    lock, snapshot.<zxid>, log.<zxid>, accepted_epoch, current_epoch, identity

The file `identity` has the ids of the ensemble and the server. It is written last, as in every new
directory. The module `storage.unfinished_import` deals with an import that ends before that.
"""

from collections.abc import Iterable
from random import Random
from typing import Final

from duolog_protocol.errors import DataDirectoryError
from duolog_protocol.types import ZXID_EPOCH_LAST, epoch_of
from duolog_runtime.disk.files import Files, make_directory

from ..storage.epoch_files import EpochFiles, write_identity
from ..storage.file_header import Identity
from ..storage.recovery import LOCK
from ..storage.snapshot import SnapshotWriter
from ..storage.txnlog import TxnLog
from ..storage.unfinished_import import BEFORE_IMPORT, is_marked, is_server_file, mark, unmark

_HARMLESS: Final = (LOCK, "myid", "lost+found")
"""Names that an otherwise empty directory may have."""


def seed_directory(
    files: Files,
    directory: str,
    identity: Identity,
    rng: Random,
    *,
    zxid: int,
    epoch: int,
    chunks: Iterable[bytes],
) -> None:
    """Create a data directory from the chunks of a snapshot at `zxid`; durable on return.

    `identity` is that of the new directory. `epoch` is the highest epoch that the source of the
    state has accepted. The first start opens a later epoch, so new zxids are greater than those
    that clients have already seen. `rng` generates the marker of the log file.

    Raises DataDirectoryError if the directory is not empty, or if there is no epoch after `epoch`;
    DirectoryLockedError; OSError.
    """
    assert zxid > 0, zxid
    epoch = max(epoch, epoch_of(zxid))
    if epoch >= ZXID_EPOCH_LAST:
        raise DataDirectoryError(f"cannot start a new epoch: {epoch} is the highest possible epoch")
    directory = directory.rstrip("/") or "/"
    make_directory(files, directory)
    lock = files.lock(f"{directory}/{LOCK}")
    try:
        others = [name for name in files.list(directory) if name not in _HARMLESS]
        if any(name.startswith(BEFORE_IMPORT) for name in others):
            # This was a data directory already, so the operator's own files may stay.
            others = [name for name in others if is_server_file(name)]
        if is_marked(files, directory):
            others = [name for name in others if not is_server_file(name)]
        if others:
            raise DataDirectoryError(
                f"{directory} is not empty: it contains {others[0]}; import into a new directory"
            )

        mark(files, directory)
        writer = SnapshotWriter(files, directory, identity, zxid)
        try:
            for chunk in chunks:
                writer.write(chunk)
            writer.finish()
        except BaseException:
            writer.abort()
            raise
        TxnLog.create(files, directory, identity, rng, zxid)
        EpochFiles.create(files, directory, identity)
        epochs = EpochFiles(files, directory, identity)
        if epoch > epochs.current_epoch:
            epochs.advance(epoch)
        write_identity(files, directory, identity)
        unmark(files, directory)
    finally:
        lock.close()
