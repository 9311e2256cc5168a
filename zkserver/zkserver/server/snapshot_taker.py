"""Takes snapshots and writes them to disk in slices.

A snapshot has four steps: begin a new log file, write the snapshot in slices, read it back to
verify it, and delete old files. If the disk is full, or if a snapshot from the leader replaces this
server's state, the unfinished snapshot is abandoned. Any other error stops the server.

The server executes new writes meanwhile. The snapshot does not contain them, because the tree saves
the old fields of a node before it changes the node (see the module `tree.snapshot`). The event loop
produces one slice at a time and the thread for disk operations writes it between two appends to the
log, so that neither is blocked for long. Old files are deleted only after the new snapshot was read
back successfully (ZOOKEEPER-3231).
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from random import Random
from typing import Final, Protocol

from duolog_protocol.errors import DiskFullError
from duolog_runtime.clocks import Clock
from duolog_runtime.daemon.heap import frozen_allocations
from duolog_runtime.descriptors import NO_DESCRIPTOR
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, DiskQueueFullError
from duolog_runtime.logs import Logger

from ..storage.epoch_files import NO_SPACE
from ..storage.recovery import DataDirectory
from ..storage.snapshot import SnapshotWriter, read_snapshot
from .stats import DiskStats

SLICE_BYTES: Final = 128 * 1024
MAX_SLICE_BYTES: Final = 2 * 1024 * 1024
"""A slice grows up to this size to keep pace with the log, which cannot be purged meanwhile."""
VERIFY_BYTES: Final = 4 * 1024 * 1024


class SnapshotView(Protocol):
    """The state of the core at one zxid."""

    @property
    def zxid(self) -> int:
        """The zxid of the state."""

    def chunks(self, max_bytes: int) -> Iterator[bytes]:
        """Yield the encoded state in chunks. The core may execute writes between them."""

    def close(self) -> None:
        """Release the state. Idempotent."""


class SnapshotTaker:
    """Takes snapshots, one at a time."""

    def __init__(
        self,
        data: DataDirectory,
        disk: DiskExecutor,
        rng: Random,
        log: Logger,
        clock: Clock,
        stats: DiskStats,
        *,
        begin: Callable[[], SnapshotView],
        halt: Callable[[str, BaseException], None],
        snap_count: int,
        retain_count: int,
        snap_log_bytes: int = 0,
        state_bytes: Callable[[], int] = lambda: 0,
        on_purged: Callable[[int], None] | None = None,
        may_purge: Callable[[], bool] = lambda: True,
    ) -> None:
        """`log` receives log events; the transaction log is `data.log`.

        `begin` returns a view of the current state. `halt` stops the server, with a reason and the
        error. `snap_count` is the maximum number of records between two snapshots. `retain_count`
        is the number of snapshots to keep.

        `snap_log_bytes` is the maximum size of the records between two snapshots; 0 means
        unlimited. These records must also reach `state_bytes`, the size of a snapshot, so that a
        large tree is not written all the time.

        `may_purge` is called in the disk thread. If it returns false, old files stay until the next
        snapshot: a leader must not delete log files while it reads them for a learner. `on_purged`
        is called after old files were deleted, with the zxid before the first one that is still in
        the transaction log.
        """
        assert snap_count >= 2, snap_count
        self._data = data
        self._disk = disk
        self._rng = rng
        self._log = log
        self._clock = clock
        self._stats = stats
        self._begun_ms = 0
        self._begin = begin
        self._on_purged = on_purged
        self._may_purge = may_purge
        self._halt = halt
        self._snap_count = snap_count
        self._retain_count = retain_count
        self._since = 0
        self._threshold = self._random_threshold()
        self._snap_log_bytes = snap_log_bytes
        self._state_bytes = state_bytes
        self._since_bytes = 0
        self._sliced_bytes = 0
        """The value of `_since_bytes` at the last slice."""
        self._threshold_bytes = self._byte_threshold()
        self._view: SnapshotView | None = None
        """The snapshot that is being taken."""
        self._chunks: Iterator[bytes] = iter(())
        self._writer: SnapshotWriter | None = None
        self._read_back: Iterator[bytes] = iter(())
        """Reads the written snapshot for verification."""
        self._verified = False
        self._purged: list[str] | OSError = []
        self._closed = False

    @property
    def active(self) -> bool:
        """Whether a snapshot is being taken."""
        return self._view is not None

    def count(self, records: int, size_bytes: int = 0) -> None:
        """Add to the records since the last snapshot. Does not start a snapshot."""
        self._since += records
        self._since_bytes += size_bytes

    def maybe_begin(self) -> None:
        """Start a snapshot if enough records or bytes were logged since the last one."""
        if self._since >= self._threshold:
            self.begin()
        elif self._since_bytes >= self._threshold_bytes:
            has_outgrown_state = self._since_bytes >= self._state_bytes()
            if has_outgrown_state:
                self.begin()

    def begin(self) -> int | None:
        """Start a snapshot, however few records there are. Returns its zxid, or None if one is
        being taken or the server is stopping."""
        if self._view is not None or self._closed:
            return None
        self._since = self._since_bytes = self._sliced_bytes = 0
        self._begun_ms = self._clock.now_ms()
        self._threshold = self._random_threshold()
        self._threshold_bytes = self._byte_threshold()
        with frozen_allocations():  # the view lists all nodes
            view = self._view = self._begin()
        self._chunks = view.chunks(SLICE_BYTES)
        self._log.info("snapshot_begun", zxid=f"{view.zxid:#x}")
        zxid = view.zxid

        def open_files() -> None:
            data = self._data
            data.log.roll()
            self._writer = SnapshotWriter(data.files, data.path, data.identity, zxid)

        self._submit(open_files, self._next_slice)
        return zxid

    def close(self) -> None:
        """Abandon an unfinished snapshot, because the server stops. The disk thread deletes its
        file, so the caller must wait for the disk before it closes the data directory."""
        self._closed = True
        self.abandon()

    def _random_threshold(self) -> int:
        """Return a random number between half of `snap_count` and `snap_count`, like ZooKeeper, so
        that the servers of an ensemble do not take snapshots at the same time."""
        return self._rng.randint(self._snap_count // 2, self._snap_count)

    def _byte_threshold(self) -> int:
        """Return the same share of `snap_log_bytes` that the threshold has of `snap_count`."""
        if not self._snap_log_bytes:
            return 1 << 62
        return self._snap_log_bytes * self._threshold // self._snap_count

    def _submit(self, work: Callable[[], object], then: Callable[[], None]) -> None:
        """Run `work` in the disk thread, and after its success `then` in the event loop."""
        view = self._view

        def done(_: object, error: BaseException | None) -> None:
            if self._view is not view:  # the snapshot was abandoned
                return
            if error is None:
                then()
            elif (
                self._is_replaced(error)
                or isinstance(error, DiskFullError)
                or (isinstance(error, OSError) and error.errno in NO_SPACE + NO_DESCRIPTOR)
            ):
                self._log.warning("snapshot_abandoned", reason=str(error))
                self.abandon()
            else:
                self._halt(f"the snapshot cannot be written: {error}", error)

        self._disk.submit(work, done)

    def _is_replaced(self, error: BaseException) -> bool:
        """Return whether the file is missing because a newer snapshot from a leader was
        installed."""
        view = self._view
        is_gone = isinstance(error, FileNotFoundError) and view is not None
        return is_gone and self._data.snapshot_zxid > view.zxid  # type: ignore[union-attr]

    def _next_slice(self) -> None:
        writer = self._writer
        assert writer is not None
        left_bytes = min(self._since_bytes - self._sliced_bytes, MAX_SLICE_BYTES)
        self._sliced_bytes = self._since_bytes
        chunks: list[bytes] = []
        for chunk in self._chunks:
            chunks.append(chunk)
            left_bytes -= len(chunk)
            if left_bytes < SLICE_BYTES:
                break

        def write() -> None:
            for chunk in chunks:
                writer.write(chunk)

        if chunks:
            self._submit(write, self._next_slice)
        else:
            self._submit(writer.finish, self._begin_verification)

    def _begin_verification(self) -> None:
        """Start to read the written snapshot back, in parts."""
        view = self._view
        assert view is not None
        self._writer = None
        view.close()
        data = self._data
        self._read_back = read_snapshot(data.files, data.path, data.identity, view.zxid)
        self._submit(self._read_back_part, self._on_part_read)

    def _read_back_part(self) -> None:
        """Verify the next part, in the disk thread."""
        view = self._view
        assert view is not None
        seen = 0
        for chunk in self._read_back:
            seen += len(chunk)
            if seen >= VERIFY_BYTES:
                return
        self._verified = True
        self._data.verified.add(view.zxid)  # a leader may now send the snapshot to learners

    def _on_part_read(self) -> None:
        """Read the next part, or after the last one delete old files."""
        view = self._view
        assert view is not None
        if not self._verified:
            self._submit(self._read_back_part, self._on_part_read)
            return
        self._verified = False
        self._read_back = iter(())
        stats = self._stats
        stats.snapshot_time.add(self._clock.now_ms() - self._begun_ms)
        stats.last_snapshot_zxid = view.zxid
        stats.last_snapshot_wall_ms = self._clock.wall_ms()
        self._log.info("snapshot_taken", zxid=f"{view.zxid:#x}")
        self._submit(self._purge, self._finished)

    def _purge(self) -> None:
        """Delete old files, in the disk thread. After an error, the next snapshot deletes the
        rest."""
        if not self._may_purge():
            return
        try:
            self._purged = self._data.purge(self._retain_count)
        except OSError as error:
            self._purged = error

    def _finished(self) -> None:
        self._view = None
        self._chunks = iter(())
        purged, self._purged = self._purged, []
        if isinstance(purged, OSError):
            self._log.warning("purge_failed", reason=str(purged))
        elif purged:
            self._log.info("files_purged", names=purged)
            if self._on_purged is not None:
                self._on_purged(self._data.log.first_zxid_before)

    def abandon(self) -> None:
        """Release the state, and delete the incomplete file after the submitted jobs, which may
        still open it or write to it."""
        view, self._view = self._view, None
        if view is None:
            return
        self._chunks = iter(())
        view.close()

        def delete() -> None:
            self._read_back = iter(())
            self._verified = False
            self._purged = []
            writer, self._writer = self._writer, None
            if writer is not None:
                writer.abort()

        def done(_: object, error: BaseException | None) -> None:
            if error is not None:  # the next start deletes the file
                self._log.warning("snapshot_left", reason=str(error))

        with suppress(DiskClosedError, DiskQueueFullError):  # then the next start deletes it, too
            self._disk.submit(delete, done)
