"""The files `checkpoint-OFFSET.tmp`, each with the state of one log below that offset.

Recovery and truncation continue from a *log checkpoint*, instead of reading a whole segment. The
module `checkpoint_writer` decides when a log gets one. `FORMAT.md` describes the file format.

A checkpoint is never synced, and the log never depends on it. A file that is damaged, or does not
match its segment, is ignored. A checkpoint is deleted before its log can get other batches below
its offset. Earlier releases do that too, because they delete all `.tmp` files of a log at the
start.
"""

from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from struct import Struct
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from ..directory.text_files import write_atomically
from ..file_names import CHECKPOINT_NAME, checkpoint_name
from ..scan import scan_headers
from ..segment import Segment

_VERSION: Final = 1
_PREFIX: Final = Struct(">hI")
_FIELDS: Final = Struct(">qqIIIiIIIIq")


class LastBatch(NamedTuple):
    """Identifies the batch that ends at the offset of a checkpoint."""

    position: int
    crc: int
    leader_epoch: int


NO_BATCH: Final = LastBatch(position=0, crc=0, leader_epoch=-1)
"""The last batch of an empty segment."""


class IndexPrefix(NamedTuple):
    """Size and checksum of an index at a checkpoint. The index file may have grown since."""

    size_bytes: int
    crc: int


class LogCheckpoint(NamedTuple):
    """The state of a log when it ended at `end_offset`."""

    end_offset: int
    base_offset: int
    size_bytes: int
    """Base offset and size of the segment that was active."""
    last_batch: LastBatch
    offset_index: IndexPrefix
    time_index: IndexPrefix
    last_aborted_offset: int
    """Offset of the marker of the last aborted transaction; -1 if there is none."""
    producers: bytes
    """The result of `ProducerTracker.pack`."""

    def matches(self, segment: Segment) -> bool:
        """Return whether a segment has the last batch of this checkpoint. Raises OSError."""
        if segment.base_offset != self.base_offset:
            return False
        if not self.size_bytes:
            return True
        if segment.file.size() < self.size_bytes:
            return False
        for position, header in scan_headers(
            segment.file, self.last_batch.position, self.size_bytes
        ):
            found = LastBatch(position, header.crc, header.leader_epoch)
            return found == self.last_batch and header.next_offset == self.end_offset
        return False


def checkpoint_path(directory: str, offset: int) -> str:
    return f"{directory}/{checkpoint_name(offset)}"


def is_checkpoint(name: str) -> bool:
    """Return whether a file in the directory of a log is a checkpoint."""
    return CHECKPOINT_NAME.fullmatch(name) is not None


def encode(checkpoint: LogCheckpoint) -> bytes:
    fields = _FIELDS.pack(
        checkpoint.end_offset,
        checkpoint.base_offset,
        checkpoint.size_bytes,
        *checkpoint.last_batch,
        *checkpoint.offset_index,
        *checkpoint.time_index,
        checkpoint.last_aborted_offset,
    )
    body = fields + checkpoint.producers
    return _PREFIX.pack(_VERSION, crc32c(body)) + body


def decode(data: bytes) -> LogCheckpoint | None:
    """Decode a checkpoint file. Returns None if it is damaged or has another version."""
    body = memoryview(data)[_PREFIX.size :]
    if len(body) < _FIELDS.size or _PREFIX.unpack_from(data) != (_VERSION, crc32c(body)):
        return None
    fields = _FIELDS.unpack_from(body)
    return LogCheckpoint(
        end_offset=fields[0],
        base_offset=fields[1],
        size_bytes=fields[2],
        last_batch=LastBatch(*fields[3:6]),
        offset_index=IndexPrefix(*fields[6:8]),
        time_index=IndexPrefix(*fields[8:10]),
        last_aborted_offset=fields[10],
        producers=bytes(body[_FIELDS.size :]),
    )


def write(files: Files, directory: str, checkpoint: LogCheckpoint) -> None:
    """Write a checkpoint without a sync. Raises OSError."""
    path = checkpoint_path(directory, checkpoint.end_offset)
    write_atomically(files, path, encode(checkpoint), durably=False)


def offsets(files: Files, directory: str) -> list[int]:
    """Return the offsets of the checkpoints in the directory of a log, ascending."""
    matches = map(CHECKPOINT_NAME.fullmatch, files.list(directory))
    return sorted(int(each[1]) for each in matches if each is not None)


def load_newest(
    files: Files, directory: str, segments: Sequence[Segment], *, at_least: int, at_most: int
) -> LogCheckpoint | None:
    """Return the newest valid checkpoint in [at_least, at_most] that matches one of `segments`."""
    for offset in reversed(offsets(files, directory)):
        if not at_least <= offset <= at_most:
            continue
        checkpoint = decode(_read(files, checkpoint_path(directory, offset)))
        if checkpoint is None or checkpoint.end_offset != offset:
            continue
        if any(map(checkpoint.matches, segments)):
            return checkpoint
    return None


def read_index(files: Files, path: str, prefix: IndexPrefix) -> bytes | None:
    """Return the entries of an index at a checkpoint; None if its file does not have them."""
    data = _read(files, path)[: prefix.size_bytes]
    if IndexPrefix(len(data), crc32c(data)) != prefix:
        return None
    return data


def extend_index(files: Files, path: str, entries: bytes) -> IndexPrefix:
    """Make an index file begin with `entries`, without a sync. Raises OSError.

    The file never becomes shorter, because the event loop can seal the segment at the same time.
    """
    with closing(files.open(path, create=True)) as file:
        stored = file.pread(len(entries), 0)
        position = len(stored) if entries.startswith(stored) else 0
        if position < len(entries):
            file.pwrite(entries[position:], position)
    return IndexPrefix(len(entries), crc32c(entries))


def delete(files: Files, directory: str, deleted: Iterable[int]) -> None:
    """Delete a log's checkpoint files for the offsets `deleted`, without a sync. Raises OSError."""
    for offset in deleted:
        with suppress(FileNotFoundError):
            files.unlink(checkpoint_path(directory, offset))


def delete_above(files: Files, directory: str, offset: int) -> bool:
    """Delete the checkpoints above `offset`, durably. Returns whether there were any."""
    outdated = [each for each in offsets(files, directory) if each > offset]
    if outdated:
        delete(files, directory, outdated)
        files.sync_dir(directory)
    return bool(outdated)


def _read(files: Files, path: str) -> bytes:
    """Return the content of a file; a missing file counts as empty."""
    try:
        with closing(files.open(path)) as file:
            return file.pread(file.size(), 0)
    except FileNotFoundError:
        return b""
