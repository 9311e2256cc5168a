"""The unit of zkserver's transaction log on disk: a group, which has the records of one append.

A group consists of these fields, in this order. `count` is the number of its records,
`previous_zxid` is the last zxid before the group, and `lengths` has the length of each record.

    group = marker crc body_length count previous_zxid last_zxid synced_position lengths records

This module owns the encoding of a group and the reading of one file's groups. `marker` is eight
random bytes, chosen for each file. No client knows them, so data inside a record cannot imitate a
group.

`synced_position` lets recovery distinguish a torn tail (a last write that a power loss has
interrupted) from damage: everything before that position was durable when the group was written
(FORMAT.md, "Torn tail or damage"). A group without records is called a trailer. An idle server
writes a trailer after its last group, to record in `synced_position` that this group is durable.
The next group overwrites the trailer.
"""

import struct
from collections.abc import Iterator, Sequence
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.disk.files import File

from ..wire.txns import zxid_of
from .file_header import HEADER_BYTES, MARKER_BYTES

_GROUP: Final = struct.Struct(">8sIIIQQQ")
_CHECKED: Final = struct.Struct(">IIQQQ")
_CRC: Final = struct.Struct(">I")
GROUP_HEADER_BYTES: Final = _GROUP.size
_CHECKED_START: Final = MARKER_BYTES + _CRC.size
MIN_RECORD_BYTES: Final = 8
"""Minimum size of a record: it starts with its zxid."""
MAX_GROUP_BYTES: Final = (1 << 32) - 1
_WINDOW_BYTES: Final = 256 * 1024


def group_bytes(records: Sequence[bytes]) -> int:
    """Return how many bytes an append of these records takes in a log file."""
    return GROUP_HEADER_BYTES + 4 * len(records) + sum(map(len, records))


def encode_group(
    marker: bytes,
    records: Sequence[bytes],
    previous_zxid: int,
    last_zxid: int,
    synced_position: int,
) -> list[bytes]:
    """Encode the records of one append, with header and checksum, as buffers to write in order."""
    sizes = list(map(len, records))
    body_bytes = 4 * len(sizes) + sum(sizes)
    assert body_bytes <= MAX_GROUP_BYTES, body_bytes
    checked = b"".join(
        [
            _CHECKED.pack(body_bytes, len(sizes), previous_zxid, last_zxid, synced_position),
            struct.pack(f">{len(sizes)}I", *sizes),
            *records,
        ]
    )
    return [marker + _CRC.pack(crc32c(checked)), checked]


class Group:
    """The records of one append, read from a log file with a valid checksum."""

    __slots__ = ("_body", "_count", "end", "last_zxid", "position", "previous_zxid", "synced")

    def __init__(self, position: int, header: tuple[int, int, int, int, int], body: bytes) -> None:
        self.position = position
        body_bytes, self._count, self.previous_zxid, self.last_zxid, self.synced = header
        self.end = position + GROUP_HEADER_BYTES + body_bytes
        """Position after the last byte of the group."""
        self._body = body

    @property
    def is_trailer(self) -> bool:
        """Whether this is a trailer: an empty group that marks the records before it as synced."""
        return self._count == 0

    def records(self, path: str) -> list[bytes]:
        """Return the records.

        Raises CorruptRecordError if the lengths are wrong or the zxids do not ascend to
        `last_zxid`.
        """
        body = self._body
        count = self._count
        position = 4 * count
        if position > len(body):
            raise CorruptRecordError(
                path, self.position, f"the record batch is too short for {count} records"
            )
        sizes = struct.unpack_from(f">{count}I", body)
        if position + sum(sizes) != len(body):
            text = "the record lengths do not add up to the size of their batch"
            raise CorruptRecordError(path, self.position, text)
        found = []
        zxid = self.previous_zxid
        for size in sizes:
            record = body[position : position + size]
            position += size
            if size < MIN_RECORD_BYTES or (own := zxid_of(record)) <= zxid:
                raise CorruptRecordError(
                    path, self.position, f"the zxid after {zxid:#x} is missing or out of order"
                )
            zxid = own
            found.append(record)
        if zxid != self.last_zxid:
            raise CorruptRecordError(
                path,
                self.position,
                f"the record batch ends at zxid {zxid:#x}, expected {self.last_zxid:#x}",
            )
        return found


class GroupReader:
    """Reads a log file one group (the records of one append) at a time, through a fixed buffer."""

    def __init__(self, file: File, marker: bytes) -> None:
        self._file = file
        self._marker = marker
        self._size = file.size()
        self._window = b""
        self._window_start = 0

    def groups(self, previous_zxid: int, position: int = HEADER_BYTES) -> Iterator[Group]:
        """Yield the record groups from `position` on, up to the first empty or invalid one.

        Raises CorruptRecordError if a valid group does not continue the previous one.
        """
        while (group := self.at(position)) is not None and not group.is_trailer:
            if group.previous_zxid != previous_zxid:
                raise CorruptRecordError(
                    self._file.path,
                    position,
                    f"the record batch follows zxid {group.previous_zxid:#x}, but the previous "
                    f"batch ends at {previous_zxid:#x}: records are missing",
                )
            yield group
            position = group.end
            previous_zxid = group.last_zxid

    def at(self, position: int) -> Group | None:
        """Return the group at `position`, None if no complete and valid group is there."""
        header = self._bytes(position, GROUP_HEADER_BYTES)
        if len(header) < GROUP_HEADER_BYTES or not header.startswith(self._marker):
            return None
        _, crc, *fields = _GROUP.unpack(header)
        body_bytes, count, previous_zxid, last_zxid, synced = fields
        if body_bytes > self._size - position - GROUP_HEADER_BYTES:
            return None
        body = self._bytes(position + GROUP_HEADER_BYTES, body_bytes)
        if crc32c(header[_CHECKED_START:] + body) != crc:
            return None
        return Group(position, (body_bytes, count, previous_zxid, last_zxid, synced), body)

    def check_tail(self, end: int) -> None:
        """Raise CorruptRecordError if the invalid bytes at `end` are damage, not a torn write."""
        proof = self.later_proof(end)
        if proof is not None:
            raise CorruptRecordError(
                self._file.path,
                end,
                f"this record batch is invalid, but the batch at byte {proof.position} shows that "
                f"everything before byte {proof.synced} had been synced to disk",
            )

    def ends_cleanly(self, end: int) -> bool:
        """Return whether the file has only zeros after byte `end`, apart from an optional trailer.

        The trailer is a group without records, which marks the records before it as synced.
        """
        trailer = self.at(end)
        return self.is_blank(end if trailer is None else trailer.end)

    def later_proof(self, position: int) -> Group | None:
        """Search the rest of the file for proof that the byte at `position` had been synced.

        Each group (the records of one append) stores how far the file was synced when it was
        written. Returns the first group that proves it, or None. Without such proof, invalid data
        at `position` may be a torn write rather than damage.
        """
        search = position + 1
        while search < self._size:
            window = self._file.pread(_WINDOW_BYTES, search)
            found = window.find(self._marker)
            if found < 0:
                if search + len(window) >= self._size:
                    return None
                search += len(window) - MARKER_BYTES + 1
                continue
            group = self.at(search + found)
            if group is not None and group.synced > position:
                return group
            search += found + 1
        return None

    def is_blank(self, position: int) -> bool:
        """Return whether the file has only zeros from `position` to its end."""
        while position < self._size:
            window = self._file.pread(_WINDOW_BYTES, position)
            if window.count(0) != len(window):
                return False
            position += len(window)
        return True

    def _bytes(self, position: int, size_bytes: int) -> bytes:
        start = position - self._window_start
        if start < 0 or start + size_bytes > len(self._window):
            if size_bytes > _WINDOW_BYTES:
                return self._file.pread(size_bytes, position)
            self._window = self._file.pread(_WINDOW_BYTES, position)
            self._window_start = position
            start = 0
        return self._window[start : start + size_bytes]
