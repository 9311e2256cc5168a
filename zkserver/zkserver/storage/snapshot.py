"""Snapshot files: the whole state at exactly one zxid, in chunks with checksums.

A file consists of a header, the chunks, and a footer.

This module owns the files `snapshot.<zxid>`. A file gets this name only when it is complete and
durable, so a crash cannot leave an incomplete file with this name. A file that is too short
therefore counts as damaged. This module does not decode the chunks. Source: ZooKeeper `FileSnap`,
whose snapshots are not exact (fuzzy); ZOOKEEPER-2872 for the order of sync and rename.
"""

import struct
from collections.abc import Iterator
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import CorruptRecordError, StorageError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import MAX_CHUNK_BYTES
from duolog_runtime.disk.files import Files

from .file_header import HEADER_BYTES, Identity, encode_header, read_header
from .removal import TEMPORARY, Reason, delete, open_temporary, publish
from .txnlog import numbered

SNAPSHOT_MAGIC: Final = b"DUOZKSNP"
SYNC_EVERY_BYTES: Final = 16 * 1024 * 1024
"""Sync after this many bytes, so that the final sync does not delay the log on the same disk."""
_PREFIX: Final = "snapshot."
_RECEIVED_PREFIX: Final = "received."
_CHUNK: Final = struct.Struct(">II")
_FOOTER: Final = struct.Struct(">IQQI")
_CRC: Final = struct.Struct(">I")
_FOOTER_BYTES: Final = _FOOTER.size + _CRC.size


def snapshot_name(zxid: int) -> str:
    """Return the file name of the snapshot at `zxid`."""
    return f"{_PREFIX}{zxid:016x}"


def received_name(zxid: int) -> str:
    """Return the file name of a complete snapshot from a leader before it is installed."""
    return f"{_RECEIVED_PREFIX}{zxid:016x}"


def received_files(files: Files, directory: str) -> list[int]:
    """Return the zxids of the received snapshots that are not installed yet, ascending."""
    return numbered(files, directory, _RECEIVED_PREFIX)


def snapshot_files(files: Files, directory: str) -> list[int]:
    """Return the zxids of the snapshots in a directory, ascending."""
    return numbered(files, directory, _PREFIX)


class SnapshotWriter:
    """Writes one snapshot, which takes effect with `finish`. All methods may raise OSError."""

    def __init__(
        self, files: Files, directory: str, identity: Identity, zxid: int, name: str = ""
    ) -> None:
        """Create the file. `name` replaces the default `snapshot.<zxid>`."""
        self._files = files
        self._directory = directory
        self._path = f"{directory}/{name or snapshot_name(zxid)}"
        self._file = open_temporary(files, self._path)
        self._count = 0
        self._bytes = 0
        self._chain = 0
        self._unsynced_bytes = 0
        header = encode_header(SNAPSHOT_MAGIC, identity, zxid)
        self._position = len(header)
        try:
            self._file.pwrite(header, 0)
        except OSError:
            self.abort()
            raise

    def write(self, chunk: bytes) -> None:
        """Append a chunk."""
        assert 0 < len(chunk) <= MAX_CHUNK_BYTES, len(chunk)
        head = _CHUNK.pack(len(chunk), crc32c(chunk))
        self._file.pwritev([head, chunk], self._position)
        self._position += len(head) + len(chunk)
        self._chain = _link(self._chain, head)
        self._count += 1
        self._bytes += len(chunk)
        self._unsynced_bytes += len(chunk)
        if self._unsynced_bytes >= SYNC_EVERY_BYTES:
            self._file.sync()
            self._unsynced_bytes = 0

    def finish(self) -> None:
        """Complete the file and give it its final name; durable on return."""
        self.seal()
        self.publish()

    def seal(self) -> None:
        """Write the footer and sync the snapshot, which still has its temporary name.

        If the server restarts before `publish` has renamed the file, recovery deletes it.
        """
        footer = _FOOTER.pack(0, self._count, self._bytes, self._chain)
        self._file.pwrite(footer + _CRC.pack(crc32c(footer)), self._position)
        self._file.sync()

    def publish(self) -> None:
        """Give the file its final name; durable on return.

        After an error the file may have either name; only the next start can determine which.
        """
        self._file.close()
        publish(self._files, self._path)
        self._files.sync_dir(self._directory)

    def abort(self) -> None:
        """Delete the incomplete file."""
        self._file.close()
        if self._files.exists(self._path + TEMPORARY):
            delete(self._files, self._path + TEMPORARY, Reason.UNFINISHED)


def read_snapshot(
    files: Files, directory: str, identity: Identity, zxid: int, name: str = ""
) -> Iterator[bytes]:
    """Yield the chunks of a snapshot. Each chunk is verified before it is yielded.

    The snapshot as a whole is verified only when the iteration has ended. Raises
    CorruptRecordError, DataDirectoryError, OSError.
    """
    path = f"{directory}/{name or snapshot_name(zxid)}"
    file = files.open(path)
    try:
        _, number, _ = read_header(file, SNAPSHOT_MAGIC, identity)
        if number != zxid:
            text = f"the file name says zxid {zxid:#x}, but the header says {number:#x}"
            raise CorruptRecordError(path, 0, text)
        position = HEADER_BYTES
        count = total = chain = 0
        while True:
            head = file.pread(_CHUNK.size, position)
            if len(head) < _CHUNK.size:
                raise CorruptRecordError(path, position, "the file ends before its footer")
            size, crc = _CHUNK.unpack(head)
            if size == 0:
                break
            if size > MAX_CHUNK_BYTES:
                text = f"a chunk of {size} bytes exceeds the limit of {MAX_CHUNK_BYTES}"
                raise CorruptRecordError(path, position, text)
            chunk = file.pread(size, position + _CHUNK.size)
            if len(chunk) != size or crc32c(chunk) != crc:
                raise CorruptRecordError(path, position, "the checksum of a chunk is wrong")
            chain = _link(chain, head)
            count += 1
            total += size
            position += _CHUNK.size + size
            yield chunk
        expected = _FOOTER.pack(0, count, total, chain)
        footer = file.pread(_FOOTER_BYTES + 1, position)
        if footer != expected + _CRC.pack(crc32c(expected)):
            raise CorruptRecordError(path, position, "the footer does not match the chunks")
    finally:
        file.close()


class FoundSnapshot(NamedTuple):
    """The newest valid snapshot of a directory."""

    zxid: int
    """0 if there is no valid snapshot."""
    damaged: tuple[StorageError, ...]
    """One error for each newer snapshot that was skipped because it is damaged."""


def newest_valid(files: Files, directory: str, identity: Identity) -> FoundSnapshot:
    """Find the newest valid snapshot; reads whole files. Raises DataDirectoryError, OSError."""
    damaged: list[StorageError] = []
    for zxid in reversed(snapshot_files(files, directory)):
        try:
            for _ in read_snapshot(files, directory, identity, zxid):
                pass
        except CorruptRecordError as error:
            damaged.append(error)
        else:
            return FoundSnapshot(zxid, tuple(damaged))
    return FoundSnapshot(0, tuple(damaged))


def _link(chain: int, head: bytes) -> int:
    return crc32c(_CRC.pack(chain) + head)
