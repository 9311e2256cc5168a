"""Drives a standalone server: passes events to the request processor (core) and writes its log.

The core is a state machine without I/O. For each event, it returns actions (effects), which this
module performs. The diagram shows where they go: the effect `Append` leads to a write of the log,
whose end the event `MayApply` reports. The other effects go to the client connections.

    event ──► core ──► Append ──► queue ──► group: append and sync ──► MayApply ──► core
                 └──► Send, Close, PauseReading, ResumeReading ──► client connections

Group commit: a *group* is a set of records that share one write and one sync. While one group is
being written, new records are queued, and the next group takes all of them. The write of a group
starts after the first turn of the event loop in which no client sent anything, but is delayed by at
most a millisecond. All requests that are waiting in the sockets thus share one sync. A client's
write that arrives alone starts immediately. After the last group of a burst, the server writes an
empty group (a trailer), from which recovery can tell that the last group was complete.

Groups are normally written by a separate thread for disk operations. If the disk is fast, the event
loop's thread writes the group itself, and the core applies it to the tree while the sync runs.
Replies and watch events are sent only after the sync.

The class `StandaloneDriver` creates no event loop, socket or thread. It gets them as arguments, so
the simulation tests can run the same code with simulated ones.
"""

from contextlib import suppress
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import DiskFullError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import epoch_of
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, DiskQueueFullError
from duolog_runtime.logs import Logger

from ..requests.events import Append, AppendRefused, Event, MayApply, Received, TimerFired
from ..storage.groups import group_bytes
from ..storage.recovery import DataDirectory
from ..wire.txns import zxid_of
from .core_driver import MAX_GROUP_BYTES, CoreDriver, DriverOptions, Shell
from .stats import WrittenGroup

if TYPE_CHECKING:
    from ..requests.core import ZkCore

MAX_GATHER_MS: Final = 1
"""Maximum time that a group waits for more records while clients send requests."""
FAST_SYNC_MS: Final = 1
"""A disk counts as fast if its recent syncs took at most this long. Then replies may be held back
for those of the next group, and groups are written inline: by this thread."""
MAX_INLINE_BYTES: Final = 256 * 1024
"""Maximum size of a group that is written inline."""


class StandaloneDriver(CoreDriver[Event]):
    """Drives one core with one data directory."""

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
        options: DriverOptions | None = None,
    ) -> None:
        super().__init__(
            core, data, disk=disk, clock=clock, rng=rng, shell=shell, log=log, options=options
        )
        self._disk = disk
        self._queue: list[Append] = []
        self._queued_count = 0
        """Number of records in the queue."""
        self._queued_since_ms = 0
        self._writing = False
        self._needs_trailer = False
        """Whether no trailer follows the last group in the log."""
        self._recent_sync_ms = FAST_SYNC_MS + 1
        """Recent duration of syncs. A slow sync still counts for several later ones. Initially
        assumed to be slow."""
        self._is_disk_fast = False
        """Whether `_recent_sync_ms` is at most `FAST_SYNC_MS`."""
        self._armed_for_ms: int | None = None
        """Deadline that `_arm` last passed to the shell. If it is None, no timer will write the
        trailer."""
        self._turn_scheduled = False
        self._turn_reads = 0
        """Number of reads from clients in this loop turn."""

    def recover(self) -> None:
        """Load the state from disk. Blocks. Must be called before `start`.

        Raises CorruptRecordError, DataDirectoryError, StorageError, OSError.
        """
        for _ in self._load():
            pass

    def start(self) -> None:
        """Begin a new epoch. It is durable once `idle` is true."""
        last = self._data.log.last_zxid
        epoch = max(self._data.epochs.next_epoch(), epoch_of(last) + 1)
        self._now_ms = self._clock.now_ms()
        self._perform(self.core.start(epoch, self._now_ms, self._clock.wall_ms()))
        self._log.info("epoch_opened", epoch=epoch)

    def step(self, event: Event) -> None:
        """Process an event and perform its effects."""
        if type(event) is Received:
            self._turn_reads += 1
        super().step(event)

    def _step_one(self, event: Event) -> None:
        self._now_ms = self._clock.now_ms()
        self._perform(self.core.step(event, self._now_ms))

    @property
    def mode(self) -> str:
        """The role shown to operators."""
        return "standalone"

    def member_status(self) -> None:
        """Return None: a standalone server is not a member of an ensemble."""

    @property
    def idle(self) -> bool:
        """Whether no record waits for the disk."""
        return not self._queue and not self._writing

    @property
    def last_durable_zxid(self) -> int:
        """The last zxid on disk."""
        return self._data.log.durable_zxid

    def deadline_ms(self) -> int | None:
        """Return when to call `fire_timer` if no event comes first."""
        return None if self.halted else self.core.deadline_ms()

    def fire_timer(self) -> None:
        """Process the core's deadline."""
        self.step(TimerFired(self._clock.wall_ms()))
        if self.idle and not self.halted:
            self._write_trailer()  # no write is outstanding

    def begin_snapshot(self) -> int | None:
        """Start a snapshot. Returns its zxid, or None if a snapshot is already being taken."""
        return None if self.halted else self._snapshots.begin()

    def on_turn_end(self) -> None:
        """End a turn of the event loop: write the queued records, unless more are expected."""
        self._turn_scheduled = False
        heard, self._turn_reads = self._turn_reads, 0
        alone = heard == 1 and self._queued_count == 1  # the only request of this turn
        if not self._queue or self._writing:
            self._arm()  # after a group, `_on_group_done` does it
        elif heard and not alone and self._clock.now_ms() - self._queued_since_ms < MAX_GATHER_MS:
            self._schedule_write()
        else:
            self._write()

    def halt(self, reason: str) -> None:
        """Stop for good: ignore all further events and effects. Idempotent."""
        self._queue.clear()
        self._queued_count = 0
        super().halt(reason)

    def _enqueue(self, append: Append) -> None:
        if not self._queue:
            self._queued_since_ms = self._now_ms
        self._queue.append(append)
        self._queued_count += len(append.records)
        self._schedule_write()

    def _schedule_write(self) -> None:
        if not self._turn_scheduled and not self._writing:
            self._turn_scheduled = True
            self._shell.call_soon()

    def _write(self) -> None:
        """Write the queue, or as much of it as fits into one group."""
        if self.halted:
            return
        records, first_zxid, last_zxid = self._take_group()
        since_ms = self._queued_since_ms
        now_ms = self._queued_since_ms = self._clock.now_ms()
        count, waiting = len(records), self._queued_count
        self._queued_count = waiting - count
        size_bytes = group_bytes(records)
        group = _Group(first_zxid, last_zxid, count, waiting, since_ms, now_ms, size_bytes)
        if self._may_write_inline(size_bytes, last_zxid):
            self._write_inline(records, group)
        else:
            self._submit(records, group)

    def _may_write_inline(self, size_bytes: int, last_zxid: int) -> bool:
        """Return whether the disk is fast and idle, and nothing but the group itself must be
        written.

        The space for the group must be reserved already. Otherwise the sync could fail because the
        disk is full, and the server would have to stop: what the core has applied cannot be undone.
        """
        data = self._data
        return (
            self._is_disk_fast
            and not self._disk.pending
            and size_bytes <= MAX_INLINE_BYTES
            and data.log.has_space_for(size_bytes)
            and epoch_of(last_zxid) <= data.epochs.current_epoch
        )

    def _write_inline(self, records: list[bytes], group: _Group) -> None:
        """Write a group in this thread and wait for the disk."""
        begun_ms = self._clock.now_ms()
        try:
            self._data.log.append(records, group.last_zxid)
        except Exception as error:  # handled like an error in the disk thread
            self._on_group_done(group, None, error)
            return
        if self._queue:
            self._schedule_write()
        step = partial(self._step_before_sync, group, self._clock.now_ms() - begun_ms)
        self._run(step, MayApply(group.last_zxid))
        self._write_trailer_if_no_timer()

    def _step_before_sync(self, group: _Group, append_ms: int, event: Event) -> None:
        """Apply a group while the disk works, and hold back the replies until it is synced."""
        self._now_ms = self._clock.now_ms()
        effects = self.core.step(event, self._now_ms)
        self._sync_log(group, append_ms)
        self._perform(effects)

    def _sync_log(self, group: _Group, append_ms: int) -> None:
        """Sync the log. `append_ms` is added to the duration; the time that the core took is
        not."""
        self._arm()  # has to happen anyway, so do it while the disk works
        begun_ms = self._clock.now_ms()
        try:
            self._data.log.sync()
        except Exception as error:
            self._halt_for_disk(f"the transaction log cannot be written: {error}", error)
            return
        self._now_ms = self._clock.now_ms()
        self._on_group_durable(group, append_ms + self._now_ms - begun_ms)

    def _submit(self, records: list[bytes], group: _Group) -> None:
        """Let the disk thread write a group."""
        self._writing = True
        try:
            self._disk.submit(
                partial(self._write_group, records, group.last_zxid),
                partial(self._on_group_done, group),
            )
        except DiskQueueFullError as error:  # the records cannot be put back into the queue
            self.halt(f"the disk thread is no longer accepting work: {error}")

    def _take_group(self) -> tuple[list[bytes], int, int]:
        """Remove one group from the queue. Returns its records and its first and last zxid."""
        queue = self._queue
        records: list[bytes] = []
        size = taken = 0
        first_zxid = last_zxid = queue[0].first_zxid
        for append in queue:
            more = sum(map(len, append.records))
            if size + more > MAX_GROUP_BYTES:
                break
            size += more
            taken += 1
            records += append.records
            last_zxid = append.last_zxid
        del queue[:taken]
        if not records:  # one step has logged more than a group may contain: split it
            append = queue[0]
            for record in append.records:
                size += len(record)
                if records and size > MAX_GROUP_BYTES:
                    break
                records.append(record)
            last_zxid = zxid_of(records[-1])
            rest = append.records[len(records) :]
            if rest:
                queue[0] = Append(rest, zxid_of(rest[0]), append.last_zxid)
            else:
                del queue[0]
        return records, first_zxid, last_zxid

    def _write_group(self, records: list[bytes], last_zxid: int) -> int:
        """Write a group in the disk thread. Returns the duration of the sync in ms."""
        epochs = self._data.epochs
        if epoch_of(last_zxid) > epochs.current_epoch:
            epochs.advance(epoch_of(last_zxid))  # before any record of the epoch is in the log
        begun_ms = self._clock.now_ms()
        self._data.log.append_durably(records, last_zxid)
        return self._clock.now_ms() - begun_ms

    def _on_group_done(
        self, group: _Group, sync_ms: int | None, error: BaseException | None
    ) -> None:
        self._writing = False
        if not self.halted:
            self._on_group_result(group, sync_ms, error)
        self._arm()
        self._write_trailer_if_no_timer()

    def _arm(self) -> None:
        self._armed_for_ms = self.deadline_ms()
        self._shell.arm(self._armed_for_ms)

    def _write_trailer_if_no_timer(self) -> None:
        if self._armed_for_ms is None and self.idle and not self.halted:
            self._write_trailer()

    def _on_group_result(
        self, group: _Group, sync_ms: int | None, error: BaseException | None
    ) -> None:
        first_zxid = group.first_zxid
        if isinstance(error, DiskFullError):
            self._log.warning("append_refused", reason=str(error), first_zxid=f"{first_zxid:#x}")
            self._queue.clear()
            self._queued_count = 0
            self.step(AppendRefused(first_zxid))
            return
        if error is not None:
            self._halt_for_disk(f"the transaction log cannot be written: {error}", error)
            return
        if self._queue:
            self._schedule_write()
        assert sync_ms is not None
        self.step(MayApply(group.last_zxid))
        self._on_group_durable(group, sync_ms)

    def _on_group_durable(self, group: _Group, sync_ms: int) -> None:
        """Update the statistics after a group is durable, and start a snapshot if it is due."""
        if self.halted:
            return
        self._recent_sync_ms = max(sync_ms, self._recent_sync_ms // 2)
        self._is_disk_fast = self._recent_sync_ms <= FAST_SYNC_MS
        self._needs_trailer = True
        self._record_times(group, sync_ms)
        self._snapshots.count(group.records, group.size_bytes)
        self._snapshots.maybe_begin()

    def _write_trailer(self) -> None:
        """Write the trailer after the last group, because no other group will follow soon."""
        if self._needs_trailer:
            self._needs_trailer = False
            with suppress(DiskClosedError, DiskQueueFullError):  # then `close` writes it
                self._disk.submit(self._data.log.write_trailer, self._trailer_written)

    def _trailer_written(self, _: None, error: BaseException | None) -> None:
        if error is not None and not self.halted and not isinstance(error, DiskClosedError):
            self._halt_for_disk(f"the transaction log cannot be written: {error}", error)

    def _record_times(self, group: _Group, sync_ms: int) -> None:
        queue_ms, flush_ms = group.taken_ms - group.since_ms, self._now_ms - group.taken_ms
        written = WrittenGroup(group.records, group.waiting, queue_ms, sync_ms, flush_ms)
        self._on_written(written)


class _Group(NamedTuple):
    """A group of records that is being written."""

    first_zxid: int
    last_zxid: int
    records: int
    waiting: int
    """Number of queued records when the group was taken from the queue, including its own."""
    since_ms: int
    """Time when its first record was queued."""
    taken_ms: int
    """Time when it was taken from the queue."""
    size_bytes: int
