"""The log's side of a compaction: plans it, starts it, and swaps the compacted segments in.

The class `Compaction` copies the records into new segments in another thread, in short slices of
work. After each slice, the method `take_slice` checks whether a new segment is complete. If so, it
puts it in the place of the old segments. The method `stop` ends the compaction before the log is
truncated or closed, so that only one thread renames the files of a log.
"""

from collections.abc import Sequence

from duolog_runtime.disk.files import Files
from duolog_runtime.disk.steps import Steps, blocking

from ..directory.text_files import PartitionCheckpoints
from ..log_types import DeletedSegment, LogConfig, ProducerTracker, unless_no_room
from ..maintenance import Claim, LogJob, Maintenance
from ..memory_tail import MemoryTail
from ..segment_list import SegmentList
from ..state.aborted_index import AbortedIndex
from ..state.epoch_cache import EpochCache
from .compaction import Compaction, Slice, Source
from .compaction_plan import CompactionConfig, CompactionPlan, KeptMarkers, plan_compaction
from .offset_map import BYTES_PER_KEY
from .purge_state import PurgeState
from .segment_swap import SegmentSwap


class LogCompactor:
    """The part of a log that runs at most one compaction at a time."""

    def __init__(
        self,
        files: Files,
        directory: str,
        *,
        segments: SegmentList,
        tail: MemoryTail,
        maintenance: Maintenance,
        checkpoints: PartitionCheckpoints,
        producers: ProducerTracker,
        aborted: AbortedIndex,
        epochs: EpochCache,
    ) -> None:
        self._files = files
        self._directory = directory
        self._segments = segments
        self._tail = tail
        self._maintenance = maintenance
        self._claim: Claim | None = None
        self._checkpoints = checkpoints
        self._producers = producers
        self._aborted = aborted
        self._epochs = epochs
        self.purge = PurgeState(files, directory)
        self.running: Compaction | None = None
        self.kept_markers = KeptMarkers()
        """The commit markers that the last compaction since the log was opened has kept."""

    def plan(
        self, log_config: LogConfig, *, log_start_offset: int, end_offset: int, wall_ms: int
    ) -> CompactionPlan:
        """Return the part below `end_offset` to compact. Raises OSError, CorruptRecordError."""
        config = log_config.compaction or CompactionConfig()
        segments = self._segments
        stable_end_offset = self._producers.last_stable_offset(end_offset)
        return plan_compaction(
            segments.infos(),
            config,
            cleaned_offset=self._checkpoints.cleaned_offset,
            log_start_offset=log_start_offset,
            stable_end_offset=stable_end_offset,
            first_timestamp=lambda index: segments.items[index].first_timestamp,
            wall_ms=wall_ms,
        )

    def start(
        self,
        log_config: LogConfig,
        plan: CompactionPlan,
        *,
        durable_end_offset: int,
        memory_bytes: int,
        wall_ms: int,
    ) -> Compaction:
        """Start a compaction. The caller runs its steps and passes each slice to `take_slice`.

        `memory_bytes` limits the memory for the keys. Raises OSError.
        """
        assert self.running is None and self._maintenance.allows(LogJob.COMPACTION), self._directory
        config = log_config.compaction or CompactionConfig()
        with unless_no_room():
            # Earlier compactions have removed the records of these transactions.
            self._aborted.truncate_from_start(plan.first_dirty_offset, durably=True)
        first_offset = self._segments.base_offsets[0]
        epoch_starts = [start for _, start in self._epochs.entries if start > first_offset]
        self.running = Compaction(
            self._files,
            self._directory,
            [
                Source(segment, info, segment.size_bytes)
                for segment, info in zip(self._segments, self._segments.infos(), strict=True)
            ],
            plan,
            log_config.segment_limits,
            self._producers.last_batches(durable_end_offset),
            indexed_markers=self._aborted.marker_offsets(),
            epoch_starts=frozenset(epoch_starts),
            max_keys=max(1, memory_bytes // BYTES_PER_KEY),
            delete_retention_ms=config.delete_retention_ms,
            purge_offset=self.purge.limit,
            wall_ms=wall_ms,
        )
        self._claim = self._maintenance.claim(LogJob.COMPACTION)
        return self.running

    def take_slice(self, compaction: Compaction, done: Slice | None) -> Sequence[DeletedSegment]:
        """Apply the result of `Compaction.step` to the log, and return any replaced segments.

        `done` is None if the compaction has ended, whether it is complete or has failed.
        """
        if compaction is not self.running:
            return ()  # the compaction was stopped
        if done is None:
            self._end()
            if compaction.is_done:
                self._checkpoints.stage_cleaned_offset(compaction.end_offset)
                self.purge.on_compacted(compaction.held_end)
                self.kept_markers = compaction.kept_markers
        elif done.swap is not None:
            if done.swap.is_installed:
                return self._on_swapped(done.swap)
            self._install(done.swap)
        return ()

    def stop(self) -> Steps[Sequence[DeletedSegment]]:
        """End a running compaction, and wait until its thread has paused. Raises OSError."""
        compaction = self.running
        if compaction is None:
            return ()
        self._end()
        compaction.is_stopped = True
        swap = yield from blocking(compaction.abort)
        return () if swap is None else self._on_swapped(swap)

    def _end(self) -> None:
        self.running = None
        if self._claim is not None:
            self._claim.release()

    def _install(self, swap: SegmentSwap) -> None:
        segments = self._segments
        first = segments.items.index(swap.old[0])
        last = first + len(swap.old)
        assert segments.items[first:last] == list(swap.old), swap.new.base_offset
        assert swap.new.end_offset == swap.old[-1].end_offset, swap.new.base_offset
        swap.new.limits = segments.active.limits
        segments.set([*segments.items[:first], swap.new, *segments.items[last:]])
        segments.reader.forget_positions()
        # The memory tail must not return records that compaction has removed.
        self._tail.drop_below(swap.new.end_offset)
        swap.is_installed = True

    def _on_swapped(self, swap: SegmentSwap) -> Sequence[DeletedSegment]:
        swap.new.is_moving = False
        self._segments.reader.note_index_use(swap.new)
        return swap.deleted
