"""Identity of a data directory (its ensemble and server id), and the epochs of its server.

This module owns the files `identity`, `accepted_epoch` and `current_epoch`. An epoch changes first
in its file, then in memory, and only then do messages to other servers report it (ZOOKEEPER-2307).

As in ZooKeeper, accepted_epoch is the highest epoch that this server has promised to a leader, and
current_epoch is the epoch whose history is in its log. current_epoch <= accepted_epoch always
holds. The epoch of the last logged zxid is at most current_epoch, with one exception: a follower or
observer that lost its leader before it had received the whole history may have logged zxids of
epochs up to accepted_epoch.
"""

import errno
from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_protocol.errors import (
    CorruptRecordError,
    DataDirectoryError,
    DiskFullError,
    LogOfflineError,
)
from duolog_protocol.types import ZXID_EPOCH_LAST
from duolog_runtime.disk.files import Files

from .file_header import REMEDY, Identity, encode_header, read_header, write_small_file

IDENTITY_MAGIC: Final = b"DUOZKIDN"
EPOCH_MAGIC: Final = b"DUOZKEPO"
IDENTITY: Final = "identity"
ACCEPTED_EPOCH: Final = "accepted_epoch"
CURRENT_EPOCH: Final = "current_epoch"
_HAS_BEEN_MEMBER: Final = 1
"""Flag in the header of the file `identity`: the server has accepted an epoch in an ensemble."""
NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
"""Values of `OSError.errno` for a full disk and an exceeded disk quota."""


def read_identity(files: Files, directory: str) -> Identity | None:
    """Return the ensemble id and server id of a data directory; None if `identity` is missing."""
    return _read_identity_file(files, directory)[0]


def was_member(files: Files, directory: str) -> bool:
    """Return whether the directory's server has promised an epoch as a member of an ensemble."""
    return _read_identity_file(files, directory)[1] == _HAS_BEEN_MEMBER


def write_identity(
    files: Files, directory: str, identity: Identity, *, is_member: bool = False
) -> None:
    """Write the file `identity`: the ensemble id, server id, and whether it was ever a member.

    In a new directory it is written last, so its presence means that all other files exist.
    """
    header = encode_header(IDENTITY_MAGIC, identity, _HAS_BEEN_MEMBER if is_member else 0)
    write_small_file(files, directory, IDENTITY, header)


def _read_identity_file(files: Files, directory: str) -> tuple[Identity | None, int]:
    """Return the ensemble and server id from `identity`, and its flag: `_HAS_BEEN_MEMBER` or 0."""
    path = f"{directory}/{IDENTITY}"
    if not files.exists(path):
        return None, 0
    file = files.open(path)
    try:
        identity, number, _ = read_header(file, IDENTITY_MAGIC, None)
    finally:
        file.close()
    return identity, number


class EpochFiles:
    """The accepted and the current epoch of a server."""

    def __init__(self, files: Files, directory: str, identity: Identity) -> None:
        """Read the epochs. Raises CorruptRecordError, DataDirectoryError."""
        self._files = files
        self._directory = directory
        self._identity = identity
        self.accepted_epoch = self._read(ACCEPTED_EPOCH)
        """Highest epoch that this server has promised to follow."""
        self.current_epoch = self._read(CURRENT_EPOCH)
        """Epoch whose whole history this server has logged; at most `accepted_epoch`."""
        self.was_member = was_member(files, directory)
        """Whether this server has promised an epoch as a member of an ensemble.

        Other members may continue that epoch's history, so a standalone server must not start on
        this directory.
        """
        if self.accepted_epoch < self.current_epoch:
            raise DataDirectoryError(
                f"{directory}: accepted_epoch {self.accepted_epoch} is below current_epoch "
                f"{self.current_epoch}: the files are from different points in time; {REMEDY}"
            )

    @staticmethod
    def create(files: Files, directory: str, identity: Identity, accepted_epoch: int = 0) -> None:
        """Write the epoch files of a server without a history."""
        for name, epoch in ((ACCEPTED_EPOCH, accepted_epoch), (CURRENT_EPOCH, 0)):
            write_small_file(files, directory, name, encode_header(EPOCH_MAGIC, identity, epoch))

    def next_epoch(self) -> int:
        """Return the epoch that a standalone server opens when it starts."""
        return self.accepted_epoch + 1

    def promise(self, epoch: int) -> None:
        """Accept an epoch as a member of an ensemble; durable on return.

        Before it writes the epoch, the first call marks the directory as a member's, in the file
        `identity`. Raises the same errors as `accept`; the mark may be written even then.
        """
        if not self.was_member:
            place = self._files, self._directory, self._identity
            self._try(IDENTITY, partial(write_identity, *place, is_member=True))
            self.was_member = True
        self.accept(epoch)

    def accept(self, epoch: int) -> None:
        """Store `epoch` as the accepted epoch; durable on return.

        Servers call this through `promise` (in an ensemble) or `advance` (standalone). Raises
        LogOfflineError or DiskFullError. After a DiskFullError the accepted epoch is unchanged, but
        a crash may still bring up the new value.
        """
        assert epoch > self.accepted_epoch, (epoch, self.accepted_epoch)
        assert epoch <= ZXID_EPOCH_LAST, epoch
        self._write(ACCEPTED_EPOCH, epoch)
        self.accepted_epoch = epoch

    def adopt(self, epoch: int) -> None:
        """Set the current epoch to an accepted one; durable on return.

        The history of that epoch must be durable before the call (ZOOKEEPER-4643). Idempotent, so
        that a server can follow the same leader again. Raises the same errors as `accept`.
        """
        assert epoch >= self.current_epoch, (epoch, self.current_epoch)
        assert epoch <= self.accepted_epoch, (epoch, self.accepted_epoch)
        if epoch == self.current_epoch:
            return
        self._write(CURRENT_EPOCH, epoch)
        self.current_epoch = epoch

    def advance(self, epoch: int) -> None:
        """Raise the current epoch to `epoch`, and the accepted epoch too if it is lower.

        For standalone servers and new directories. Raises the same errors as `accept`.
        """
        assert epoch > self.current_epoch, (epoch, self.current_epoch)
        if epoch > self.accepted_epoch:
            self.accept(epoch)
        self.adopt(epoch)

    def _read(self, name: str) -> int:
        path = f"{self._directory}/{name}"
        if not self._files.exists(path):
            raise CorruptRecordError(path, 0, "the file is missing")
        file = self._files.open(path)
        try:
            return read_header(file, EPOCH_MAGIC, self._identity)[1]
        finally:
            file.close()

    def _write(self, name: str, epoch: int) -> None:
        data = encode_header(EPOCH_MAGIC, self._identity, epoch)
        self._try(name, partial(write_small_file, self._files, self._directory, name, data))

    def _try(self, name: str, write: Callable[[], None]) -> None:
        try:
            write()
        except OSError as error:
            if error.errno in NO_SPACE:
                raise DiskFullError(
                    f"not enough disk space to write {self._directory}/{name}"
                ) from error
            raise LogOfflineError(f"cannot write {self._directory}/{name}: {error}") from error
