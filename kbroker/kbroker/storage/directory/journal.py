"""The journal: a write-ahead file that makes small appends to many logs durable with one write.

Every batch is written to its segment at once, without a sync. The journal holds a durable copy
until the segment is synced. After a power failure, the function `replay` writes the copies into the
segments.

Each entry of the journal refers to its segment by a random token. The token is valid while an empty
*token file* with that name lies beside the segment. A log deletes the token file before it
truncates or compacts the segment, which invalidates all entries for it. Replaying a valid entry is
therefore always safe, however old it is, and the journal's two files can be overwritten without
being cleared.

Source: the journal of Apache BookKeeper. `FORMAT.md` describes the file format.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from struct import Struct
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_runtime.disk.files import Buffer, File, Files

from ..file_names import LOG_SUFFIX, TOKEN_FILE_NAME, file_name, segment_bases, token_file_name
from ..scan import read_batches
from ..segment import Segment

FILE_NAMES: Final = ("journal.0", "journal.1")
ENTRY: Final = Struct(">QII")
"""Token, position in the segment, size of the data that follows."""
_FRAME: Final = Struct(">II")
"""Size and CRC-32C of the entries that follow."""
_GROWTH_STEPS: Final = 64
_SHORT_BYTES: Final = 256 * 1024


class TokenFile:
    """An empty file beside a segment, whose name has the token of the segment's journal entries.

    After a crash, those entries are replayed only if this file exists. Recovery then deletes it
    with all other `.tmp` files.
    """

    __slots__ = ("path", "segment", "token")

    def __init__(self, directory: str, segment: Segment, token: int) -> None:
        self.segment = segment
        # With a fixed seed, an earlier process can have left a file with the same token.
        self.token = token = token ^ crc32c(segment.path.encode())
        self.path = f"{directory}/{token_file_name(segment.base_offset, token)}"


class JournalFile:
    """One of the journal's two files. The first write creates it."""

    def __init__(self, files: Files, directory: str, name: str, capacity_bytes: int) -> None:
        self._files = files
        self._directory = directory
        self._path = f"{directory}/{name}"
        self._capacity_bytes = capacity_bytes
        self._file: File | None = None
        self._position = 0
        self._size_bytes = 0

    @property
    def is_full(self) -> bool:
        return self._position >= self._capacity_bytes

    def is_short(self, entries: Sequence[Buffer]) -> bool:
        """Return whether these entries are quick to write: small, and not growing the file."""
        size_bytes = _FRAME.size + sum(map(len, entries))
        return size_bytes <= min(_SHORT_BYTES, self._size_bytes - self._position)

    def rewind(self) -> None:
        """Write from the start again. The segments of all entries must be synced."""
        self._position = 0

    def write(self, entries: Sequence[Buffer]) -> None:
        """Append entries durably; blocking. Raises OSError."""
        if not entries:
            return  # an empty frame would end the file
        if self._file is None:
            self._file = self._files.open(self._path, create=True)
        body = b"".join(entries)
        pieces = [_FRAME.pack(len(body), crc32c(body)), body]
        end = self._position + _FRAME.size + len(body)
        size_bytes = self._size_bytes
        if end > size_bytes:
            # A write that does not extend its file becomes durable in half the time.
            pieces.append(bytes(self._capacity_bytes // _GROWTH_STEPS))
            size_bytes = end + len(pieces[-1])
        self._file.pwritev_durably(pieces, self._position)
        if not self._size_bytes:
            self._files.sync_dir(self._directory)
        self._position, self._size_bytes = end, size_bytes


def replay(files: Files, directory: str, log_directories: Iterable[str]) -> dict[str, int]:
    """Copy the entries into their segments; blocking. Raises OSError.

    Returns the path of each such segment, with the number of bytes that it had lost. The caller
    syncs all of them, and then calls `remove`.
    """
    entries: dict[int, list[tuple[int, bytearray]]] = {}
    for path in _existing_paths(files, directory):
        with closing(files.open(path)) as file:
            for token, position, data in _decode(file.pread(file.size(), 0)):
                runs = entries.setdefault(token, [])
                if runs and runs[-1][0] + len(runs[-1][1]) == position:
                    runs[-1][1].extend(data)
                else:
                    runs.append((position, bytearray(data)))
    restored_bytes: Counter[str] = Counter()
    for each in log_directories if entries else ():
        for token, path in _token_files(files, each):
            if token in entries and files.exists(path):  # else retention has deleted the segment
                present_path = _present_path(files, path)
                with closing(files.open(present_path)) as file:
                    restored_bytes[present_path] += _restore(file, entries[token])
    return restored_bytes


def remove(files: Files, directory: str) -> None:
    """Delete the journal, durably, after all segments were synced. Raises OSError."""
    paths = _existing_paths(files, directory)
    for path in paths:
        files.unlink(path)
    if paths:
        files.sync_dir(directory)


def _existing_paths(files: Files, directory: str) -> list[str]:
    return [path for name in FILE_NAMES if files.exists(path := f"{directory}/{name}")]


def _decode(content: bytes) -> Iterator[tuple[int, int, memoryview]]:
    """Yield token, position and data of the entries before the first invalid frame."""
    view, at = memoryview(content), 0
    while at + _FRAME.size <= len(view):
        size_bytes, crc = _FRAME.unpack_from(view, at)
        at += _FRAME.size
        end = at + size_bytes
        if not size_bytes or end > len(view) or crc32c(view[at:end]) != crc:
            return
        while at + ENTRY.size <= end:
            token, position, size_bytes = ENTRY.unpack_from(view, at)
            at += ENTRY.size + size_bytes
            yield token, position, view[at - size_bytes : at]


def _token_files(files: Files, directory: str) -> Iterator[tuple[int, str]]:
    """Yield the token of each token file in the directory of a log, and the path of its segment."""
    with suppress(NotADirectoryError):
        for name in files.list(directory):
            if found := TOKEN_FILE_NAME.fullmatch(name):
                yield int(found[2], 16), f"{directory}/{found[1]}{LOG_SUFFIX}"


def _present_path(files: Files, path: str) -> str:
    """Return the file that really holds the segment `path`, judged by its first batch.

    Somebody may have exchanged the names of two segment files. Replaying the journal by name alone
    would then overwrite the records of the other segment.
    """
    directory, _, name = path.rpartition("/")
    base_offset = int(name.removesuffix(LOG_SUFFIX))
    bases = segment_bases(files.list(directory))
    next_base = min([each for each in bases if each > base_offset], default=1 << 63)
    for each in [base_offset, *bases]:
        candidate = f"{directory}/{file_name(each, LOG_SUFFIX)}"
        first_offset = _first_offset(files, candidate)
        # A follower of a compacted log can begin a segment with a later offset.
        if first_offset is not None and base_offset <= first_offset < next_base:
            return candidate
    return path  # its first batch is damaged, or only in the journal


def _first_offset(files: Files, path: str) -> int | None:
    """Return the offset of the first batch in a file; None if that batch is not valid."""
    with closing(files.open(path)) as file:
        for _, _, header in read_batches(file, 0, file.size(), chunk_bytes=4096):
            return header.base_offset
    return None


def _restore(file: File, runs: Sequence[tuple[int, bytearray]]) -> int:
    restored_bytes = 0
    for position, data in runs:
        if file.pread(len(data), position) != data:
            file.pwrite(data, position)
            restored_bytes += len(data)
    return restored_bytes
