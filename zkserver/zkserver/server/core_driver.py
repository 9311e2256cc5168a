"""Base class that passes events to the request processor `ZkCore` and performs its I/O.

`ZkCore` is a state machine without I/O. For each event, it returns actions (effects), such as
sending a reply. This base class processes one event at a time, and performs all its effects. Events
that arrive meanwhile wait. An exception in `ZkCore` or a disk error stops the server. The
subclasses, one for a standalone server and one for a member of an ensemble, write the log and
decide when to take a snapshot.
"""

import errno
from collections import deque
from collections.abc import Callable, Iterator
from random import Random
from typing import TYPE_CHECKING, Final, Protocol

from duolog_protocol.codec import Piece
from duolog_protocol.errors import StorageError
from duolog_protocol.remedies import Command
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.logs import Logger

from ..requests.connection import Connection
from ..requests.events import (
    Append,
    AwaitDrain,
    Close,
    Halt,
    PauseReading,
    ResumeReading,
    Send,
    SessionAttached,
    WatchRefused,
)
from ..storage.recovery import DataDirectory
from ..tree.snapshot import estimated_bytes
from .snapshot_taker import SnapshotTaker, SnapshotView
from .stats import DiskStats, WrittenGroup

if TYPE_CHECKING:
    from ..requests.core import ZkCore
    from ..requests.ensemble_events import CoreEffect


MAX_GROUP_BYTES: Final = 8 * 1024 * 1024
"""Maximum size of the records written in one job, so that later writes are not delayed too long."""
_NO_RESOURCES: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


class DriverOptions(NamedTuple):
    """Settings for snapshots and disk warnings."""

    snap_count: int = 100_000
    snap_retain_count: int = 3
    fsync_warning_ms: int = 1_000
    """A sync that takes longer is logged as a warning."""
    snap_log_bytes: int = 0


class Shell(Protocol):
    """The part of the server that has the event loop and the sockets."""

    def send(
        self, connection: Connection, pieces: list[Piece], more: bool, zxid: int, now_ms: int
    ) -> None:
        """Write the pieces to a client. If `more` output follows soon, they may be held back.

        `zxid`: the last one applied. `now_ms`: the current time.
        """

    def session_attached(self, connection: Connection) -> None:
        """The connection has a session: remove its time limit and allow larger frames."""

    def close(self, connection: Connection, reason: str) -> None:
        """Close a connection after its output is sent."""

    def pause_reading(self, connection: Connection) -> None:
        """Stop reading from a connection."""

    def resume_reading(self, connection: Connection) -> None:
        """Read from a connection again."""

    def await_drain(self, connection: Connection) -> None:
        """Send a `Drained` event once the socket has taken most of its output."""

    def call_soon(self) -> None:
        """Call `on_turn_end` once, after everything that arrived in this turn of the event loop."""

    def arm(self, deadline_ms: int | None) -> None:
        """Call `fire_timer` at this time, or never if it is None. Also called when the disk may be
        idle."""

    def halt(self, reason: str) -> None:
        """Stop the process, because the server cannot continue."""


class CoreDriver[E]:
    """Passes events to one core and performs its effects."""

    def __init__(
        self,
        core: ZkCore,
        data: DataDirectory,
        *,
        disk: DiskExecutor,
        clock: Clock,
        rng: Random,
        shell: Shell,
        log: Logger,
        options: DriverOptions | None,
        begin_snapshot: Callable[[], SnapshotView] | None = None,
        on_purged: Callable[[int], None] | None = None,
        may_purge: Callable[[], bool] = lambda: True,
    ) -> None:
        """`begin_snapshot`, `on_purged` and `may_purge`: see `SnapshotTaker`."""
        self.core = core
        self._data = data
        self._clock = clock
        self._shell = shell
        self._log = log
        options = options or DriverOptions()
        self._fsync_warning_ms = options.fsync_warning_ms
        self.stats: Final = DiskStats()
        self._snapshots = SnapshotTaker(
            data,
            disk,
            rng,
            log,
            clock,
            self.stats,
            begin=begin_snapshot or core.begin_snapshot,
            halt=self._halt_for_disk,
            on_purged=on_purged,
            may_purge=may_purge,
            snap_count=options.snap_count,
            retain_count=options.snap_retain_count,
            snap_log_bytes=options.snap_log_bytes,
            state_bytes=lambda: estimated_bytes(core.state),
        )
        self._now_ms = 0
        """Start time of the current or last step."""
        self._is_disk_fast = False
        """Whether the disk is fast enough to hold back replies for those of the next group."""
        self._events: deque[E] = deque()
        """Events that arrived during the current step."""
        self._stepping = False
        self.halted = ""
        """Why the server stopped, or empty. A halted server ignores all events."""

    @property
    def set_aside(self) -> list[str]:
        """Names of the folders with records that a leader has replaced."""
        return self._data.set_aside

    @property
    def foreign_histories(self) -> list[str]:
        """Those of `set_aside` that contain a whole history which a leader did not share."""
        return self._data.foreign_histories

    def _report_set_aside(self) -> None:
        for name in self.foreign_histories:
            folder = f"{self._data.path}/{name}"
            export = Command(("zkserver", "export", folder, "--json", "--salvage"))
            advice = (
                "the ensemble does not share this history, so acknowledged writes may exist only "
                f"here. Get them with {export}; see "
                "docs/operate/zkserver-tools.md#a-foreign-history"
            )
            self._log.error("foreign_history_set_aside", folder=folder, advice=advice)
        if self.set_aside:
            advice = f"see {Command(('zkserver', 'set-aside', 'list', self._data.path))}"
            self._log.warning("records_set_aside", folders=self.set_aside, advice=advice)

    def _load(self, *, may_be_half: bool = False) -> Iterator[bytes]:
        """Load the snapshot. The returned iterator replays the log and yields each record. Blocks.
        `may_be_half` and exceptions: see `DataDirectory.records`."""
        data, now_ms = self._data, self._clock.now_ms
        begun_ms = now_ms()
        for error in data.damaged_snapshots:
            self._log.warning("snapshot_damaged", reason=str(error))
        self._report_set_aside()
        if data.snapshot_zxid:
            self.core.load_snapshot(data.snapshot_chunks())
        self.stats.last_snapshot_zxid = data.snapshot_zxid
        self.stats.snapshot_load_time.add(now_ms() - begun_ms)
        return self._replayed(data.records(may_be_half=may_be_half), begun_ms)

    def _replayed(self, records: Iterator[bytes], begun_ms: int) -> Iterator[bytes]:
        stats, now_ms = self.stats, self._clock.now_ms
        loaded_ms = now_ms()
        count = size_bytes = 0
        replay = self.core.replay
        for record in records:
            replay(record)
            count += 1
            size_bytes += len(record)
            yield record
        stats.log_load_time.add(now_ms() - loaded_ms)
        stats.records_loaded.add(count)
        stats.init_time.add(now_ms() - begun_ms)
        self._snapshots.count(count, size_bytes)
        self._log.info(
            "state_recovered",
            snapshot_zxid=f"{self._data.snapshot_zxid:#x}",
            zxid=f"{self._data.log.last_zxid:#x}",
            records=count,
        )

    def close(self) -> None:
        """Abandon an unfinished snapshot. The caller must close the data directory."""
        self._snapshots.close()

    def step(self, event: E) -> None:
        """Process an event and perform its effects."""
        if self.halted:
            return
        if self._stepping:
            self._events.append(event)
            return
        self._run(self._step_one, event)

    def _run(self, step: Callable[[E], None], event: E) -> None:
        """Process an event with `step`, then the events caused by its effects."""
        self._stepping = True
        try:
            step(event)
            while self._events and not self.halted:
                self._step_one(self._events.popleft())
        except Exception as error:  # the state may be inconsistent, so the server must stop
            self._log.error("step_failed", exc_info=error)
            self.halt(f"the core failed: {error!r}")
        finally:
            self._stepping = False

    def _step_one(self, event: E) -> None:
        """Process one event and perform its effects."""
        raise AssertionError("a subclass must implement this")

    def halt(self, reason: str) -> None:
        """Stop for good: ignore all further events and effects. Idempotent."""
        if not self.halted:
            self.halted = reason
            self._events.clear()
            self._shell.halt(reason)

    def _halt_for_disk(self, reason: str, error: BaseException) -> None:
        """Stop the server after a disk error.

        The failure is recorded on disk, because the page cache may contain data that is not on disk
        and the next start must not trust it. A lack of memory or file descriptors does not count as
        a disk error.
        """
        cause = error if isinstance(error, OSError) else error.__cause__
        out_of_means = isinstance(cause, OSError) and cause.errno in _NO_RESOURCES
        of_the_disk = isinstance(error, OSError | StorageError) and not out_of_means
        if not self.halted and of_the_disk:
            try:
                self._data.record_failed_sync()
            except OSError as failure:
                self._log.error("failed_sync_not_marked", reason=str(failure))
        self.halt(reason)

    def _on_written(self, group: WrittenGroup) -> None:
        """Record that a group of records is durable."""
        self.stats.add_group(group)
        if group.sync_ms > self._fsync_warning_ms:
            self.stats.slow_fsyncs += 1
            self._log.warning("fsync_slow", elapsed_ms=group.sync_ms, records=group.records)

    def _perform(self, effects: list[CoreEffect]) -> None:
        shell = self._shell
        for effect in effects:
            if self.halted:
                return
            if type(effect) is Send:
                more = effect.more and self._is_disk_fast
                connection, pieces = effect.connection, effect.pieces
                zxid, now_ms = self.core.last_applied_zxid, self._clock.now_ms()
                shell.send(connection, pieces, more, zxid, now_ms)
            elif type(effect) is Append:
                self._enqueue(effect)
            else:
                self._perform_other(effect)

    def _perform_other(self, effect: CoreEffect) -> None:
        match effect:
            case SessionAttached():
                self._shell.session_attached(effect.connection)
            case Close():
                self._shell.close(effect.connection, effect.reason)
            case PauseReading():
                self._shell.pause_reading(effect.connection)
            case ResumeReading():
                self._shell.resume_reading(effect.connection)
            case AwaitDrain():
                self._shell.await_drain(effect.connection)
            case WatchRefused(connection=connection, limit=limit):
                reason = (
                    f"a connection may have at most {limit} watches: raise "
                    "max_watches_per_connection"
                )
                self._log.warning("watch_refused", peer=connection.peer, reason=reason)
            case Halt():
                self.halt(effect.reason)
            case _:
                raise AssertionError(f"unknown effect {effect!r}")

    def _enqueue(self, append: Append) -> None:
        raise AssertionError("a subclass must implement this")
