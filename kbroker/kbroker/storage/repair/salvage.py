"""Reads the valid batches from segment files that may be damaged, and skips the invalid bytes.

The broker uses this for records that it has moved out of a log (see the module `set_aside`): to
show them to an operator, and to count those that the live log lacks. The functions use no index and
no open log, so any thread may call them. They raise OSError.
"""

import re
from bisect import bisect_right
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Final

from duolog_protocol.batches.batch_headers import HEADER_BYTES, BatchHeader
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File, Files

from ..file_names import LOG_SUFFIX, file_name, segment_bases
from ..index import MAX_RELATIVE_OFFSET
from ..scan import VERIFY_CHUNK_BYTES, read_batches, scan_headers
from .set_aside_rules import Position, first_kept_offset

_LIKE_HEADER: Final = re.compile(rb"(?<=\0\0.{14})\x02", re.DOTALL)
"""The magic byte of a batch whose offset is below 2^48."""
_MAGIC_POSITION: Final = 16


class SalvagedBatch(NamedTuple):
    """A valid batch in a file."""

    header: BatchHeader
    position: int
    data: memoryview


def valid_batches(file: File, position: int, start_offset: int) -> Iterator[SalvagedBatch]:
    """Yield the batches with a right checksum from `position` on, also those after damage."""
    size_bytes = file.size()
    found: int | None = position
    while found is not None:
        position = found
        for data, at, header in read_batches(file, position, size_bytes):
            yield SalvagedBatch(header, position, memoryview(data)[at : at + header.size_bytes])
            position += header.size_bytes
        found = _next_header(file, position, size_bytes, start_offset)


def _next_header(file: File, position: int, size_bytes: int, start_offset: int) -> int | None:
    """Return the position of the first plausible header after the invalid bytes at `position`."""
    step_bytes = VERIFY_CHUNK_BYTES - HEADER_BYTES
    for start in range(position + 1, size_bytes - HEADER_BYTES + 1, step_bytes):
        chunk = file.pread(min(VERIFY_CHUNK_BYTES, size_bytes - start), start)
        for match in _LIKE_HEADER.finditer(chunk):
            at = match.start() - _MAGIC_POSITION
            offset = int.from_bytes(chunk[at : at + 8])
            if 0 <= offset - start_offset <= MAX_RELATIVE_OFFSET and any(
                scan_headers(file, start + at, size_bytes, chunk_bytes=HEADER_BYTES)
            ):
                return start + at
    return None


def batches_in(files: Files, directory: str, offset: int = 0) -> Generator[SalvagedBatch]:
    """Yield the valid batches of a directory that end after `offset`."""
    bases = segment_bases(files.list(directory))
    for base in bases[max(bisect_right(bases, offset) - 1, 0) :]:
        with closing(files.open(f"{directory}/{file_name(base, LOG_SUFFIX)}")) as file:
            position = _skip_below(file, offset) if offset > base else 0
            for batch in valid_batches(file, position, base):
                if batch.header.next_offset > offset:
                    yield batch


def _skip_below(file: File, offset: int) -> int:
    """Return a file position from which a scan finds all batches that end after `offset`."""
    found = 0
    for position, header in scan_headers(file, 0, file.size(), chunk_bytes=VERIFY_CHUNK_BYTES):
        if header.base_offset > offset:
            break
        found = position
    return found


def batch_at(files: Files, directory: str, offset: int) -> bytes | None:
    """Return the valid batch that begins at `offset`, if the directory has one."""
    with closing(batches_in(files, directory, offset)) as batches:
        found = next(batches, None)
    return bytes(found.data) if found and found.header.base_offset == offset else None


def first_offset_after(files: Files, directory: str, deleted_before: Position) -> int | None:
    """Return the first offset in a directory that survives DeleteRecords; None if none does.

    A directory without any valid batch is kept, because the offsets of its records are unknown.
    """

    def kept_offsets(base: int) -> Generator[int | None]:
        with closing(files.open(f"{directory}/{file_name(base, LOG_SUFFIX)}")) as file:
            for header, _, _ in valid_batches(file, 0, base):
                first = Position(header.leader_epoch, header.base_offset)
                yield first_kept_offset(first, header.next_offset, deleted_before)

    found: int | None = 0
    for base in reversed(segment_bases(files.list(directory))):
        with closing(kept_offsets(base)) as offsets:
            first = next(offsets, -1)
            if first is None:  # all earlier segments are deleted too
                return next((each for each in offsets if each is not None), found or None)
            found = found if first < 0 else first
    return found


class Cursor(NamedTuple):
    """A place in the segments of a directory."""

    base_offset: int
    position: int


def read_page(
    files: Files, directory: str, start: Cursor, max_bytes: int, start_offset: int = 0
) -> tuple[bytes, Cursor | None]:
    """Return up to `max_bytes` of valid batches from a directory, beginning at the cursor `start`.

    Also returns the cursor for the next page, or None after the last page. Batches below
    `start_offset` are skipped. A page has at least one batch, even if that exceeds `max_bytes`.
    """
    page = bytearray()
    for base in segment_bases(files.list(directory)):
        if base < start.base_offset:
            continue
        with closing(files.open(f"{directory}/{file_name(base, LOG_SUFFIX)}")) as file:
            position = start.position if base == start.base_offset else 0
            for batch in valid_batches(file, position, base):
                if batch.header.next_offset <= start_offset:
                    continue
                if page and len(page) + len(batch.data) > max_bytes:
                    return bytes(page), Cursor(base, batch.position)
                page += batch.data
    return bytes(page), None
