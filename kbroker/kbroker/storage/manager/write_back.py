"""Frees the journal's files for reuse, by syncing the segments that have entries in them.

The journal has two files, its *halves*. When one is full, appends continue in the other while the
segments of the full one are synced. If that takes longer than filling the other half, the journal
is full until the write-back has caught up.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import islice

from duolog_protocol.errors import StorageError
from duolog_runtime.clocks import Clock
from duolog_runtime.descriptors import NO_DESCRIPTOR
from duolog_runtime.disk.executor import DiskExecutor

from ..directory.journal import JournalFile, TokenFile
from ..flush import Unsynced
from .interfaces import Scheduler
from .workers import SyncPool, SyncTime

_Segments = dict[TokenFile, Unsynced]


class Half:
    """A file of the journal, and the segments whose entries in it are still needed."""

    def __init__(self, file: JournalFile) -> None:
        self.file = file
        self.segments: _Segments = {}


class WriteBack:
    """Alternates between the journal's two files, and frees a full one by syncing its segments.

    All methods must be called in the event loop.
    """

    def __init__(
        self,
        files: Iterable[JournalFile],
        pool: SyncPool,
        sync_time: SyncTime,
        *,
        clock: Clock,
        scheduler: Scheduler,
        on_room: Callable[[], None],
        on_failed: Callable[[BaseException], None],
        on_refused: Callable[[StorageError], None],
    ) -> None:
        """Start with an empty journal. `on_room` is called when it has room after being full."""
        self._pool = pool
        self._sync_time = sync_time
        self._clock = clock
        self._scheduler = scheduler
        self._on_room = on_room
        self._on_failed = on_failed
        self._on_refused = on_refused
        self._free = [Half(each) for each in files]
        self._full: list[Half] = []
        """The full halves, oldest first. All running syncs are for the oldest one."""
        self._full_since_ms = 0
        self._earlier_full_ms = 0
        self._is_stopped = False

    @property
    def current(self) -> Half | None:
        """The half for new entries, or None if the journal is full."""
        return self._free[0] if self._free else None

    @property
    def is_running(self) -> bool:
        return bool(self._full)

    @property
    def full_ms(self) -> int:
        """Total time for which both journal files have been full, so that neither took entries."""
        if self._free:
            return self._earlier_full_ms
        return self._earlier_full_ms + self._clock.now_ms() - self._full_since_ms

    def stop(self) -> None:
        """Start no more segment syncs, and free no more journal files for reuse."""
        self._is_stopped = True

    def on_journal_written(self) -> None:
        """If the current journal file is full, switch to the other one.

        Also starts syncing the segments that have entries in the full file, so that it can be
        reused.
        """
        if not self._free[0].file.is_full:
            return
        self._full.append(self._free.pop(0))
        self._full_since_ms = self._clock.now_ms()
        # Not for each job: on a disk that runs one sync at a time, our own jobs raise the estimate.
        self._pool.resize(self._sync_time.estimate_ms)
        self._advance()

    def skip(self, token_file: TokenFile) -> None:
        """Cancel the pending sync of a segment that its log has already synced itself.

        The log's sync must have covered the segment's last journal entry.
        """
        for half in (*self._free, *self._full):
            half.segments.pop(token_file, None)

    def _advance(self) -> None:
        while self._full and self._pool.has_room and not self._is_stopped:
            segments = self._full[0].segments
            if segments:
                share = list(islice(segments, self._pool.share_of(len(segments))))
                self._submit(self._pool.lend(), {each: segments.pop(each) for each in share})
            elif self._pool.lent_count:
                return
            else:
                self._reuse(self._full.pop(0))

    def _submit(self, worker: DiskExecutor, segments: _Segments) -> None:
        def sync_all() -> None:
            for token_file, unsynced in segments.items():
                unsynced.write_back(token_file)

        def synced(_result: None, error: BaseException | None) -> None:
            if error is None:
                self._pool.take_back(worker)
                self._advance()
            elif lacks_descriptor(error):
                self._scheduler.retry_later(partial(self._submit, worker, segments))
            else:
                self._on_failed(error)

        if self._is_stopped:
            return
        try:
            worker.submit(sync_all, synced)
        except StorageError as refusal:
            self._on_refused(refusal)

    def _reuse(self, half: Half) -> None:
        was_full = not self._free
        self._earlier_full_ms = self.full_ms
        half.file.rewind()
        self._free.append(half)
        if was_full:
            self._on_room()


def lacks_descriptor(error: BaseException) -> bool:
    """Whether a file could not be opened. No sync has failed then, so a retry is safe."""
    return isinstance(error, OSError) and error.errno in NO_DESCRIPTOR
