"""Open a log: by its ends after a clean shutdown, else by checking all batches that may be damaged.

The recovery point is the offset up to which the log was synced. It is written after the sync, and
lowered before a truncation. Therefore:

- Damage at or above the recovery point comes from the crash. The log is truncated there.
- Damage below it is a loss of synced data. A batch that still joins its neighbours stays in the
  log, and reads refuse it. Otherwise the log is refused with `CorruptRecordError`.
- The result is a prefix of the log. A segment that does not join the one before it is deleted.
- Indexes, leader epochs and producer state are rebuilt for the part that is checked.

Recovering a log twice gives the same result. Source: Kafka `LogLoader`, KAFKA-3919.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from struct import Struct

from duolog_protocol.batches.records import HEADER_BYTES, LOG_OVERHEAD_BYTES, BatchHeader
from duolog_protocol.errors import CorruptRecordError
from duolog_runtime.files import Files
from duolog_runtime.steps import run_now
from kbroker.storage import epoch_cache, producer_snapshot
from kbroker.storage.aborted_index import AbortedIndex
from kbroker.storage.checkpoints import (
    TEMPORARY_SUFFIX,
    PartitionCheckpoints,
    write_partition_metadata,
)
from kbroker.storage.epoch_cache import EpochCache
from kbroker.storage.index import MAX_RELATIVE_OFFSET
from kbroker.storage.log import Log
from kbroker.storage.log_types import NO_ROOM, LogConfig, ProducerStates
from kbroker.storage.memory_tail import TailBudget
from kbroker.storage.producer_restore import restore_producers
from kbroker.storage.scan import WALK_CHUNK_BYTES, read_batches, scan_headers
from kbroker.storage.segment import (
    CLEANED_SUFFIX,
    DELETED_SUFFIX,
    LOG_SUFFIX,
    OFFSET_INDEX_SUFFIX,
    TIME_INDEX_SUFFIX,
    Segment,
    file_name,
)
from kbroker.storage.segment_swap import complete_swaps
from kbroker.storage.truncation import delete_batches

_SEARCHED_BYTES = 16 * 1024 * 1024
_LENGTH_AND_DELTA = Struct(">8xI11xI")
_LEFTOVER_SUFFIXES = (DELETED_SUFFIX, TEMPORARY_SUFFIX, CLEANED_SUFFIX)
_SEGMENT_SUFFIXES = (LOG_SUFFIX, OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX)


@dataclass(slots=True)
class RecoveryReport:
    """Result of opening a log, for the log events of the broker."""

    clean: bool = False
    scanned_bytes: int = 0
    cut_bytes: int = 0
    deleted_segments: int = 0
    damage: dict[int, CorruptRecordError] = field(default_factory=dict)
    """The damaged batches that stay in the log, by their offsets."""


def create_log(
    files: Files,
    directory: str,
    *,
    config: LogConfig,
    checkpoints: PartitionCheckpoints,
    producers: ProducerStates,
    wall_ms: int,
    tail_budget: TailBudget | None = None,
    start_offset: int = 0,
    topic_id: str | None = None,
) -> Log:
    """Return an empty log. Its first append, or `Log.create_files`, creates its directory.

    Checkpoint lines that a deleted partition of the same name left are removed. Raises OSError.
    """
    checkpoints.forget()
    segment = Segment(files, directory, start_offset, config.segment_limits, created_ms=wall_ms)

    def create_files() -> None:
        files.mkdir(directory)
        segment.create_file()
        if topic_id is not None:
            write_partition_metadata(files, directory, topic_id)

    producers.load([])
    log = Log(
        files,
        directory,
        config=config,
        checkpoints=checkpoints,
        producers=producers,
        aborted=AbortedIndex(files, directory),
        epochs=EpochCache(files, f"{directory}/{epoch_cache.FILE_NAME}"),
        segments=[segment],
        log_start_offset=start_offset,
        delete_batches=delete_batches,
        tail_budget=tail_budget,
        create_files=create_files,
    )
    log.mark_unsynced()
    return log


def open_log(
    files: Files,
    directory: str,
    *,
    config: LogConfig,
    checkpoints: PartitionCheckpoints,
    producers: ProducerStates,
    clean: bool,
    wall_ms: int,
    tail_budget: TailBudget | None = None,
    report: RecoveryReport | None = None,
    has_whole_writes: bool = False,
) -> Log:
    """Open the log in `directory`. `clean`: the broker found a clean-shutdown file.

    `has_whole_writes`: no power failure has occurred, so only the last batch can be incomplete.
    Raises CorruptRecordError if synced data is damaged or missing, OSError.
    """
    recovery = _Recovery(
        files, directory, config, checkpoints, wall_ms=wall_ms, report=report or RecoveryReport()
    )
    recovery.has_whole_writes = has_whole_writes
    epochs = recovery.run(clean, producers)
    log = Log(
        files,
        directory,
        config=config,
        checkpoints=checkpoints,
        producers=producers,
        aborted=recovery.aborted,
        epochs=epochs,
        segments=recovery.segments,
        log_start_offset=recovery.log_start_offset,
        delete_batches=delete_batches,
        tail_budget=tail_budget,
    )
    for offset, error in recovery.report.damage.items():
        log.damage.add(offset, error)
    if not recovery.report.clean and producers.snapshot():
        # Retention may delete the batches that this state was read from.
        try:
            log.save_producers()
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
    return log


class _Recovery:
    """The steps of one opening, in order of the calls in `run`."""

    def __init__(
        self,
        files: Files,
        directory: str,
        config: LogConfig,
        checkpoints: PartitionCheckpoints,
        *,
        wall_ms: int,
        report: RecoveryReport,
    ) -> None:
        self.files = files
        self.directory = directory
        self.limits = config.segment_limits
        self.recovery_point = checkpoints.recovery_point
        self.checkpointed_start = checkpoints.log_start_offset
        self.cleaned_offset = checkpoints.cleaned_offset
        self.log_start_offset = checkpoints.log_start_offset or 0
        self.wall_ms = wall_ms
        self.segments: list[Segment] = []
        self.aborted = AbortedIndex(files, directory)
        self.scan_start = 0
        """Offset from which on all batches were checked."""
        self.transitions: list[tuple[int, int, int]] = []
        """Changes of the leader epoch in the checked part: epoch, base offset, end offset of the
        batch before."""
        self.report = report
        self.has_whole_writes = False

    def run(self, clean: bool, producers: ProducerStates) -> EpochCache:
        bases = self._segment_files()
        if not bases:
            self._start_empty()
        else:
            self.segments = [
                Segment.existing(
                    self.files, self.directory, base, self.limits, wall_ms=self.wall_ms
                )
                for base in bases
            ]
            if not (clean and self._open_clean()):
                self._scan()
            if self.segments[-1].end_offset < self.log_start_offset:
                self._restart_at_log_start()
        epochs = self._recover_epochs()
        end_offset = self.segments[-1].end_offset
        producer_snapshot.delete_outside(
            self.files, self.directory, first=self.segments[0].base_offset, last=end_offset
        )
        if not self.report.clean:
            # Snapshots in the checked part may not match its data, because they were not synced.
            producer_snapshot.delete_outside(
                self.files, self.directory, first=0, last=max(self.scan_start, 0)
            )
        if not self.aborted.load():
            # Only the index needs the whole log: a snapshot also has producers without batches.
            run_now(
                restore_producers(
                    self.files,
                    self.directory,
                    producers,
                    self.segments,
                    aborted=self.aborted,
                    end_offset=end_offset,
                    from_start=True,
                )
            )
        run_now(
            restore_producers(
                self.files,
                self.directory,
                producers,
                self.segments,
                aborted=self.aborted,
                end_offset=end_offset,
            )
        )
        return epochs

    def _segment_files(self) -> list[int]:
        """Return the base offsets of all valid segments; delete leftover files."""
        names = self.files.list(self.directory)
        if complete_swaps(self.files, self.directory, names):
            names = self.files.list(self.directory)
        for name in names:
            if name.endswith(_LEFTOVER_SUFFIXES):
                self.files.unlink(f"{self.directory}/{name}")
        bases = sorted(
            int(name[:20])
            for name in names
            if len(name) == 24 and name.endswith(LOG_SUFFIX) and name[:20].isdecimal()
        )
        for name in names:
            orphan = name.endswith((OFFSET_INDEX_SUFFIX, TIME_INDEX_SUFFIX))
            if orphan and name[:20].isdecimal() and int(name[:20]) not in bases:
                self.files.unlink(f"{self.directory}/{name}")
        hidden = 0
        while hidden + 1 < len(bases) and bases[hidden + 1] <= self.log_start_offset:
            hidden += 1
        self._delete_files(bases[:hidden])
        bases = bases[hidden:]
        if bases and self.checkpointed_start is None:
            self.log_start_offset = bases[0]
        if self._holds_synced_data and (not bases or bases[0] > self.log_start_offset):
            raise CorruptRecordError(
                f"{self.directory}/{file_name(self.log_start_offset, LOG_SUFFIX)}",
                0,
                f"no segment contains offset {self.log_start_offset}, although the log was synced "
                f"up to {self.recovery_point}",
            )
        if bases and bases[0] > self.log_start_offset:
            # A full truncation was interrupted: the remaining segments start after the log start.
            self._delete_files(bases)
            return []
        return bases

    @property
    def _holds_synced_data(self) -> bool:
        return self.recovery_point > self.log_start_offset

    def _start_empty(self) -> None:
        segment = Segment.create(
            self.files,
            self.directory,
            self.log_start_offset,
            self.limits,
            created_ms=self.wall_ms,
        )
        self.files.sync_dir(self.directory)
        segment.name_synced = True
        self.segments = [segment]
        self.scan_start = self.log_start_offset

    def _restart_at_log_start(self) -> None:
        """Start an empty log at the log start offset, because all records are below it."""
        for segment in self.segments:
            segment.release()
        self._delete_files([segment.base_offset for segment in self.segments])
        self.transitions.clear()
        self._start_empty()

    def _open_clean(self) -> bool:
        """Open all segments by their ends. Returns False if the result is inconsistent."""
        try:
            for number in range(len(self.segments) - 1):
                self._open_sealed(number)
            self.segments[-1].open_active()
        except CorruptRecordError:
            return False
        if self.segments[-1].end_offset != max(self.recovery_point, self.log_start_offset):
            return False
        self.scan_start = self.segments[-1].end_offset
        self.report.clean = True
        return True

    def _scan(self) -> None:
        """Check every batch from the segment that holds the recovery point on."""
        segments = self.segments
        first = 0
        while first + 1 < len(segments) and segments[first + 1].base_offset <= self.recovery_point:
            self._open_sealed(first)
            first += 1
        self.scan_start = expected_offset = segments[first].base_offset
        latest_epoch = -1
        for number in range(first, len(segments)):
            segment = segments[number]
            segment.sealed = number + 1 < len(segments)
            if number > first and not self._joins(expected_offset, segment.base_offset):
                self._refuse_if_synced(segment.path, 0, expected_offset)
                self._drop_from(number)
                break
            size_bytes, latest_epoch = self._scan_segment(segment, latest_epoch)
            expected_offset = segment.end_offset
            if segment.size_bytes < size_bytes:
                self._refuse_if_synced(segment.path, segment.size_bytes, expected_offset)
                self._refuse_if_followed(segment, size_bytes)
                self.report.cut_bytes += size_bytes - segment.size_bytes
                segment.file.truncate(segment.size_bytes)
                self._drop_from(number + 1)
                break
        last = self.segments[-1]
        last.sealed = False
        self._refuse_if_synced(last.path, last.size_bytes, last.end_offset)
        for segment in self.segments[first:]:
            # The checked batches may be only in the page cache.
            segment.file.sync()
            segment.synced_bytes = segment.size_bytes
            segment.name_synced = True
            if segment.sealed:
                segment.seal()
                segment.drop_indexes()
                segment.release()
        self.files.sync_dir(self.directory)

    def _open_sealed(self, number: int) -> None:
        """Open a synced segment and check that it joins the next one."""
        segment, next_base_offset = self.segments[number], self.segments[number + 1].base_offset
        segment.open_sealed(next_base_offset)
        if not self._joins(segment.end_offset, next_base_offset):
            raise CorruptRecordError(
                segment.path,
                segment.size_bytes,
                f"the segment ends at offset {segment.end_offset}, but the next one starts at "
                f"{next_base_offset}",
            )

    def _joins(self, end_offset: int, next_base_offset: int) -> bool:
        """Return whether no segment is missing between two.

        Kafka's compaction can remove the last batches of a segment, but only below the offset up to
        which the log was compacted. Elsewhere, a gap means a lost segment, unless a relative offset
        would not fit: then a replica of a compacted log starts a new segment.
        """
        gap = next_base_offset - end_offset
        return (
            gap == 0
            or gap > MAX_RELATIVE_OFFSET
            or (gap > 0 and next_base_offset <= self.cleaned_offset)
        )

    def _scan_segment(self, segment: Segment, latest_epoch: int) -> tuple[int, int]:
        """Check the batches of a segment; return the size of the file and the last leader epoch."""
        size_bytes = segment.start_recovery()
        for header in self._batches_of(segment, size_bytes):
            if header.base_offset < segment.end_offset:
                break
            if header.last_offset - segment.base_offset > MAX_RELATIVE_OFFSET:
                break
            if 0 <= header.leader_epoch < latest_epoch:
                break  # old batches after a truncation that was not durable
            if header.leader_epoch > latest_epoch:
                latest_epoch = header.leader_epoch
                self.transitions.append((latest_epoch, header.base_offset, segment.end_offset))
            segment.note_batch(header)
        self.report.scanned_bytes += size_bytes
        return size_bytes, latest_epoch

    def _batches_of(self, segment: Segment, size_bytes: int) -> Iterator[BatchHeader]:
        """Yield the headers up to the first invalid batch that a crash can explain."""
        while True:
            for _, _, header in read_batches(segment.file, segment.size_bytes, size_bytes):
                yield header
            position, offset = segment.size_bytes, segment.end_offset
            headers = scan_headers(segment.file, position, size_bytes)
            damaged, following = next(headers, None), next(headers, None)
            if damaged is None or damaged[1].base_offset != offset:
                return
            header = damaged[1]
            if following is None:
                joins = header.next_offset == self.recovery_point or any(
                    each.base_offset == header.next_offset for each in self.segments
                )
                joins = joins and position + header.size_bytes == size_bytes
            else:
                joins = following[1].base_offset == header.next_offset
            # The recovery point also follows the log start, which can be in an unsynced batch.
            was_synced = self._holds_synced_data and header.next_offset <= self.recovery_point
            if not (joins and (was_synced or self.has_whole_writes)):
                return
            problem = f"the batch with offset {offset} is invalid"
            self.report.damage[offset] = CorruptRecordError(segment.path, position, problem)
            yield header

    def _refuse_if_followed(self, segment: Segment, size_bytes: int) -> None:
        """Refuse to cut a valid batch where only the last write can be incomplete.

        Without a recovery point the batch is cut, which lets an operator accept the loss.
        """
        if not (self.has_whole_writes and self.recovery_point):
            return
        start = segment.size_bytes
        rest = segment.file.pread(min(size_bytes - start, _SEARCHED_BYTES), start)
        if len(rest) < HEADER_BYTES:
            return
        length, last_delta = _LENGTH_AND_DELTA.unpack_from(rest)
        next_offset = (segment.end_offset + last_delta + 1).to_bytes(8)
        for at in (0, LOG_OVERHEAD_BYTES + length, rest.find(next_offset, HEADER_BYTES)):
            if at >= 0 and any(read_batches(segment.file, start + at, size_bytes)):
                problem = f"valid batches follow an invalid one near offset {segment.end_offset}"
                raise CorruptRecordError(segment.path, start, problem)

    def _refuse_if_synced(self, path: str, position: int, offset: int) -> None:
        if self._holds_synced_data and offset < self.recovery_point:
            raise CorruptRecordError(
                path,
                position,
                f"no valid batch at offset {offset}, although the log was synced up to "
                f"{self.recovery_point}",
            )

    def _drop_from(self, number: int) -> None:
        """Delete the segments from `number` on, newest first."""
        dropped = self.segments[number:]
        self.segments = self.segments[:number]
        for segment in dropped:
            segment.release()
        self._delete_files([segment.base_offset for segment in reversed(dropped)])
        self.report.deleted_segments += len(dropped)

    def _delete_files(self, bases: Sequence[int]) -> None:
        for base in bases:
            for suffix in _SEGMENT_SUFFIXES:
                with suppress(FileNotFoundError):
                    self.files.unlink(f"{self.directory}/{file_name(base, suffix)}")

    def _recover_epochs(self) -> EpochCache:
        """Combine the checkpointed leader epochs with those of the checked batches."""
        path = f"{self.directory}/{epoch_cache.FILE_NAME}"
        end_offset = self.segments[-1].end_offset
        stored = epoch_cache.read_entries(self.files, path)
        entries = stored
        if entries is None:
            entries = self._epochs_of_believed_part()
        kept = [entry for entry in entries if entry[1] < self.scan_start]
        newer = [entry for entry in entries if self.scan_start <= entry[1] <= end_offset]
        if self.report.clean:
            kept, newer = [*kept, *newer], []
        for epoch, start, end_before in self.transitions:
            # Compaction can remove some or all batches of an epoch, but the epoch's line is kept.
            kept += [
                entry
                for entry in newer
                if end_before <= entry[1] <= start
                and entry[0] <= epoch
                and (not kept or entry[0] > kept[-1][0])
            ]
            if not kept or epoch > kept[-1][0]:
                kept.append((epoch, start))
        # An election that was not followed by an append has a line at the log end (KAFKA-7415).
        kept += [
            entry
            for entry in newer
            if entry[1] == end_offset and (not kept or entry[0] > kept[-1][0])
        ]
        cache = EpochCache(self.files, path, kept)
        if kept != stored and (kept or stored):
            cache.write()
        cache.truncate_from_start(self.log_start_offset)
        return cache

    def _epochs_of_believed_part(self) -> list[tuple[int, int]]:
        """Read the leader epochs of the unchecked segments from their headers."""
        entries: list[tuple[int, int]] = []
        for segment in self.segments:
            if segment.base_offset >= self.scan_start:
                break
            for _, header in scan_headers(
                segment.file, 0, segment.size_bytes, chunk_bytes=WALK_CHUNK_BYTES
            ):
                if not entries or header.leader_epoch > entries[-1][0]:
                    entries.append((header.leader_epoch, header.base_offset))
        return [entry for entry in entries if entry[0] >= 0]
