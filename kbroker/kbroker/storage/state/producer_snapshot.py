"""Snapshots of the producer state: files `OFFSET.snapshot` with the state below that offset.

The files have Kafka's format: `int16 version 1 | uint32 CRC-32C of the rest | int32 count |
entries`. An entry is `int64 producer_id, int16 epoch, int32 last_sequence, int64 last_offset, int32
offset_delta, int64 timestamp, int32 coordinator_epoch, int64 current_txn_first_offset`.

Kafka stores only the newest batch of a producer. This broker stores all remembered batches, oldest
first, so that it detects the same duplicates after a restart. Kafka can read these files too: it
uses the last entry of each producer id.

A missing or damaged snapshot is ignored; more of the log is then replayed.
"""

import struct
from collections.abc import Sequence
from contextlib import suppress

from duolog_protocol.checksums import crc32c
from duolog_runtime.disk.files import Files

from ..file_names import SNAPSHOT_SUFFIX, file_name

ProducerEntry = tuple[int, int, int, int, int, int, int, int]
"""producer_id, producer_epoch, last_sequence, last_offset, offset_delta, timestamp_ms,
coordinator_epoch, current_txn_first_offset."""

_VERSION = 1
_PREFIX = struct.Struct(">hI")
_COUNT = struct.Struct(">i")
ENTRY = struct.Struct(">qhiqiqiq")


def snapshot_path(directory: str, offset: int) -> str:
    return f"{directory}/{file_name(offset, SNAPSHOT_SUFFIX)}"


def encode(entries: Sequence[bytes]) -> list[bytes]:
    """Return the pieces of a file. Each item of `entries` has one or more packed entries."""
    size_bytes = sum(map(len, entries))
    assert size_bytes % ENTRY.size == 0, size_bytes
    body = [_COUNT.pack(size_bytes // ENTRY.size), *entries]
    crc = 0
    for piece in body:
        crc = crc32c(piece, crc)
    return [_PREFIX.pack(_VERSION, crc), *body]


def decode(data: bytes) -> list[ProducerEntry] | None:
    """Decode a snapshot file. Returns None if it is damaged or has another version."""
    if len(data) < _PREFIX.size + _COUNT.size:
        return None
    version, crc = _PREFIX.unpack_from(data)
    body = data[_PREFIX.size :]
    if version != _VERSION or crc != crc32c(body):
        return None
    (count,) = _COUNT.unpack_from(body)
    if len(body) != _COUNT.size + count * ENTRY.size:
        return None
    # `list` would keep the other threads waiting until it has all entries.
    return [entry for entry in ENTRY.iter_unpack(body[_COUNT.size :])]


def write(files: Files, directory: str, offset: int, entries: Sequence[bytes]) -> str:
    """Write the snapshot at `offset`, not yet durable, and return its path. Raises OSError."""
    path = snapshot_path(directory, offset)
    pieces = encode(entries)
    file = files.open(path, create=True)
    try:
        file.pwritev(pieces, 0)
        file.truncate(sum(map(len, pieces)))
    finally:
        file.close()
    return path


def offsets(files: Files, directory: str) -> list[int]:
    """Return the offsets of the snapshots in a partition directory, ascending."""
    names = (name for name in files.list(directory) if name.endswith(SNAPSHOT_SUFFIX))
    stems = (name.removesuffix(SNAPSHOT_SUFFIX) for name in names)
    return sorted(int(stem) for stem in stems if len(stem) == 20 and stem.isdecimal())


def load_newest(
    files: Files, directory: str, *, at_most: int, at_least: int = 0
) -> tuple[int, list[ProducerEntry]] | None:
    """Return offset and entries of the newest valid snapshot in [at_least, at_most]."""
    for offset in reversed(offsets(files, directory)):
        if not at_least <= offset <= at_most:
            continue
        file = files.open(snapshot_path(directory, offset))
        try:
            entries = decode(file.pread(file.size(), 0))
        finally:
            file.close()
        if entries is not None:
            return offset, entries
    return None


def delete_between(files: Files, directory: str, *, above: int, below: int) -> None:
    """Delete the snapshots inside a compacted segment, because they no longer match its batches."""
    for offset in offsets(files, directory):
        if above < offset < below:
            with suppress(FileNotFoundError):
                files.unlink(snapshot_path(directory, offset))


def delete_outside(files: Files, directory: str, *, first: int, last: int) -> None:
    """Delete the producer snapshots whose offsets are outside [first, last].

    If that range has none, the newest snapshot below `first` stays.
    """
    found = offsets(files, directory)
    newest = max((offset for offset in found if offset <= last), default=None)
    for offset in found:
        if offset > last or (offset < first and offset != newest):
            with suppress(FileNotFoundError):
                files.unlink(snapshot_path(directory, offset))
