"""Makes the appends of all logs durable with few disk syncs.

Databases call this technique *group commit*. It has nothing to do with consumer groups.

Syncs run in rounds, and each round covers all appends before its start. Small appends to any number
of logs are copied to the *journal*, a write-ahead file that all logs share, with one durable write.
Logs with large appends sync their own segment files, in several threads. A log is in at most one
round at a time, and a slow round delays only its own logs.

`write_back` makes room in the journal. While the journal is full, all logs sync their own files.
Those syncs count toward the write-back, and the logs return to the journal as soon as it has room.
"""

import random
from collections.abc import Callable
from functools import partial
from itertools import islice
from time import perf_counter_ns
from typing import Final

from duolog_protocol.errors import LogOfflineError, StorageError
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskClosedError, DiskExecutor, QuickDisk
from duolog_runtime.disk.files import Buffer

from ...counters import Durations
from ..directory.journal import FILE_NAMES, JournalFile
from ..flush import FlushTarget
from ..log import Log
from ..log_types import NO_ROOM
from .failures import Failures
from .interfaces import Scheduler
from .workers import SyncTime, Workers
from .write_back import WriteBack, lacks_descriptor

OnDurable = Callable[[int], None]
_JOURNAL_LOGS: Final = 256
"""Maximum number of logs in one write of the journal."""
GATHER_NS: Final = 1_000_000
"""Maximum delay of a journal write that runs in the event loop, to gather more appends."""


class GroupCommit:
    """Schedules the syncs of all logs. All methods belong to the event loop."""

    def __init__(
        self,
        failures: Failures,
        workers: Workers,
        *,
        journal_bytes: int,
        clock: Clock,
        scheduler: Scheduler,
        rng: random.Random,
        may_journal: Callable[[], bool] = lambda: True,
    ) -> None:
        self.durations = Durations()
        """Histogram of the durations of the sync rounds."""
        self._failures = failures
        self._workers = workers
        self._clock = clock
        self._scheduler = scheduler
        self._rng = rng
        self._may_journal = may_journal
        """Returns False on a full disk, where the journal would use up the reserved space."""
        self._dirty: dict[Log, OnDurable] = {}
        """Logs that need a sync, and are not yet assigned to the journal or to a file sync."""
        self._queued: dict[Log, OnDurable] = {}
        """Logs that wait for a thread that syncs their files."""
        self._running: dict[Log, OnDurable | None] = {}
        """Logs whose files are being synced, with the callback of the next sync if one is due."""
        self.sync_time = SyncTime()
        self._has_journal = journal_bytes > 0
        halves = [
            JournalFile(failures.files, failures.directory, name, journal_bytes // 2)
            for name in FILE_NAMES
        ]
        self.write_back = WriteBack(
            halves,
            workers.write_back,
            self.sync_time,
            clock=clock,
            scheduler=scheduler,
            on_room=self._return_to_journal,
            on_failed=lambda error: self._fail(error, []),
            on_refused=self._on_refused,
        )

        self._is_writing = False
        self._is_deferred = False
        self._is_growing = False
        """Whether more appends for the journal have arrived since the last call of `_gather`."""
        self._is_stopped = False

    @property
    def is_syncing(self) -> bool:
        """Whether a round is running or scheduled."""
        return self._is_writing or bool(self._dirty or self._queued or self._running)

    def sync_soon(self, log: Log, on_durable: OnDurable) -> None:
        """Schedule a sync of a log; `on_durable` then gets the new durable end offset.

        Logs are synced together, in rounds. The next round starts at the end of this turn of the
        event loop, or after the running round; `_gather` can delay it. If a log is scheduled again
        before its round starts, the new callback replaces the earlier one.
        """
        self._dirty[log] = on_durable
        self._is_growing |= log.unsynced.fits_journal
        if not self._is_writing and not self._is_deferred:
            self._is_deferred = True
            journal = self._workers.journal
            if isinstance(journal, QuickDisk) and journal.is_quick:
                self._scheduler.defer(partial(self._gather, perf_counter_ns() + GATHER_NS))
            else:
                self._scheduler.defer(self._start_rounds)

    def sync_for_upkeep(self, log: Log, on_durable: OnDurable = lambda _end_offset: None) -> None:
        """Schedule a sync for a background job, unless the log already has one scheduled.

        Scheduling it again would replace the existing callback, on which a replica may be waiting.
        """
        is_scheduled = log in self._dirty or log in self._queued
        if not is_scheduled and self._running.get(log) is None:
            self.sync_soon(log, on_durable)

    def _gather(self, end_ns: int) -> None:
        """Delay the next syncs while appends keep arriving, but at most until `end_ns`.

        A journal write to a fast disk blocks the event loop, which reads no requests meanwhile.
        Without this delay, each pipelined request of a producer would need a write of its own.
        """
        is_growing = self._is_growing
        self._is_growing = False
        if is_growing and perf_counter_ns() < end_ns:
            self._scheduler.defer(partial(self._gather, end_ns))
        else:
            self._start_rounds()

    def stop(self) -> None:
        """Start no further round."""
        self._is_stopped = True
        self.write_back.stop()

    async def for_each_log(self, logs: list[Log], work: Callable[[Log], None]) -> None:
        """Call `work` for each log in parallel, on the sync threads. Only allowed after `stop`."""
        assert self._is_stopped
        self._workers.syncs.resize(self.sync_time.estimate_ms)
        await self._workers.syncs.run_all([partial(work, log) for log in logs])

    def _start_rounds(self) -> None:
        self._is_deferred = False
        if self._failures.has_failed_sync and not self._is_stopped:
            self._fail(OSError("an earlier sync failed"), [])
        if self._is_stopped:
            return

        if self._dirty and not self._is_writing:
            self._write_journal()
        if self._queued:
            self._workers.syncs.resize(self.sync_time.estimate_ms)
        while self._queued and self._workers.syncs.has_room:
            self._sync_files()

    # ---- the journal ---------------------------------------------------------------------------

    def _write_journal(self) -> None:
        """Start one journal write for the unsynced appends of many logs.

        Logs that cannot use the journal are queued for a sync of their own files.
        """
        dirty = self._dirty
        self._dirty = {}
        queued = self._queued
        running = self._running
        half = self.write_back.current if self._may_journal() else None

        entries: list[Buffer] = []
        round_: list[tuple[Log, OnDurable, int, int]] = []
        for log, on_durable in dirty.items():
            unsynced = log.unsynced
            if log in running:
                running[log] = on_durable
            elif len(round_) == _JOURNAL_LOGS:
                self._dirty[log] = on_durable
            elif (
                half is None
                or log in queued
                or not log.is_available
                or (token_file := unsynced.take_entry(log.segments.active, entries)) is None
            ):
                queued[log] = on_durable
            else:
                half.segments[token_file] = unsynced
                round_.append((log, on_durable, log.log_end_offset, unsynced.generation))

        if half is not None and round_:
            self._is_writing = True

            # A short write to a fast, idle disk runs in the event loop, which saves two thread
            # switches.
            write = partial(half.file.write, entries)
            worker = self._workers.journal
            if isinstance(worker, QuickDisk) and (self._is_busy or not half.file.is_short(entries)):
                worker = worker.thread
            self._submit(worker, write, partial(self._on_written, round_), min(len(entries), 1))

    @property
    def _is_busy(self) -> bool:
        """Whether other threads delete or sync files, which can delay a small write for long."""
        return bool(self._running or self._workers.upkeep.pending or self.write_back.is_running)

    def _on_written(
        self, round_: list[tuple[Log, OnDurable, int, int]], error: BaseException | None
    ) -> None:
        results: list[tuple[OnDurable, int]] = []
        if error is None:
            for log, on_durable, end_offset, generation in round_:
                results.append((on_durable, log.on_durable(end_offset, generation)))
            self.write_back.on_journal_written()
        elif isinstance(error, OSError) and error.errno in NO_ROOM:
            for log, on_durable, _, _ in round_:
                self._repeat(log, on_durable)
        else:
            self._fail(error, [log for log, *_ in round_])

        self._is_writing = False
        self._report(results)

    def _return_to_journal(self) -> None:
        """Move the logs that are queued for a file sync back to the journal, which has room."""
        for log in list(self._queued):
            if log.unsynced.fits_journal:
                self._dirty.setdefault(log, self._queued.pop(log))
        self._start_rounds()

    # ---- the files of logs ---------------------------------------------------------------------

    def _sync_files(self) -> None:
        """Start to sync the files of some of the queued logs in one thread."""
        count = self._workers.syncs.share_of(len(self._queued))
        round_: list[tuple[Log, OnDurable, FlushTarget | None]] = []
        for log in list(islice(self._queued, count)):
            on_durable = self._queued.pop(log)
            if log.offline is None:
                token = self._rng.getrandbits(64) if self._has_journal else None
                target = None if log.is_truncating else log.flush_target(token)
                round_.append((log, on_durable, target))
                self._running[log] = None

        targets = [target for _, _, target in round_ if target is not None]

        def sync_all() -> None:
            parents: set[str] = set()
            for target in targets:
                target.sync(parents)

        if round_:
            worker = self._workers.syncs.lend()
            self._submit(worker, sync_all, partial(self._on_synced, worker, round_), len(targets))

    def _on_synced(
        self,
        worker: DiskExecutor,
        round_: list[tuple[Log, OnDurable, FlushTarget | None]],
        error: BaseException | None,
    ) -> None:
        # A failed sync may have lost data, so it is fatal. A lack of descriptors only delays it.
        if error is not None and not lacks_descriptor(error):
            self._fail(error, [log for log, *_ in round_])

        results: list[tuple[OnDurable, int]] = []
        for log, on_durable, target in round_:
            next_callback = self._running.pop(log)
            if next_callback is not None:
                self._dirty.setdefault(log, next_callback)
            if log.offline is not None:
                continue
            if target is None:
                results.append((on_durable, log.durable_end_offset))
            elif target.is_synced:
                results.append((on_durable, log.on_flushed(target)))
                if target.token_file is not None:
                    self.write_back.skip(target.token_file)
            else:
                self._repeat(log, on_durable)

        if error is None:
            self._workers.syncs.take_back(worker)
        elif lacks_descriptor(error):
            self._scheduler.retry_later(partial(self._resume, worker))
        self._report(results)

    def _resume(self, worker: DiskExecutor) -> None:
        self._workers.syncs.take_back(worker)
        self._start_rounds()

    # ---- both kinds of rounds ------------------------------------------------------------------

    def _repeat(self, log: Log, on_durable: OnDurable) -> None:
        """Queue a log for a sync of its own files, after a lack of space or file descriptors.

        The log cannot use the journal for this retry: the appends of the failed attempt are not in
        the journal, and later entries would not include them.
        """
        log.unsynced.require_target()
        next_callback = self._dirty.pop(log, on_durable)

        def call_both(end_offset: int) -> None:
            on_durable(end_offset)
            next_callback(end_offset)

        self._queued[log] = on_durable if next_callback == on_durable else call_both

    def _submit(
        self,
        worker: DiskExecutor,
        work: Callable[[], None],
        done: Callable[[BaseException | None], None],
        syncs_count: int,
    ) -> None:
        def timed() -> tuple[int, int]:
            # The histogram needs µs. Decisions use the clock, so that simulations are repeatable.
            start_ns = perf_counter_ns()
            start_ms = self._clock.now_ms()
            work()
            return (perf_counter_ns() - start_ns) // 1000, self._clock.now_ms() - start_ms

        def completed(durations: tuple[int, int] | None, error: BaseException | None) -> None:
            if durations is not None:
                duration_us, duration_ms = durations
                self.durations.add(duration_us)
                if syncs_count:
                    self.sync_time.add(duration_ms // syncs_count)
            if error is None and self._failures.has_failed_sync:
                # After a failed sync of a directory, the next one succeeds although names are lost.
                error = OSError("an earlier sync failed")
            done(error)

        try:
            worker.submit(timed, completed)
        except StorageError as refusal:
            self._on_refused(refusal)

    def _on_refused(self, refusal: StorageError) -> None:
        self.stop()  # these appends cannot be synced, so they must never be acknowledged
        self._failures.halt(refusal)

    def _report(self, results: list[tuple[OnDurable, int]]) -> None:
        """Call the callbacks, and start the next rounds."""
        first_failure: Exception | None = None
        self._is_deferred = True  # appends of the callbacks share the next round
        for on_durable, end_offset in results:
            try:
                on_durable(end_offset)
            except Exception as failure:  # the results of the other logs must be processed
                first_failure = first_failure or failure

        self._start_rounds()
        if first_failure is not None:
            raise first_failure

    def _fail(self, error: BaseException, logs: list[Log]) -> None:
        self.stop()
        for log in logs:
            log.go_offline(f"sync failed: {error}")
        if not isinstance(error, DiskClosedError):
            self._failures.halt_for_good(
                LogOfflineError(f"{self._failures.directory}: sync failed: {error}")
            )
