"""One compaction of a log: keep only the newest record of each key.

The first pass reads the dirty part and records the newest offset of each key. The second pass
copies all segments up to the end of that part without the superseded records, merges small
segments, and replaces the old segments by the new ones.

The work is CPU-bound Python and file access. The method `step` therefore runs in a separate thread,
in slices of a few milliseconds; all other methods run in the thread that owns the log, which is
that of the event loop. Each slice ends before the next one is submitted, so that the event loop can
run in between. A compaction needs memory for the map from keys to offsets, for one chunk of a file,
and for the largest batch in its stored form.

Source: Kafka `LogCleaner` (`Cleaner.doClean`).
"""

import threading
from collections.abc import Generator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final

from duolog_protocol.batches.batch_headers import BatchHeader, CorruptBatchError, read_header
from duolog_protocol.batches.batch_walks import WalkSteps
from duolog_protocol.batches.record_decoding import control_type
from duolog_protocol.errors import CorruptRecordError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from ..file_names import CLEANED_SUFFIX
from ..log_types import NO_ROOM
from ..retention import SegmentInfo
from ..scan import read_batches
from ..segment import Segment, SegmentLimits
from .batch_filter import BatchFilter
from .compaction_plan import CompactionPlan, KeptMarkers, group_segments
from .offset_map import OffsetMap
from .segment_swap import SegmentSwap
from .transactions import AbortedTransaction, TransactionScan, TransactionTracker

SLICE_BYTES: Final = 768 * 1024
"""Work of one slice: uncompressed bytes, plus a fixed cost for each batch and each record."""
BATCH_COST_BYTES: Final = 4096
SMALL_BATCH_BYTES: Final = 512
"""Up to this size, the fixed cost of a batch also covers its records."""
CHUNK_BYTES: Final = 256 * 1024
WRITE_BYTES: Final = 64 * 1024
SYNC_BYTES: Final = 8 * 1024 * 1024
"""Bytes between two syncs of a new segment. Without them, the sync in the last slice would be long.
"""

Batch = tuple[bytes, int, BatchHeader]
"""Data, position of the batch in it, header."""


class Source(NamedTuple):
    """A segment, with its properties at the start of the compaction."""

    segment: Segment
    info: SegmentInfo
    size_bytes: int


class Slice(NamedTuple):
    """The result of one call of `Compaction.step`, which does a few milliseconds of work."""

    read_bytes: int = 0
    written_bytes: int = 0
    swap: SegmentSwap | None = None
    """A segment swap that the log must install, or one that is complete. See `LogCompactor`."""
    obstacle: OSError | None = None
    """The lack of disk space or file descriptors that blocks a swap. The next slice retries."""


class Compaction:
    """One compaction of a log. A lock prevents that `step` and `abort` run at the same time."""

    def __init__(
        self,
        files: Files,
        directory: str,
        sources: Sequence[Source],
        plan: CompactionPlan,
        limits: SegmentLimits,
        producers: Mapping[int, tuple[int, int]],
        *,
        indexed_markers: frozenset[int],
        epoch_starts: frozenset[int],
        max_keys: int,
        delete_retention_ms: int,
        purge_offset: int,
        wall_ms: int,
    ) -> None:
        """Prepare the compaction of the part of a log that `plan` describes.

        `sources` are all segments of the log. Those after the planned part are read only for their
        transaction markers.
        """
        self.plan = plan
        self.end_offset = plan.end_offset
        """End offset (exclusive) of the compacted part. It is below `plan.end_offset` if the keys
        do not fit into memory."""
        self.is_done = False
        self.is_stopped = False
        """Set by the log when `abort` will follow, so that no further slice starts."""
        self.invalid_offset: int | None = None
        """Base offset of the first batch with invalid records, when the compaction is done."""
        self.held_end = 0
        """See `BatchFilter.held_end`; set when the compaction is done."""
        self.kept_markers = KeptMarkers()
        """The commit markers that remain in the log; set when the compaction is done."""
        self._read_bytes = self._written_bytes = 0
        """Bytes read and written since the end of the last slice."""
        self._files = files
        self._directory = directory
        self._sources = sources
        self._limits = limits
        self._producers = producers
        self._indexed_markers = indexed_markers
        self._epoch_starts = epoch_starts
        self._max_keys = max_keys
        self._delete_retention_ms = delete_retention_ms
        self._purge_offset = purge_offset
        self._wall_ms = wall_ms
        self._aborted: list[AbortedTransaction] = []
        self._swap: SegmentSwap | None = None
        """The replacement that has begun, and is neither complete nor undone."""
        self._lock = threading.Lock()
        self._work = self._run()

    # ---- any thread ----------------------------------------------------------------------------

    def step(self) -> Slice | None:
        """Do the next slice of work. Returns None if the compaction is complete.

        Raises OSError, CorruptRecordError. After an error in `NO_ROOM`, no replacement is half
        done. After any other OSError, the broker must stop.
        """
        with self._lock:
            return None if self.is_stopped else next(self._work, None)

    def abort(self) -> SegmentSwap | None:
        """Stop the compaction. Waits for a running `step`, after which no thread changes files.

        If the log already reads from a new segment, that segment swap is completed and returned.
        Any other unfinished swap is undone. Raises OSError, after which the log must go offline.
        """
        with self._lock:
            self._work.close()
            swap = self._swap
            if swap is None:
                return None
            swap.end()
            self._swap = None
            return swap if swap.is_installed else None

    # ---- the work ------------------------------------------------------------------------------

    def _run(self) -> Generator[Slice]:
        newest = OffsetMap(self._max_keys, self.plan.first_dirty_offset)
        yield from self._in_slices(self._map_keys(newest))
        batch_filter = BatchFilter(
            newest,
            self.end_offset,
            TransactionTracker(self._aborted, self._indexed_markers),
            self._producers,
            now_ms=self._wall_ms,
            delete_retention_ms=self._delete_retention_ms,
            purge_offset=self._purge_offset,
            keeps_commit_markers=self.plan.keeps_commit_markers,
            epoch_starts=self._epoch_starts,
        )
        sources = [each for each in self._sources if each.info.base_offset < self.end_offset]
        for group in group_segments(
            [source.info for source in sources],
            segment_bytes=self._limits.segment_bytes,
            index_bytes=self._limits.index_bytes,
            index_interval_bytes=self._limits.index_interval_bytes,
        ):
            yield from self._replace([sources[index] for index in group], batch_filter)
        self.invalid_offset = batch_filter.invalid_offset
        self.held_end = batch_filter.held_end
        # A marker goes one compaction after its records, so not in the dirty part.
        examined_end = min(self.plan.first_dirty_offset, self._purge_offset)
        self.kept_markers = KeptMarkers(batch_filter.commit_marker_bytes, examined_end)
        self.is_done = True

    def _in_slices[T](self, steps: WalkSteps[T]) -> Generator[Slice, None, T]:
        """Run `steps` in slices of about `SLICE_BYTES` of work, and return their result."""
        with closing(steps):
            while True:
                cost_bytes = 0
                try:
                    while cost_bytes + self._read_bytes < SLICE_BYTES:
                        cost_bytes += next(steps)
                except StopIteration as end:
                    result: T = end.value
                    break
                yield self._end_slice()
        yield self._end_slice()
        return result

    def _end_slice(self) -> Slice:
        done = Slice(self._read_bytes, self._written_bytes)
        self._read_bytes = self._written_bytes = 0
        return done

    def _map_keys(self, newest: OffsetMap) -> WalkSteps[None]:
        """Run the first pass. Reduces `end_offset` if the map is full."""
        plan = self.plan
        transactions: TransactionTracker | None = None
        for number, source in enumerate(self._sources):
            if source.info.base_offset >= plan.end_offset:
                return
            if source.info.end_offset <= plan.first_dirty_offset:
                continue

            for data, position, header in self._read(source):
                # Most logs have no transactions, so the search for aborted ones is deferred.
                if header.is_transactional and transactions is None:
                    yield from self._find_aborted(number)
                    transactions = TransactionTracker(self._aborted)
                is_aborted = transactions is not None and _is_aborted(
                    transactions, data, position, header
                )
                yield BATCH_COST_BYTES

                # An aborted record must not replace the committed value of its key.
                if is_aborted or header.is_control or header.last_offset < plan.first_dirty_offset:
                    continue
                try:
                    if header.batch_length <= SMALL_BATCH_BYTES and not header.codec:
                        missing_offset = newest.add_small(data, position, header)
                    else:
                        missing_offset = yield from newest.add(data, position, header)
                except CorruptBatchError:
                    continue  # `BatchFilter` keeps such a batch
                if missing_offset is not None:
                    self.end_offset = missing_offset
                    return

    def _find_aborted(self, first: int) -> WalkSteps[None]:
        """Read the transaction markers from segment `first` to the end of the log."""
        scan = TransactionScan()
        for source in self._sources[first:]:
            for data, position, header in self._read(source):
                if not header.is_control:
                    scan.on_records(header)
                elif header.records_count:
                    scan.on_marker(header, control_type(data, position))
                yield BATCH_COST_BYTES
        self._aborted = scan.aborted

    def _replace(self, group: Sequence[Source], batch_filter: BatchFilter) -> Generator[Slice]:
        """Copy the surviving records of adjacent segments to one new segment, and swap it in."""
        old = [source.segment for source in group]
        if not any(source.size_bytes for source in group):
            return

        new = Segment.create(
            self._files,
            self._directory,
            old[0].base_offset,
            self._limits,
            created_ms=old[-1].created_ms,
            suffix=CLEANED_SUFFIX,
        )
        new.modified_ms = old[-1].modified_ms
        swap = self._swap = SegmentSwap(self._files, self._directory, old, new)

        try:
            has_changed = yield from self._in_slices(self._copy(group, new, batch_filter))
            is_needed = has_changed or len(old) > 1
            if is_needed:
                self._finish(new)
                swap.commit()
        except Exception as error:
            # Waiting would hide an I/O error, for which the broker must stop at once.
            if isinstance(error, OSError) and error.errno not in NO_ROOM:
                with suppress(OSError):
                    swap.end()
            else:
                yield from self._end_swap(swap)
            raise

        # The log installs the new segment while this generator is suspended.
        if is_needed:
            yield Slice(swap=swap)
            assert swap.is_installed, new.base_offset
        yield from self._end_swap(swap)
        if is_needed:
            yield Slice(swap=swap)

    def _end_swap(self, swap: SegmentSwap) -> Generator[Slice]:
        """Complete or undo a segment swap, and retry while disk space or descriptors are lacking.

        The compaction counts as running meanwhile, which keeps other background jobs away from the
        half-renamed files.
        """
        while self._swap is not None:
            try:
                swap.end()
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise
                yield Slice(obstacle=error)
            else:
                self._swap = None

    def _copy(
        self, group: Sequence[Source], new: Segment, batch_filter: BatchFilter
    ) -> WalkSteps[bool]:
        """Write what remains of the segments to `new`; return whether anything has changed."""
        has_changed = False
        last_source = [source for source in group if source.size_bytes][-1]
        pieces: list[bytes] = []
        headers: list[BatchHeader] = []
        synced_bytes = pending_bytes = 0

        for source in group:
            total_bytes = 0
            for data, position, header in self._read(source):
                total_bytes += header.size_bytes
                is_last = source is last_source and total_bytes == source.size_bytes
                kept = yield from batch_filter.apply(data, position, header, is_last=is_last)
                if kept is None:
                    has_changed = True
                else:
                    is_same = data.startswith(kept, position)
                    has_changed = has_changed or not is_same
                    pieces.append(kept)
                    headers.append(header if is_same else read_header(kept))
                    pending_bytes += len(kept)

                # Syncing in portions keeps one large sync from delaying other logs' writes.
                if is_last or pending_bytes >= WRITE_BYTES:
                    new.append([b"".join(pieces)], headers)
                    self._written_bytes += pending_bytes
                    pieces, headers, pending_bytes = [], [], 0
                    if new.size_bytes - synced_bytes >= SYNC_BYTES:
                        new.file.sync()
                        synced_bytes = new.size_bytes
                yield BATCH_COST_BYTES
        return has_changed

    def _finish(self, new: Segment) -> None:
        """Make the content of the new files durable."""
        new.seal()
        new.is_moving = True
        new.file.sync()
        for path in new.index_paths():
            file = self._files.open(path)
            try:
                file.sync()
            finally:
                file.close()
        new.synced_bytes = new.size_bytes
        new.name_synced = True

    def _read(self, source: Source) -> Generator[Batch]:
        """Yield the batches of a segment. Raises CorruptRecordError if it is damaged.

        Opens the file again, because the file object of the log belongs to another thread.
        """
        valid_bytes = 0
        next_offset, end_offset = source.info.base_offset, source.info.end_offset
        file = self._files.open(source.segment.path)
        try:
            for batch in read_batches(file, 0, source.size_bytes, chunk_bytes=CHUNK_BYTES):
                header = batch[2]
                last_offset, size_bytes = header.last_offset, header.size_bytes
                # The checksum does not cover the offset.
                if not next_offset <= header.base_offset <= last_offset < end_offset:
                    break
                self._read_bytes += size_bytes
                yield batch
                next_offset = last_offset + 1
                valid_bytes += size_bytes
        finally:
            file.close()
        if valid_bytes != source.size_bytes:
            raise CorruptRecordError(source.segment.path, valid_bytes, "no valid batch")


def _is_aborted(
    transactions: TransactionTracker, data: bytes, position: int, header: BatchHeader
) -> bool:
    if not header.is_control:
        return transactions.is_aborted(header)
    marker = control_type(data, position) if header.records_count else None
    transactions.is_marker_unused(header, marker)
    return False
