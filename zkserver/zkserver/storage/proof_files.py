"""The files `epoch_ids` and `committed`: a hash of each recent epoch, and a committed zxid.

A restarted member reports these values, so that the leader can detect a log that conflicts with its
own. Both files are optional, because earlier releases neither write nor read them. A missing,
outdated or damaged file only weakens that check. FORMAT.md has the layout.
"""

import struct
from collections.abc import Iterable
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import DataDirectoryError, StorageError
from duolog_runtime.disk.files import Files

from .file_header import HEADER_BYTES, Identity, encode_header, read_header, write_small_file
from .removal import Reason, delete

EPOCH_IDS: Final = "epoch_ids"
COMMITTED: Final = "committed"
_MAGIC: Final = {EPOCH_IDS: b"DUOZKEID", COMMITTED: b"DUOZKCOM"}
_ENTRY: Final = struct.Struct(">IQQ")
_MAX_BODY_BYTES: Final = 1024 * 1024


class ProofFiles:
    """Reads and writes the files `epoch_ids` and `committed`. All methods may raise OSError."""

    def __init__(self, files: Files, directory: str, identity: Identity) -> None:
        self._files = files
        self._directory = directory
        self._identity = identity

    def read_epochs(self) -> list[tuple[int, int, int]]:
        """Return the entries of the file `epoch_ids`, or an empty list if it is damaged.

        Each has an epoch, the hash that identifies it, and the last zxid before it.
        """
        crc, body = self._read(EPOCH_IDS)
        return list(_ENTRY.iter_unpack(body)) if crc == crc32c(body) else []

    def write_epochs(self, epochs: Iterable[tuple[int, int, int]]) -> None:
        """Replace the entries of the file `epoch_ids`; durable on return."""
        body = b"".join([_ENTRY.pack(*epoch) for epoch in epochs])
        header = encode_header(_MAGIC[EPOCH_IDS], self._identity, crc32c(body))
        write_small_file(self._files, self._directory, EPOCH_IDS, header + body)

    def read_committed(self) -> int:
        """Return the zxid in the file `committed`, or 0 if the file is missing or damaged."""
        return self._read(COMMITTED)[0]

    def write_committed(self, zxid: int) -> None:
        """Write a committed zxid to the file `committed`.

        No fsync is needed: a crash may bring back an older zxid, but that one is committed too.
        """
        file = self._files.open(f"{self._directory}/{COMMITTED}", create=True)
        try:
            file.pwrite(encode_header(_MAGIC[COMMITTED], self._identity, zxid), 0)
        finally:
            file.close()

    def clear(self) -> None:
        """Delete `epoch_ids` and `committed` for a new, empty log. The caller syncs the
        directory."""
        for name in _MAGIC:
            path = f"{self._directory}/{name}"
            if self._files.exists(path):
                delete(self._files, path, Reason.OBSOLETE)

    def _read(self, name: str) -> tuple[int, bytes]:
        """Return the zxid or epoch in a file's header, and the bytes that follow the header.

        Returns (0, b"") if the file is missing or its header is invalid.
        """
        path = f"{self._directory}/{name}"
        if not self._files.exists(path):
            return 0, b""

        file = self._files.open(path)
        try:
            number = read_header(file, _MAGIC[name], self._identity)[1]
            return number, file.pread(_MAX_BODY_BYTES, HEADER_BYTES)
        except StorageError, DataDirectoryError:
            return 0, b""
        finally:
            file.close()
