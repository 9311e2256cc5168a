"""Does the disk writes that the replication state machine (`Peer`) of an ensemble member requests.

`Peer` does no I/O. It requests each disk job by returning an object (an effect), which is passed to
the method `put`. It learns the result from an event. In the diagram, the upper branch lists the
events after a successful job, and the lower branch has the event after a full disk:

    put(effect) ──► queue ──► one job ──► EpochAccepted, EpochAdopted, Logged, Truncated
                                     └──► LogRefused: the queued jobs are dropped

Jobs run one at a time, in order. Consecutive appends share one write and one sync. If the disk is
full, an append and the jobs queued after it fail together, with one `LogRefused` event. Writes of
epoch files are instead repeated until there is space. All other errors stop the server.

A snapshot that this server receives from its leader is written chunk by chunk. It replaces this
server's state and log only after it is complete and has been loaded successfully.

If this server is the leader, this module also reads the snapshots and log records that its
followers and observers lack, with the module `learner_history`. Each job reads only one part, so
that writes are not delayed.

The class `PeerDisk` creates no event loop and no thread. It gets the executor of its disk jobs as
an argument, so the simulation tests can run the same code with a simulated one.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, Protocol

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import DiskFullError, StorageError
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, DiskQueueFullError

from ..storage.epoch_files import NO_SPACE
from ..storage.recovery import DataDirectory
from ..storage.snapshot import SnapshotWriter
from ..wire.quorum_messages import LeaderMessage
from ..zab.peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    AppendRecords,
    ChunkWritten,
    DropSnapshot,
    EpochAccepted,
    EpochAdopted,
    HistorySent,
    HistorySetAside,
    InstallSnapshot,
    Logged,
    LogRefused,
    PeerEvent,
    PeerLinkId,
    ReceiveSnapshot,
    SendHistory,
    SendSnapshot,
    SetHistoryAside,
    SnapshotBegun,
    SnapshotInstalled,
    SnapshotRefused,
    StoreChunk,
    Truncated,
    TruncateLog,
)
from .core_driver import MAX_GROUP_BYTES
from .learner_history import HistoryPart, HistoryUnavailable, LearnerHistory
from .stats import WrittenGroup

PART_BYTES: Final = 1024 * 1024
"""Minimum size of the records of a learner's history that are read in one job."""
RETRY_MS: Final = 100
"""Time between two attempts to write a file when the disk is full."""

SnapshotWork = ReceiveSnapshot | StoreChunk | InstallSnapshot | DropSnapshot
EpochOrTruncation = AcceptEpoch | AdoptEpoch | TruncateLog | SetHistoryAside
_Job = tuple[Callable[[], Any], Callable[[Any, BaseException | None], None]]
"""A function for the disk executor, and the callback for its end."""


class PeerDiskOwner(Protocol):
    """Receives the results of the disk work."""

    def step(self, event: PeerEvent) -> None:
        """Pass an event to the peer."""

    def history_read(self, link: PeerLinkId, records: list[bytes]) -> None:
        """Send these records, the next part of a learner's history."""

    def history_unavailable(self, link: PeerLinkId, reason: str, snapshot_zxid: int) -> None:
        """The history of a learner cannot be read any further, so the link must be closed.

        `snapshot_zxid`: a snapshot that replaces the unreadable part of the log, or 0 if there is
        none.
        """

    def snapshot_read(self, link: PeerLinkId, message: LeaderMessage) -> None:
        """Send this message, the next part of a snapshot for a learner."""

    def retry_disk(self, delay_ms: int, reason: str) -> None:
        """The disk is full: call `PeerDisk.retry` after this time."""

    def halt_for_disk(self, error: BaseException) -> None:
        """The disk has failed: stop the server. No event follows."""


class StateBuilder(Protocol):
    """Builds a new state after the log was truncated or replaced. Called in the disk executor,
    before the event that reports the change."""

    def on_truncated(self, zxid: int) -> None:
        """The log now ends at `zxid`."""

    def on_received(self, zxid: int, chunks: Iterator[bytes]) -> None:
        """A leader's snapshot is about to be installed. Raises StorageError if it is invalid."""


class _SnapshotDamaged(Exception):
    """The snapshot received from the leader is invalid."""


class PeerDisk:
    """Performs the disk work of a `Peer` on one data directory."""

    def __init__(
        self,
        data: DataDirectory,
        disk: DiskExecutor,
        owner: PeerDiskOwner,
        *,
        max_group_bytes: int = MAX_GROUP_BYTES,
        part_bytes: int = PART_BYTES,
        builder: StateBuilder | None = None,
        now_ms: Callable[[], int] = lambda: 0,
        on_written: Callable[[WrittenGroup], None] = lambda _: None,
    ) -> None:
        """`on_written` is called for each group. `now_ms` returns the monotonic time."""
        self._data = data
        self._disk = disk
        self._owner = owner
        self._max_group_bytes = max_group_bytes
        self._part_bytes = part_bytes
        self._builder = builder
        self._now_ms = now_ms
        self._on_written = on_written
        self._needs_trailer = False
        """Whether no trailer follows the last group in the log."""
        self._writer: SnapshotWriter | None = None
        """The snapshot that is being received. Used only in the disk executor."""
        self._written = [0, 0]
        """Number and checksum of its chunks so far."""
        self._queue: deque[EpochOrTruncation | AppendRecords | SnapshotWork | LearnerHistory] = (
            deque()
        )
        self._is_working = False
        self._installing_zxid = 0
        """Zxid of a snapshot whose installation can no longer be undone. Written in the disk
        executor, and read after the job."""
        self._waits_for_space: _Job | None = None
        self._written_bytes = 0
        """Total size of the records logged so far."""
        self._histories: dict[PeerLinkId, LearnerHistory] = {}
        self._halted = False

    @property
    def idle(self) -> bool:
        """Whether no job is queued or running."""
        return not self._queue and not self._is_working

    @property
    def waits_for_space(self) -> bool:
        """Whether the next job must wait because the disk is full."""
        return self._waits_for_space is not None

    @property
    def sends_history(self) -> bool:
        """Whether a learner's history is being read. Then log files must not be deleted. Callable
        from any thread."""
        written_bytes = self._written_bytes
        return not all(each.is_too_slow(written_bytes) for each in list(self._histories.values()))

    def put(
        self, effect: EpochOrTruncation | AppendRecords | SnapshotWork | SendHistory | SendSnapshot
    ) -> None:
        """Add a job to the queue."""
        if isinstance(effect, SendHistory | SendSnapshot):
            assert effect.link not in self._histories, "the link already gets history"
            history = LearnerHistory(effect, self._data, self._part_bytes, self._written_bytes)
            self._histories[effect.link] = history
            self._queue.append(history)
        else:
            self._queue.append(effect)
        self._start_next()

    def continue_history(self, link: PeerLinkId, stored_zxid: int | None) -> None:
        """A learner has stored its log up to `stored_zxid`, or the last snapshot chunk if None.

        Ignored if the link has ended. A learner may report the same progress more than once.
        """
        history = self._histories.get(link)
        if history is None:
            return
        if stored_zxid is None:
            history.chunk_stored()
        else:
            history.records_stored(stored_zxid)
        if history.may_read and not history.is_reading and history not in self._queue:
            self._queue.append(history)
            self._start_next()

    def forget(self, link: PeerLinkId) -> None:
        """Stop the transfer of history over a link that has ended. Idempotent."""
        history = self._histories.pop(link, None)
        if history is not None:
            history.is_wanted = False
            if not history.is_reading:
                history.close()

    def close(self) -> None:
        """Stop all transfers of history and close their files."""
        for link in list(self._histories):
            self.forget(link)

    def write_trailer_if_idle(self) -> None:
        """Write the trailer that shows recovery that the last group is complete, if no other group
        will follow soon."""
        if self._needs_trailer and self.idle and not self._halted:
            self._needs_trailer = False
            self._start(self._data.log.write_trailer, self._trailer_written)

    def _trailer_written(self, _: None, error: BaseException | None) -> None:
        if error is None:
            self._finish(None)
        else:
            self._halt(error)

    def retry(self) -> None:
        """Repeat the job that failed because the disk was full."""
        job, self._waits_for_space = self._waits_for_space, None
        if job is not None:
            self._submit(*job)

    def _retry_later(self, job: _Job, error: DiskFullError) -> None:
        """Repeat a job later that must not fail. No other job runs before it."""
        self._waits_for_space = job
        self._owner.retry_disk(RETRY_MS, str(error))

    # ---- one job at a time ----------------------------------------------------------------------

    def _start_next(self) -> None:
        while self._queue and not self._is_working and not self._halted:
            job = self._queue.popleft()
            match job:
                case AppendRecords():
                    self._start(*self._append(job))
                case LearnerHistory():
                    if job.is_wanted:
                        job.is_reading = True
                        read = partial(job.read, self._written_bytes)
                        self._start(read, partial(self._on_part_read, job))
                case ReceiveSnapshot() | StoreChunk() | InstallSnapshot() | DropSnapshot():
                    self._start(
                        partial(self._do_snapshot_work, job), partial(self._snapshot_work_done, job)
                    )
                case _:
                    self._start(*self._epoch_or_truncation(job))

    def _start(
        self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]
    ) -> None:
        self._is_working = True
        self._submit(work, done)

    def _submit(
        self, work: Callable[[], Any], done: Callable[[Any, BaseException | None], None]
    ) -> None:
        try:
            self._disk.submit(work, done)
        except DiskQueueFullError as error:  # no job may be skipped
            self._halt(error)

    def _finish(self, event: PeerEvent | None) -> None:
        self._is_working = False
        if event is not None:
            self._owner.step(event)
        self._start_next()

    def _halt(self, error: BaseException) -> None:
        if not self._halted:
            self._halted = True
            self._queue.clear()
            if not isinstance(error, DiskClosedError):
                self._owner.halt_for_disk(error)

    # ---- appends --------------------------------------------------------------------------------

    def _append(self, first: AppendRecords) -> _Job:
        """Combine this append and the next ones into a group of limited size."""
        records = list(first.records)
        last_zxid = first.last_zxid
        size = sum(map(len, records))
        queue = self._queue
        while queue and isinstance(queue[0], AppendRecords):
            size += sum(map(len, queue[0].records))
            if size > self._max_group_bytes:
                break
            each = queue.popleft()
            assert isinstance(each, AppendRecords), each
            records += each.records
            last_zxid = each.last_zxid
        taken_ms = self._now_ms()
        self._written_bytes += sum(map(len, records))
        return (
            partial(self._write, records, last_zxid),
            partial(self._appended, first.first_zxid, last_zxid, len(records), taken_ms),
        )

    def _write(self, records: list[bytes], last_zxid: int) -> int:
        """Write a group in the disk thread. Returns the duration in ms."""
        begun_ms = self._now_ms()
        self._data.log.append_durably(records, last_zxid)
        return self._now_ms() - begun_ms

    def _appended(
        self,
        first_zxid: int,
        last_zxid: int,
        count: int,
        taken_ms: int,
        sync_ms: int | None,
        error: BaseException | None,
    ) -> None:
        if error is None:
            assert sync_ms is not None
            self._needs_trailer = True
            waiting = count + sum(
                len(each.records) for each in self._queue if isinstance(each, AppendRecords)
            )
            flush_ms = self._now_ms() - taken_ms
            self._on_written(WrittenGroup(count, waiting, 0, sync_ms, flush_ms))
            self._finish(Logged(last_zxid))
        elif isinstance(error, DiskFullError):
            refused = [job for job in self._queue if not isinstance(job, LearnerHistory)]
            assert all(isinstance(job, AppendRecords | AdoptEpoch) for job in refused), refused
            self._queue = deque(job for job in self._queue if isinstance(job, LearnerHistory))
            self._finish(LogRefused(first_zxid))
        else:
            self._halt(error)

    # ---- epochs and truncation ------------------------------------------------------------------

    def _epoch_or_truncation(self, job: EpochOrTruncation) -> _Job:
        work: Callable[[], Any]
        event: PeerEvent
        match job:
            case AcceptEpoch(epoch=epoch):
                work, event = partial(self._data.epochs.promise, epoch), EpochAccepted(epoch)
            case AdoptEpoch(epoch=epoch):
                work, event = partial(self._data.epochs.adopt, epoch), EpochAdopted(epoch)
            case TruncateLog(zxid=zxid):
                assert not self._histories, "the log is truncated while it is read for a learner"
                work, event = partial(self._truncate, zxid), Truncated(zxid)
            case SetHistoryAside(epoch=epoch):
                assert not self._histories, "the log is set aside while it is read for a learner"
                work, event = partial(self._data.set_history_aside, epoch), HistorySetAside(epoch)

        return self._repeatable(work, event)

    def _repeatable(self, work: Callable[[], Any], event: PeerEvent) -> _Job:
        """Return a job that waits for space if the disk is full."""

        def done(_: None, error: BaseException | None) -> None:
            if error is None:
                self._finish(event)
            elif isinstance(error, DiskFullError):  # `done` itself would be a reference cycle
                self._retry_later(self._repeatable(work, event), error)
            else:
                self._halt(error)

        return work, done

    def _truncate(self, zxid: int) -> None:
        """Truncate the log in the disk thread."""
        self._data.truncate_to(zxid)
        if self._builder is not None:
            self._builder.on_truncated(zxid)

    # ---- a leader's snapshot --------------------------------------------------------------------

    def _do_snapshot_work(self, job: SnapshotWork) -> None:
        """Do one step of receiving a snapshot, in the disk executor."""
        match job:
            case ReceiveSnapshot(zxid=zxid):
                self._abort_writer()
                self._written = [0, 0]
                self._writer = self._data.receive_snapshot(zxid)
            case StoreChunk(data=data):
                assert self._writer is not None, "no snapshot is being received"
                self._writer.write(data)
                self._written[0] += 1
                self._written[1] = crc32c(data, self._written[1])
            case InstallSnapshot(zxid=zxid):
                if not self._installing_zxid:
                    self._begin_install(job)
                self._data.finish_install(zxid)
                self._installing_zxid = 0
            case DropSnapshot():
                self._abort_writer()

    def _begin_install(self, job: InstallSnapshot) -> None:
        assert self._writer is not None, "no snapshot was received"
        if self._written != [job.chunk_count, job.crc]:
            raise _SnapshotDamaged("the snapshot is incomplete, or its checksum is wrong")
        self._writer.seal()
        if self._builder is not None:
            chunks = self._data.received_chunks(job.zxid, is_sealed_only=True)
            try:
                self._builder.on_received(job.zxid, chunks)
            except StorageError as error:
                raise _SnapshotDamaged(str(error)) from error
        writer, self._writer = self._writer, None  # the installation cannot be undone from here on
        self._data.begin_install(writer, job.zxid)
        self._installing_zxid = job.zxid

    def _abort_writer(self) -> None:
        writer, self._writer = self._writer, None
        if writer is not None:
            writer.abort()

    def _snapshot_work_done(self, job: SnapshotWork, _: None, error: BaseException | None) -> None:
        if error is None:
            match job:
                case ReceiveSnapshot():
                    self._finish(SnapshotBegun())
                case StoreChunk():
                    self._finish(ChunkWritten())
                case InstallSnapshot(zxid=zxid):
                    self._finish(SnapshotInstalled(zxid))
                case _:
                    self._finish(None)
            return
        if isinstance(error, DiskFullError) and self._installing_zxid:
            work = partial(self._do_snapshot_work, job)
            self._retry_later((work, partial(self._snapshot_work_done, job)), error)
            return
        no_space = isinstance(error, OSError) and error.errno in NO_SPACE
        if not isinstance(error, _SnapshotDamaged | DiskFullError) and not no_space:
            self._halt(error)
            return
        self._queue = deque(job for job in self._queue if isinstance(job, LearnerHistory))
        self._queue.appendleft(DropSnapshot())
        self._finish(SnapshotRefused(str(error)))

    # ---- a snapshot and history for a learner ---------------------------------------------------

    def _on_part_read(
        self, history: LearnerHistory, part: HistoryPart | None, error: BaseException | None
    ) -> None:
        history.is_reading = False
        if error is not None and not isinstance(error, HistoryUnavailable):
            history.close()
            self._halt(error)
            return
        self._is_working = False
        if not history.is_wanted:
            history.close()
        elif isinstance(error, HistoryUnavailable):
            self.forget(history.link)
            self._owner.history_unavailable(history.link, str(error), error.snapshot_zxid)
        else:
            assert part is not None
            self._send(history, part)
        self._start_next()

    def _send(self, history: LearnerHistory, part: HistoryPart) -> None:
        link = history.link
        history.sent(part)
        for message in part.messages:
            self._owner.snapshot_read(link, message)
        if part.records:
            self._owner.history_read(link, part.records)
        if not history.is_wanted:
            return
        if part.is_last:
            self.forget(link)
            self._owner.step(HistorySent(link, history.zxid))
        elif history.may_read:
            self._queue.append(history)
