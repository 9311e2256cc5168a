"""Reads a transaction log without changing it, and reports how it ends.

This is the read-only counterpart of `TxnLog.recover`: it calls the same checks to tell an
incomplete last write from damage, but never truncates, syncs or appends. It can also read while a
server appends. The offline tools use it, also to read a damaged log up to the damage.
"""

from collections.abc import Iterator
from typing import Final

from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.disk.files import Files

from ..storage.file_header import HEADER_BYTES, Identity
from ..storage.groups import Group, GroupReader
from ..storage.txnlog import check_no_gap, check_reaches, log_files, log_name, open_log
from ..wire.txns import zxid_of

_MAX_REREADS: Final = 100


class LogScan:
    """Reads one log file. Iterate over `groups` once; then the attributes describe the file."""

    def __init__(
        self,
        files: Files,
        path: str,
        identity: Identity | None,
        *,
        base: int | None = None,
        live: bool = False,
    ) -> None:
        """Open the file and check its header.

        `identity` is the expected one; None accepts any. `base` is the zxid in the file name.
        `live`: a server may append at the same time, so an incomplete group may be complete when
        it is read again. Raises CorruptRecordError, DataDirectoryError, OSError.
        """
        self.path = path
        self._live = live
        self._file, self.base, self._marker = open_log(files, path, identity, base)
        self.last_zxid = self.base
        """Last zxid of the groups read so far."""
        self.end = HEADER_BYTES
        """Position after the groups read so far."""
        self.group_count = 0
        self.is_torn = False
        """Whether the file ends with a torn tail: a write after `end` that was never durable."""

    def groups(self) -> Iterator[Group]:
        """Yield the groups with records, then close the file.

        Raises CorruptRecordError for damage that a power loss cannot explain.
        """
        try:
            for _ in range(_MAX_REREADS):
                yield from self._run()
                reader = GroupReader(self._file, self._marker)
                following = reader.at(self.end)
                if self._live and following is not None and not following.is_trailer:
                    continue  # the server has written this group since `_run` ended
                self.is_torn = not reader.ends_cleanly(self.end)
                try:
                    reader.check_tail(self.end)
                except CorruptRecordError:
                    if self._live and reader.at(self.end) is not None:
                        continue
                    raise
                return
        finally:
            self._file.close()

    def close(self) -> None:
        """Close the file. Idempotent."""
        self._file.close()

    def _run(self) -> Iterator[Group]:
        position, previous = self.end, self.last_zxid
        for group in GroupReader(self._file, self._marker).groups(previous, position):
            yield group
            self.end, self.last_zxid = group.end, group.last_zxid
            self.group_count += 1


def read_records(
    files: Files, directory: str, identity: Identity, after_zxid: int, *, live: bool = False
) -> Iterator[bytes]:
    """Yield the records after `after_zxid` from all log files, without a torn tail.

    Raises CorruptRecordError, DataDirectoryError, OSError.
    """
    bases = log_files(files, directory)
    if not bases or bases[0] > after_zxid:
        first = f"{directory}/{log_name(bases[0])}" if bases else f"{directory}/log.*"
        raise CorruptRecordError(first, 0, f"the records after zxid {after_zxid:#x} are missing")
    start = max(index for index, base in enumerate(bases) if base <= after_zxid)
    last = after_zxid
    for index, base in enumerate(bases[start:], start):
        scan = LogScan(files, f"{directory}/{log_name(base)}", identity, base=base, live=live)
        for group in scan.groups():
            if group.last_zxid > after_zxid:
                for record in group.records(scan.path):
                    if zxid_of(record) > after_zxid:
                        yield record
        last = scan.last_zxid
        if index + 1 < len(bases):
            check_no_gap(scan.path, scan.end, last, bases[index + 1])
    check_reaches(f"{directory}/{log_name(bases[-1])}", 0, last, after_zxid)
