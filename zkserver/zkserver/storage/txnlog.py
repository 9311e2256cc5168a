"""The transaction log: all records in zxid order. Each append writes one group of records.

This module owns the files `log.<zxid>` of a data directory, where <zxid> is the last zxid *before*
the file. The first eight bytes of a record are its zxid; this module does not decode the rest. A
failed sync is never retried. Damage that a power loss cannot explain is an error, never repaired.
Source: ZooKeeper `FileTxnLog`; Protocol-Aware Recovery (FAST'18) for the difference between damage
and a last write that a power loss has interrupted (a torn tail). FORMAT.md describes the file
format.

The life cycle of the class `TxnLog` is as follows. `recover` reads the log and opens it for
appends. The caller then adds records with `append_durably`, or with `append` followed by `sync`.
When the server is idle, the caller calls `write_trailer`, which notes on disk that all earlier
records are durable. `close` is the last call. After a failed write, truncation or sync, the log is
permanently offline.

All methods block. Only one thread at a time may call them: the thread for disk operations or, while
that thread is idle, the thread of the log's owner. Any thread may read the properties.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from duolog_protocol.errors import CorruptRecordError, DiskFullError, LogOfflineError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File, Files

from ..wire.txns import zxid_of
from .epoch_files import NO_SPACE
from .file_header import (
    HEADER_BYTES,
    MARKER_BYTES,
    Identity,
    encode_header,
    read_header,
)
from .groups import GROUP_HEADER_BYTES, GroupReader, encode_group, group_bytes
from .removal import Reason, delete, folder_for, open_temporary, publish, set_aside, shorten

LOG_MAGIC: Final = b"DUOZKLOG"
_PREFIX: Final = "log."


class LogOptions(NamedTuple):
    """Sizes of the log files."""

    file_bytes: int = 64 * 1024 * 1024
    """Maximum size of a log file. A single append that is larger gets a file of its own."""
    preallocate_bytes: int = 4 * 1024 * 1024
    """How much disk space is reserved at a time (ZooKeeper's `preAllocSize`)."""


def log_name(previous_zxid: int) -> str:
    """Return the name of the file that begins after `previous_zxid`."""
    return f"{_PREFIX}{previous_zxid:016x}"


def numbered(files: Files, directory: str, prefix: str) -> list[int]:
    """Return the numbers in the file names `prefix<16 hex digits>` of a directory, ascending."""
    numbers = []
    for name in files.list(directory):
        digits = name.removeprefix(prefix)
        is_hex = set(digits) <= set("0123456789abcdef")
        if digits != name and len(digits) == 16 and is_hex:
            numbers.append(int(digits, 16))
    return sorted(numbers)


def log_files(files: Files, directory: str) -> list[int]:
    """Return the zxids in the names of a directory's log files, ascending."""
    return numbered(files, directory, _PREFIX)


def replace_logs(files: Files, directory: str, identity: Identity, rng: Random, zxid: int) -> None:
    """Move the log files to a set-aside folder; start an empty log after `zxid`. Raises OSError."""
    for base in log_files(files, directory):
        _set_log_aside(files, directory, base, zxid)
    files.sync_dir(directory)
    TxnLog.create(files, directory, identity, rng, zxid)


def has_records(files: Files, path: str) -> bool:
    """Return whether a log file has anything but zeros after its header. Raises OSError."""
    file = files.open(path)
    try:
        return not GroupReader(file, b"").is_blank(HEADER_BYTES)
    finally:
        file.close()


def open_log(
    files: Files, path: str, identity: Identity | None, base: int | None
) -> tuple[File, int, bytes]:
    """Open a log file. Return the file, the zxid before its first record, and its marker.

    The marker is the random bytes with which each append to this file begins. The header must match
    `identity` and `base`, the zxid in the file's name; None skips either check. Raises
    CorruptRecordError, DataDirectoryError, OSError.
    """
    file = files.open(path)
    try:
        _, header_base, marker = read_header(file, LOG_MAGIC, identity)
        if base is not None and header_base != base:
            text = f"the file name says zxid {base:#x}, but the header says {header_base:#x}"
            raise CorruptRecordError(path, 0, text)
    except BaseException:
        file.close()
        raise
    return file, header_base, marker


def check_no_gap(path: str, end: int, last_zxid: int, next_base: int) -> None:
    """Raise CorruptRecordError unless a file's records end where those of the next file begin."""
    if last_zxid != next_base:
        raise CorruptRecordError(
            path,
            end,
            f"the records from here to zxid {next_base:#x}, where the next file begins, "
            "are damaged or missing",
        )


def check_reaches(path: str, end: int, last_zxid: int, durable_zxid: int) -> None:
    """Raise CorruptRecordError if the log ends before a zxid that is known to be durable."""
    if last_zxid < durable_zxid:
        text = f"the log ends at zxid {last_zxid:#x}, but it was durable up to {durable_zxid:#x}"
        raise CorruptRecordError(path, end, text)


def _set_log_aside(files: Files, directory: str, base: int, zxid: int) -> None:
    path = f"{directory}/{log_name(base)}"
    if has_records(files, path):
        set_aside(files, directory, log_name(base), zxid)
    else:
        delete(files, path, Reason.UNFINISHED)


class TxnLog:
    """The transaction log of one server."""

    def __init__(
        self,
        files: Files,
        directory: str,
        identity: Identity,
        rng: Random,
        options: LogOptions | None = None,
    ) -> None:
        """List the files. Iterate over `recover` to its end before the first append.

        Raises CorruptRecordError, DataDirectoryError.
        """
        self._files = files
        self._directory = directory
        self._identity = identity
        self._rng = rng
        self._options = options or LogOptions()

        self._bases = log_files(files, directory)
        """The zxid in each log file's name (the one before its first record), ascending. Never
        empty."""
        if not self._bases:
            raise CorruptRecordError(f"{directory}/{_PREFIX}*", 0, "all log files are missing")

        self._file: File | None = None
        """The newest file, open for appends; None before recovery and after `close`."""
        self._marker = b""
        self._position = 0
        """Byte position in the newest file at which the next append is written."""
        self._synced_position = 0
        """The newest file is durable up to this position; at most `_position`."""
        self._trailer_position = 0
        """Position of the trailer, the empty group that marks the log as synced. Also set if the
        disk was too full to write it; 0 once an append has overwritten it."""
        self._allocated = 0
        """Size of the newest file, including the preallocated space after `_position`."""
        self._is_reserved = False
        """Whether all of `_allocated` has disk blocks, so that a sync cannot run out of space."""

        self.last_zxid = self._bases[-1]
        """Last zxid appended."""
        self.durable_zxid = self._bases[-1]
        """Last durable zxid; at most `last_zxid`."""
        self.offline = ""
        """Error that has taken the log offline; "" while the log works."""

    @staticmethod
    def create(
        files: Files, directory: str, identity: Identity, rng: Random, previous_zxid: int
    ) -> None:
        """Create an empty log file; content and name are durable on return. Raises OSError."""
        path = f"{directory}/{log_name(previous_zxid)}"
        marker = rng.randbytes(MARKER_BYTES)

        # The file gets its name only when its header is durable, so recovery never sees half of it.
        file = open_temporary(files, path)
        try:
            file.pwrite(encode_header(LOG_MAGIC, identity, previous_zxid, marker), 0)
            file.sync()
        finally:
            file.close()

        publish(files, path)
        files.sync_dir(directory)

    @property
    def first_zxid_before(self) -> int:
        """Zxid before the oldest record: the log has every record after it."""
        return self._bases[0]

    def recover(self, after_zxid: int) -> Iterator[bytes]:
        """Yield the records after `after_zxid`, then cut off a torn tail and open for appends.

        The yielded records are durable when the iteration has ended. Raises CorruptRecordError,
        DataDirectoryError, OSError.
        """
        assert self._file is None, "recovered twice"

        # The records of older files aren't needed, but opening the files validates their headers.
        first_needed = self._index_of(after_zxid)
        for base in self._bases[:first_needed]:
            self._open(base)[0].close()

        # A file is synced before the next one is created, so only the newest can have a torn tail.
        # Each of the others must end exactly where its successor begins.
        for index in range(first_needed, len(self._bases) - 1):
            file, marker = self._open(self._bases[index])
            try:
                reader = GroupReader(file, marker)
                end = HEADER_BYTES
                last_zxid = self._bases[index]
                for group in reader.groups(last_zxid):
                    end = group.end
                    last_zxid = group.last_zxid
                    yield from _after(group.records(file.path), after_zxid)
                check_no_gap(file.path, end, last_zxid, self._bases[index + 1])
            finally:
                file.close()

        yield from self._recover_last(after_zxid)
        newest_path = f"{self._directory}/{log_name(self._bases[-1])}"
        check_reaches(newest_path, self._position, self.last_zxid, after_zxid)

    def has_space_for(self, size_bytes: int) -> bool:
        """Return whether an append of this size fits into the preallocated space.

        The append then only writes: it neither reserves space nor starts a new file, and its sync
        cannot fail for lack of space.
        """
        end = self._position + size_bytes
        return (
            self._is_reserved
            and end + GROUP_HEADER_BYTES <= self._allocated
            and end <= self._options.file_bytes
        )

    def append(self, records: Sequence[bytes], last_zxid: int) -> None:
        """Write the records with one checksum, and start flushing them to disk without waiting.

        The records are durable only after `sync`. Raises LogOfflineError, and DiskFullError, after
        which the log is unchanged.
        """
        self._append(records, last_zxid, durably=False)

    def append_durably(self, records: Sequence[bytes], last_zxid: int) -> None:
        """Append the records and sync them, in one system call where possible.

        All earlier records must already be durable. A full disk can then lose only the new records,
        no matter whether it fails the write or the sync.
        """
        assert self._synced_position == self._position, (self._synced_position, self._position)
        self._append(records, last_zxid, durably=True)
        self._synced_position = self._position
        self.durable_zxid = self.last_zxid

    def _append(self, records: Sequence[bytes], last_zxid: int, *, durably: bool) -> None:
        assert records, "an empty append"
        assert last_zxid > self.last_zxid, (last_zxid, self.last_zxid)
        first_zxid = zxid_of(records[0])
        assert first_zxid > self.last_zxid, (first_zxid, self.last_zxid)
        self._check_usable()

        size_bytes = group_bytes(records)
        if self._position + size_bytes > self._options.file_bytes:
            self.roll()
        file = self._file
        assert file is not None

        # Each group records how much of the file was durable before it, which lets recovery tell
        # corruption from a torn write.
        buffers = encode_group(
            self._marker, records, self.last_zxid, last_zxid, self._synced_position
        )
        end = self._position + size_bytes
        self._trailer_position = 0  # the group overwrites the trailer

        try:
            # Leave room for a trailer after the group.
            if end + GROUP_HEADER_BYTES > self._allocated:
                self._reserve(file, end + GROUP_HEADER_BYTES)
            if durably:
                file.pwritev_durably(buffers, self._position)
            else:
                file.pwritev(buffers, self._position)
                file.begin_sync(self._position, size_bytes)
        except OSError as error:
            # Only a full disk is recoverable. After other errors, the file's content is unknown.
            if error.errno not in NO_SPACE:
                raise self._fail("cannot write", file.path, error) from error
            self._roll_back(file)
            raise DiskFullError(f"not enough disk space to append to {file.path}") from error

        self._allocated = max(self._allocated, end)
        self._position = end
        self.last_zxid = last_zxid

    def sync(self) -> None:
        """Make all appended records durable. Raises LogOfflineError, which is permanent."""
        self._check_usable()
        file = self._file
        assert file is not None

        # A failed sync is never retried, because the kernel may have dropped the unwritten pages.
        try:
            file.sync()
        except OSError as error:
            raise self._fail("cannot sync", file.path, error) from error

        self._synced_position = self._position
        self.durable_zxid = self.last_zxid

    def write_trailer(self) -> None:
        """Write a trailer: an empty group which states that all records before it are durable.

        With the trailer, recovery can distinguish later damage to the last group from a torn write.
        Earlier groups need none, because each group states the same about the groups before it.
        The trailer is not synced, since it matters only for damage that occurs later. Does nothing
        if the trailer exists or the reserved space is too small. Raises LogOfflineError.
        """
        file = self._file
        position = self._position
        if file is None:
            return  # `close` has written the trailer
        self._check_usable()
        assert self._synced_position == position, (self._synced_position, position)
        if position == self._trailer_position or position + GROUP_HEADER_BYTES > self._allocated:
            return

        # A trailer is a group without records. It is optional, so a full disk is not an error.
        trailer = encode_group(self._marker, (), self.last_zxid, self.last_zxid, position)
        try:
            file.pwrite(b"".join(trailer), position)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise self._fail("cannot write", file.path, error) from error
        self._trailer_position = position

    def roll(self) -> None:
        """Start a new log file, unless the newest one has no records.

        Raises LogOfflineError, and DiskFullError, after which the log is unchanged.
        """
        self._check_usable()
        if self._position == HEADER_BYTES:
            return

        # Recovery tolerates a torn tail only in the newest file.
        if self._synced_position < self._position:
            self.sync()
        old_file = self._file
        assert old_file is not None

        base = self.last_zxid
        try:
            self.create(self._files, self._directory, self._identity, self._rng, base)
            new_file, marker = self._open(base)
        except OSError as error:
            # Once the new file has its name, appending to the old one would make the two overlap.
            path = f"{self._directory}/{log_name(base)}"
            if error.errno in NO_SPACE and not self._files.exists(path):
                raise DiskFullError(
                    f"not enough disk space for a new log file in {self._directory}"
                ) from error
            raise self._fail("cannot create", log_name(base), error) from error

        # Give back the space that was reserved after the last group.
        try:
            shorten(old_file, self._position, Reason.UNACKNOWLEDGED)
        except OSError as error:
            raise self._fail("cannot truncate", old_file.path, error) from error
        old_file.close()

        self._bases.append(base)
        self._start_at(new_file, marker, HEADER_BYTES)

    def read_from(self, zxid: int) -> Iterator[bytes]:
        """Yield the durable records after `zxid`, which must be at least `first_zxid_before`.

        Raises CorruptRecordError, OSError.
        """
        assert zxid >= self.first_zxid_before, (zxid, self.first_zxid_before)
        durable_zxid = self.durable_zxid

        for base in self._bases[self._index_of(zxid) :]:
            file, marker = self._open(base)
            try:
                for group in GroupReader(file, marker).groups(base):
                    if group.last_zxid > durable_zxid:
                        return
                    if group.last_zxid > zxid:
                        yield from _after(group.records(file.path), zxid)
            finally:
                file.close()

    def open_after(self, zxid: int) -> tuple[int, File, bytes]:
        """Open the file that contains, or will contain, the record after `zxid`.

        Return the zxid in its name, the file, and the marker that starts each of its groups. Raises
        CorruptRecordError if the log begins later; DataDirectoryError, OSError.
        """
        base = self._bases[self._index_of(zxid)]
        return base, *self._open(base)

    def truncate_to(self, zxid: int) -> None:
        """Truncate the log to `zxid`, durably. The removed records are kept in a set-aside folder.

        If a crash interrupts this, the log ends at some later record and has no gap. After a
        DiskFullError, call no other method until a retry of this one succeeds. Raises
        LogOfflineError on other failures, including a log that begins after `zxid`.
        """
        if self.offline:
            raise LogOfflineError(self.offline)
        if zxid >= self.last_zxid:
            return
        if zxid < self.first_zxid_before:
            text = f"zxid {zxid:#x} is before the oldest record"
            raise self._fail("cannot truncate", self._directory, OSError(text))

        self._close_file()
        path = self._directory  # tracks the current file, for error messages
        try:
            while self._bases[-1] > zxid:  # newest first, so that a crash leaves no gap
                path = f"{self._directory}/{log_name(self._bases[-1])}"
                _set_log_aside(self._files, self._directory, self._bases[-1], zxid)
                self._files.sync_dir(self._directory)
                self._bases.pop()

            path = f"{self._directory}/{log_name(self._bases[-1])}"
            self._cut_file(self._bases[-1], zxid)
        except OSError as error:
            if error.errno in NO_SPACE:  # `_cut_file` writes new files
                raise DiskFullError(f"not enough disk space to truncate {path}") from error
            raise self._fail("cannot truncate", path, error) from error

    def restart_at(self, zxid: int) -> None:
        """Start a new, empty log after `zxid`, the zxid of a snapshot that is already durable.

        The old log files are moved to a `set-aside.*` folder. After a DiskFullError, call no other
        method until a retry of this one succeeds. Raises LogOfflineError on other failures.
        """
        self.release_file()
        try:
            replace_logs(self._files, self._directory, self._identity, self._rng, zxid)
            self.reopen_at(zxid)
        except OSError as error:
            if error.errno in NO_SPACE:
                text = f"not enough disk space for {self._directory}/{log_name(zxid)}"
                raise DiskFullError(text) from error
            raise self._fail("cannot start a new log with", log_name(zxid), error) from error

    def release_file(self) -> None:
        """Close the newest file, so that the caller can replace all files and call `reopen_at`."""
        if self.offline:
            raise LogOfflineError(self.offline)
        self._close_file()

    def reopen_at(self, zxid: int) -> None:
        """Reopen the log after its files were replaced by one empty file that begins after `zxid`.

        Raises OSError.
        """
        new_file, marker = self._open(zxid)
        self._bases = [zxid]
        self.last_zxid = zxid
        self.durable_zxid = zxid
        self._start_at(new_file, marker, HEADER_BYTES)

    def purge(self, before_zxid: int) -> list[str]:
        """Delete the files without records after `before_zxid`; return their names.

        The newest file is never deleted. An OSError is harmless: the next call deletes the
        remaining files.
        """
        # A file ends where the next one begins.
        removed = []
        while len(self._bases) > 1 and self._bases[1] <= before_zxid:
            name = log_name(self._bases[0])
            with suppress(FileNotFoundError):  # the operator's own cleanup job got there first
                delete(self._files, f"{self._directory}/{name}", Reason.RETENTION)
            self._bases.pop(0)
            removed.append(name)

        if removed:
            self._files.sync_dir(self._directory)
        return removed

    def close(self) -> None:
        """Close the log without syncing pending records. Idempotent.

        If all records are already durable, first write a trailer, which tells recovery so.
        """
        file = self._file
        if file is None:
            return

        try:
            if not self.offline and self._synced_position == self._position:
                self.write_trailer()
                file.sync()
        except OSError as error:
            self._fail("cannot sync", file.path, error)
        except LogOfflineError:
            pass  # the error is in `offline`
        finally:
            self._file = None
            file.close()

    def _index_of(self, zxid: int) -> int:
        """Return the index in `_bases` of the file that contains the record after `zxid`."""
        if self._bases[0] > zxid:
            raise CorruptRecordError(
                f"{self._directory}/{log_name(self._bases[0])}",
                0,
                f"the log is missing the records between zxids {zxid:#x} and {self._bases[0]:#x}",
            )

        index = len(self._bases) - 1
        while self._bases[index] > zxid:
            index -= 1
        return index

    def _open(self, base: int) -> tuple[File, bytes]:
        path = f"{self._directory}/{log_name(base)}"
        file, _, marker = open_log(self._files, path, self._identity, base)
        return file, marker

    def _recover_last(self, after_zxid: int) -> Iterator[bytes]:
        """Yield the newest file's records after `after_zxid`, and open that file for appends."""
        base = self._bases[-1]
        file, marker = self._open(base)
        try:
            reader = GroupReader(file, marker)
            end = HEADER_BYTES
            last_zxid = base
            for group in reader.groups(base):
                end = group.end
                last_zxid = group.last_zxid
                yield from _after(group.records(file.path), after_zxid)

            # Anything unreadable after the last good group is either corruption, which raises, or a
            # torn write, which was never acknowledged and can be cut off.
            reader.check_tail(end)
            if not reader.ends_cleanly(end):
                shorten(file, end, Reason.UNACKNOWLEDGED)

            # Some records may be only in the page cache. Make them durable before clients see them.
            file.sync()
        except BaseException:
            file.close()
            raise

        self.last_zxid = last_zxid
        self.durable_zxid = last_zxid
        self._start_at(file, marker, end)
        self.write_trailer()

    def _start_at(self, file: File, marker: bytes, position: int) -> None:
        self._file = file
        self._marker = marker
        self._position = position
        self._synced_position = position
        self._trailer_position = 0
        self._allocated = file.size()
        self._is_reserved = file.is_allocated()

    def _reserve(self, file: File, end: int) -> None:
        """Try to preallocate the file up to `end`, rounded up to a multiple of
        `preallocate_bytes`."""
        step = self._options.preallocate_bytes
        try:
            file.preallocate(-(-end // step) * step)
            self._is_reserved = file.is_allocated()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            # A whole step doesn't fit, but the group itself still may. Release whatever was
            # reserved, because it would take the last free space from a broker on the same disk.
            shorten(file, self._allocated, Reason.UNACKNOWLEDGED)
            self._is_reserved = False
        self._allocated = file.size()

    def _roll_back(self, file: File) -> None:
        """Remove an append from the file after its write has failed for lack of space.

        The truncation must be durable: the failed group may be complete in the file, and recovery
        would otherwise bring it back.
        """
        try:
            shorten(file, self._position, Reason.UNACKNOWLEDGED)
            file.sync()
        except OSError as error:
            raise self._fail("cannot truncate", file.path, error) from error
        self._allocated = self._position
        self._is_reserved = False

    def _close_file(self) -> None:
        file = self._file
        self._file = None
        if file is not None:
            file.close()

    def _cut_file(self, base: int, zxid: int) -> None:
        """Truncate one log file to `zxid`, even if that splits the records of one append.

        `base` is the zxid in the file's name.
        """
        file, marker = self._open(base)
        end = HEADER_BYTES
        last_zxid = base
        kept: list[bytes] = []

        try:
            # Find the first group that reaches past `zxid`, and save a copy of everything from
            # there on before it is removed.
            for group in GroupReader(file, marker).groups(base):
                if group.last_zxid > zxid:
                    kept = [
                        record for record in group.records(file.path) if zxid_of(record) <= zxid
                    ]
                    self._copy_aside(file, marker, end, last_zxid, zxid)
                    break
                end = group.end
                last_zxid = group.last_zxid

            # The cut falls inside that group. Rewriting it in place could lose the kept records in
            # a crash, so the whole file is replaced atomically.
            if kept:
                start = end
                buffers = encode_group(marker, kept, last_zxid, zxid_of(kept[-1]), HEADER_BYTES)
                last_zxid = zxid_of(kept[-1])
                file = self._replace(file, start, buffers)
                end = start + sum(map(len, buffers))

            shorten(file, end, Reason.COPIED)
            file.sync()
        except BaseException:
            file.close()
            raise

        self.last_zxid = last_zxid
        self.durable_zxid = last_zxid
        self._start_at(file, marker, end)

    def _copy_aside(self, file: File, marker: bytes, start: int, base: int, zxid: int) -> None:
        """Copy the end of a log file, from byte `start`, to a folder `set-aside.<zxid>.<n>`.

        `base` is the last zxid before the copied records.
        """
        folder = folder_for(self._files, self._directory, zxid, log_name(base))
        path = f"{folder}/{log_name(base)}"
        copy = open_temporary(self._files, path)
        try:
            copy.pwrite(encode_header(LOG_MAGIC, self._identity, base, marker), 0)

            # Groups refer to positions in their file, so they must be re-encoded for the copy.
            position = HEADER_BYTES
            previous_zxid = base
            for group in GroupReader(file, marker).groups(base, start):
                records = group.records(file.path)
                buffers = encode_group(marker, records, previous_zxid, group.last_zxid, position)
                copy.pwritev(buffers, position)
                position += sum(map(len, buffers))
                previous_zxid = group.last_zxid
            copy.sync()
        finally:
            copy.close()

        publish(self._files, path)
        self._files.sync_dir(folder)

    def _replace(self, file: File, size_bytes: int, tail: Sequence[bytes]) -> File:
        """Atomically replace a file with its first `size_bytes` bytes followed by `tail`.

        Closes `file`, and returns the new one.
        """
        temporary = open_temporary(self._files, file.path)
        try:
            position = 0
            while position < size_bytes:
                data = file.pread(min(1024 * 1024, size_bytes - position), position)
                temporary.pwrite(data, position)
                position += len(data)
            temporary.pwritev(tail, position)
            temporary.sync()
        finally:
            temporary.close()

        file.close()  # Windows can't replace a file that is open
        publish(self._files, file.path)
        self._files.sync_dir(self._directory)
        return self._files.open(file.path)

    def _check_usable(self) -> None:
        if self.offline:
            raise LogOfflineError(self.offline)
        assert self._file is not None, "the log is not open"

    def _fail(self, what: str, path: str, error: OSError) -> LogOfflineError:
        """Take the log offline for good, and return the error to raise."""
        self.offline = f"{what} {path}: {error}"
        return LogOfflineError(self.offline)


def _after(records: list[bytes], zxid: int) -> list[bytes]:
    if zxid_of(records[0]) > zxid:
        return records
    return [record for record in records if zxid_of(record) > zxid]
