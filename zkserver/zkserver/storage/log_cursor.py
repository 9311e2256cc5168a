"""Reads the durable records of a log in order while the log grows.

This module owns the position in the log and one open file. Use its cursor only between appends, and
only on the thread for disk operations, which also writes the log. The cursor never reads a record
that is not durable. So a record that it cannot read means that the log is damaged, not that a write
is in progress.
"""

from collections import deque
from collections.abc import Iterator

from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.disk.files import File

from .file_header import HEADER_BYTES
from .groups import Group, GroupReader
from .txnlog import TxnLog


class LogCursor:
    """A read position in a log. The owner must close it."""

    def __init__(self, log: TxnLog, zxid: int) -> None:
        """Start after `zxid`, which is the zxid of a record, or later than all records."""
        self.zxid = zxid
        """Zxid of the last record read."""
        self._log = log
        self._base = 0
        """The zxid in the open log file's name: the last zxid before its first record."""
        self._file: File | None = None
        self._marker = b""
        self._position = HEADER_BYTES
        """Byte position of the next group (the records of one append) in the open file."""
        self._group_zxid = 0
        """Last zxid of the record group that was most recently read from the file."""
        self._left: deque[bytes] = deque()
        """Records that were read from the file, but that `read` has not returned yet."""

    def read(self, max_bytes: int) -> tuple[list[bytes], bool]:
        """Return the next records, and whether the cursor has reached the last durable record.

        The total size may exceed `max_bytes` by a part of the last record. Raises
        CorruptRecordError, also if the next records have been purged; DataDirectoryError, OSError.
        """
        records: list[bytes] = []
        size = 0
        groups: Iterator[Group] | None = None
        left = self._left
        while size < max_bytes and self.zxid < self._log.durable_zxid:
            if not left:
                # Each call makes its own reader: an older reader may have buffered stale bytes.
                groups = self._next_group(groups)
                continue
            record = left.popleft()
            self.zxid = int.from_bytes(record[:8], "big")
            size += len(record)
            records.append(record)
        return records, self.zxid >= self._log.durable_zxid

    def close(self) -> None:
        """Close the open file. Idempotent."""
        file, self._file = self._file, None
        if file is not None:
            file.close()

    def _next_group(self, groups: Iterator[Group] | None) -> Iterator[Group]:
        """Read the next group (the records of one append) into `_left`, or open the next file.

        Return the iterator over the groups that follow.
        """
        file = self._file
        if file is None:
            file = self._open()
        if groups is None:
            groups = GroupReader(file, self._marker).groups(self._group_zxid, self._position)
        group = next(groups, None)
        if group is not None:
            self._position, self._group_zxid = group.end, group.last_zxid
            if group.last_zxid > self.zxid:
                zxid = self.zxid
                self._left += (
                    each
                    for each in group.records(file.path)
                    if int.from_bytes(each[:8], "big") > zxid
                )
            return groups
        base, position = self._base, self._position
        self.close()
        file = self._open()
        if self._base == base or self._group_zxid != self.zxid:
            text = f"the records after zxid {self.zxid:#x} are damaged or missing"
            raise CorruptRecordError(file.path, position, text)
        return GroupReader(file, self._marker).groups(self._group_zxid, self._position)

    def _open(self) -> File:
        """Open the file that contains the record after `zxid`."""
        self._base, self._file, self._marker = self._log.open_after(self.zxid)
        self._position, self._group_zxid = HEADER_BYTES, self._base
        return self._file
