"""Finds and reads Apache ZooKeeper's files: snapshots, also compressed, and transaction logs.

The first line below gives the names of the files. The other two give the layout of a log file, in
which `*` means any number of repetitions, and quoted text stands for those bytes.

    snapshot.<zxid>[.gz|.snappy]     log.<zxid of its first record>
    log    = "ZKLG" version dbid frame* zeros
    frame  = adler32 i64, length i32, record, "B"

This module owns the selection of files, decompression, and the rules for the end of a log. It never
writes. The files are untrusted: memory use is limited by the size of the files, and by one block
for compressed files. Source: `FileTxnSnapLog`, `FileTxnLog`, `SnapStream`, snappy-java's
`SnappyOutputStream`.
"""

import re
import struct
import zlib
from collections.abc import Callable, Iterator
from typing import Final

from duolog_protocol.batches.compression import Codec, DecompressionError, decompress
from duolog_protocol.errors import CorruptRecordError, DataDirectoryError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File, Files

from .zookeeper_format import (
    FILE_HEADER,
    LOG_MAGIC,
    ForeignTxn,
    JuteReader,
    SnapshotDecoder,
    check_file_header,
    decode_txn,
)

VERSION_FOLDER: Final = "version-2"
ACCEPTED_EPOCH: Final = "acceptedEpoch"
CURRENT_EPOCH: Final = "currentEpoch"

_CHUNK_BYTES: Final = 256 * 1024
_MAX_BLOCK_BYTES: Final = 16 * 1024 * 1024
_SNAPSHOT_NAME: Final = re.compile(r"snapshot\.([0-9a-f]{1,16})(\.gz|\.snappy)?")
_LOG_NAME: Final = re.compile(r"log\.([0-9a-f]{1,16})")
_SNAPPY_HEADER: Final = b"\x82SNAPPY\x00" + (1).to_bytes(4, "big") * 2
_GZIP_WINDOW: Final = 16 + zlib.MAX_WBITS
_FRAME: Final = struct.Struct(">qi")
_FRAME_END: Final = b"B"
_NEXT_FRAME: Final = _FRAME_END + bytes(4)
"""End of a frame and the upper half of the next frame's checksum, which is always 0."""


class SnapshotFile(NamedTuple):
    """The name of a snapshot file and its parts."""

    zxid: int
    """The snapshot has all changes up to this zxid, and possibly some later ones (it is fuzzy)."""
    name: str
    suffix: str


class LogFile(NamedTuple):
    """The name of a log file and its zxid."""

    zxid: int
    """Zxid of the first record."""
    name: str


def data_folder(files: Files, directory: str) -> str:
    """Return the folder with the files: `version-2` in `directory` if it exists, or `directory`."""
    inner = f"{directory.rstrip('/')}/{VERSION_FOLDER}"
    return inner if files.exists(inner) else directory.rstrip("/") or "/"


def snapshot_files(files: Files, folder: str) -> list[SnapshotFile]:
    """Return the snapshots in a folder, newest first."""
    found = [
        SnapshotFile(int(match[1], 16), name, match[2] or "")
        for name in files.list(folder)
        if (match := _SNAPSHOT_NAME.fullmatch(name))
    ]
    return sorted(found, reverse=True)


def log_files(files: Files, folder: str) -> list[LogFile]:
    """Return the logs in a folder, oldest first."""
    return sorted(
        LogFile(int(match[1], 16), name)
        for name in files.list(folder)
        if (match := _LOG_NAME.fullmatch(name))
    )


def read_epoch(files: Files, folder: str, name: str) -> int:
    """Read an epoch file, a decimal number; 0 if it is missing, as on a standalone server."""
    path = f"{folder}/{name}"
    if not files.exists(path):
        return 0
    file = files.open(path)
    try:
        raw = file.pread(32, 0).strip()
    finally:
        file.close()
    if not re.fullmatch(rb"[0-9]{1,10}", raw) or int(raw) >= 1 << 31:
        raise CorruptRecordError(path, 0, f"{raw!r} is not an epoch")
    return int(raw)


def open_snapshot(files: Files, folder: str, found: SnapshotFile) -> SnapshotDecoder:
    """Open a snapshot. The file is closed when the decoder has read it or is discarded.

    Raises CorruptRecordError, also during the iteration over its nodes.
    """
    path = f"{folder}/{found.name}"
    chunks = _chunks(files.open(path))
    if found.suffix == ".gz":
        chunks = _gunzip(chunks, path)
    elif found.suffix == ".snappy":
        chunks = _unsnappy(chunks, path)
    return SnapshotDecoder(path, chunks)


def _chunks(file: File) -> Iterator[bytes]:
    try:
        position = 0
        while chunk := file.pread(_CHUNK_BYTES, position):
            yield chunk
            position += len(chunk)
    finally:
        file.close()


def _gunzip(chunks: Iterator[bytes], path: str) -> Iterator[bytes]:
    unpacker = zlib.decompressobj(_GZIP_WINDOW)
    position = 0
    try:
        for chunk in chunks:
            if unpacker.eof:
                raise CorruptRecordError(
                    path, position, "there are unexpected bytes after the gzip data"
                )
            position += len(chunk)
            piece = unpacker.decompress(chunk, _CHUNK_BYTES)
            while piece:
                yield piece
                piece = unpacker.decompress(unpacker.unconsumed_tail, _CHUNK_BYTES)
    except zlib.error as error:
        raise CorruptRecordError(path, position, f"the gzip data is damaged: {error}") from error
    if not unpacker.eof or unpacker.unused_data:
        text = "the gzip data is incomplete or followed by more bytes"
        raise CorruptRecordError(path, position, text)


def _unsnappy(chunks: Iterator[bytes], path: str) -> Iterator[bytes]:
    reader = JuteReader(path, chunks)
    header = reader.take(len(_SNAPPY_HEADER))
    if header[:8] != _SNAPPY_HEADER[:8]:
        raise CorruptRecordError(path, 0, "the file does not start with the snappy header")
    while reader.left(1):
        position = reader.position
        raw_size = reader.take(4)
        size = int.from_bytes(raw_size, "big")
        if not 0 < size <= _MAX_BLOCK_BYTES:
            text = f"snappy block size {size} is out of range (1 to {_MAX_BLOCK_BYTES})"
            raise CorruptRecordError(path, position, text)
        block = reader.take(size)
        try:
            yield decompress(Codec.SNAPPY, _SNAPPY_HEADER + raw_size + block, _MAX_BLOCK_BYTES)
        except DecompressionError as error:
            raise CorruptRecordError(path, position, str(error)) from error


class LogReader:
    """Reads the records of one log file in order."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._path = file.path
        self._size = file.size()
        self._window = b""
        self._window_start = 0
        self.torn_at: int | None = None
        """Position of an incomplete last record; None if there is none. Set after `txns` ends."""

    def txns(self) -> Iterator[ForeignTxn]:
        """Yield the records. Raises CorruptRecordError.

        The log ends, as in ZooKeeper, at zeros, at the end of the file, or at an incomplete record.
        A complete record after an incomplete one means that the log is damaged.
        """
        if self._is_blank(0):  # the machine stopped right after the file was created
            return
        header = self._bytes(0, FILE_HEADER.size)
        check_file_header(JuteReader(self._path, (), window=header), LOG_MAGIC)
        position = FILE_HEADER.size
        while (record := self._record_at(position, strict=True)) is not None:
            start = position + _FRAME.size
            yield decode_txn(self._path, position, record, start)
            position = start + len(record) + 1
        if self._is_blank(position):
            return
        later = self._whole_record_after(position)
        if later is not None:
            raise CorruptRecordError(
                self._path,
                position,
                f"the record is invalid, but a valid one follows at byte {later}",
            )
        self.torn_at = position

    def _record_at(self, position: int, *, strict: bool) -> bytes | None:
        head = self._bytes(position, _FRAME.size)
        if len(head) < _FRAME.size:
            return None
        checksum, size = _FRAME.unpack(head)
        start = position + _FRAME.size
        if not 0 < size < self._size - start:
            return None
        raw = self._bytes(start, size + 1)
        if not raw.endswith(_FRAME_END):
            return None
        record = raw[:-1]
        if zlib.adler32(record) != checksum:
            if strict:
                raise CorruptRecordError(
                    self._path, position, f"the checksum of a record of {size} bytes is wrong"
                )
            return None
        return record

    def _whole_record_after(self, position: int) -> int | None:
        """Return the position of the next valid record after `position`, None if there is none."""
        search = position
        while search < self._size:
            window = self._file.pread(_CHUNK_BYTES, search)
            found = window.find(_NEXT_FRAME)
            if found < 0:
                if search + len(window) >= self._size:
                    return None
                search += len(window) - len(_NEXT_FRAME) + 1
                continue
            start = search + found + 1
            if self._record_at(start, strict=False) is not None:
                return start
            search = start
        return None

    def _is_blank(self, position: int) -> bool:
        while position < self._size:
            window = self._file.pread(_CHUNK_BYTES, position)
            if window.count(0) != len(window):
                return False
            position += len(window)
        return True

    def _bytes(self, position: int, size: int) -> bytes:
        start = position - self._window_start
        if start < 0 or start + size > len(self._window):
            if size > _CHUNK_BYTES:
                return self._file.pread(size, position)
            self._window = self._file.pread(_CHUNK_BYTES, position)
            self._window_start = position
            start = 0
        return self._window[start : start + size]


def read_log(
    files: Files, folder: str, found: LogFile, on_torn: Callable[[str, int], None]
) -> Iterator[ForeignTxn]:
    """Yield the records of a log file.

    `on_torn(path, position)` is called if the last record is incomplete. Raises
    CorruptRecordError, also if the first record does not have the zxid in the file name.
    """
    file = files.open(f"{folder}/{found.name}")
    try:
        reader = LogReader(file)
        first = True
        for txn in reader.txns():
            if first and txn.zxid != found.zxid:
                raise CorruptRecordError(
                    file.path,
                    txn.position,
                    f"the first record has zxid {txn.zxid:#x}, but the file name says "
                    f"{found.zxid:#x}",
                )
            first = False
            yield txn
        if reader.torn_at is not None:
            on_torn(file.path, reader.torn_at)
    finally:
        file.close()


def logs_after(files: Files, folder: str, zxid: int) -> list[LogFile]:
    """Return the logs that may contain records after `zxid`, oldest first."""
    found = log_files(files, folder)
    first = 0
    for index, each in enumerate(found):
        if each.zxid <= zxid + 1:
            first = index
    return found[first:]


def require_snapshots(files: Files, folder: str) -> list[SnapshotFile]:
    """Return the snapshots, newest first. Raises DataDirectoryError if there are none."""
    found = snapshot_files(files, folder)
    if not found:
        raise DataDirectoryError(
            f"{folder} has no ZooKeeper snapshot (snapshot.<zxid>, here or in {VERSION_FOLDER})"
        )
    return found
