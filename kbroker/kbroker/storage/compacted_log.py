"""Compaction of a log: plans it, starts it, and installs the new segments.

`Compaction` does the work in another thread. Between two of its slices, `take_slice` lets the log
read from a segment that is complete. Truncation and closing call `stop_compaction` first, so that
only one thread renames the files of a log.
"""

from __future__ import annotations

from collections.abc import Sequence

from kbroker.storage.compaction import Compaction, Slice, Source
from kbroker.storage.compaction_plan import CompactionConfig, CompactionPlan, plan_compaction
from kbroker.storage.durable_log import DurableLog
from kbroker.storage.log_types import NO_ROOM, DeletedSegment
from kbroker.storage.offset_map import BYTES_PER_KEY
from kbroker.storage.segment_swap import SegmentSwap


class CompactedLog(DurableLog):
    """A log that at most one compaction works on."""

    _compaction: Compaction | None = None

    @property
    def is_being_compacted(self) -> bool:
        """Whether a compaction is running. Segments are not deleted during that time."""
        return self._compaction is not None

    def plan_compaction(self, *, high_watermark: int, wall_ms: int) -> CompactionPlan:
        """Return the part of the log that can be compacted. Raises OSError, CorruptRecordError."""
        config = self._config.compaction or CompactionConfig()
        segments = self._segments
        stable_end_offset = self.producers.last_stable_offset(
            min(high_watermark, self.durable_end_offset)
        )
        return plan_compaction(
            segments.infos(),
            config,
            cleaned_offset=self._checkpoints.cleaned_offset,
            log_start_offset=self.log_start_offset,
            stable_end_offset=stable_end_offset,
            first_timestamp=lambda index: segments.items[index].first_timestamp,
            wall_ms=wall_ms,
        )

    def start_compaction(
        self, plan: CompactionPlan, *, memory_bytes: int, wall_ms: int
    ) -> Compaction:
        """Start a compaction. The caller runs its steps and passes each slice to `take_slice`.

        `memory_bytes` limits the memory for the keys. Raises LogOfflineError.
        """
        self._check_online()
        assert self._compaction is None, self.directory
        config = self._config.compaction or CompactionConfig()
        try:
            # Earlier compactions have removed the records of these transactions.
            self.aborted.truncate_from_start(plan.first_dirty_offset, durably=True)
        except OSError as error:
            if error.errno not in NO_ROOM:
                self._refuse(error)
        self._compaction = Compaction(
            self._files,
            self.directory,
            [
                Source(segment, info, segment.size_bytes)
                for segment, info in zip(self._segments, self._segments.infos(), strict=True)
            ],
            plan,
            self._config.segment_limits,
            self.producers.last_batches(),
            indexed_markers=self.aborted.marker_offsets(),
            max_keys=max(1, memory_bytes // BYTES_PER_KEY),
            delete_retention_ms=config.delete_retention_ms,
            wall_ms=wall_ms,
        )
        return self._compaction

    def take_slice(self, compaction: Compaction, done: Slice | None) -> Sequence[DeletedSegment]:
        """Process a slice of the compaction. Returns the segments that were replaced.

        None ends the compaction: it is complete, or it has failed.
        """
        if compaction is not self._compaction:
            return ()  # the compaction was stopped
        if done is None:
            self._compaction = None
            if compaction.is_done:
                self._checkpoints.stage_cleaned_offset(compaction.end_offset)
        elif done.swap is not None:
            if done.swap.is_installed:
                return self._on_swapped(done.swap)
            self._install(done.swap)
        return ()

    def stop_compaction(self) -> Sequence[DeletedSegment]:
        """End a running compaction; waits for its current slice. Raises LogOfflineError."""
        compaction, self._compaction = self._compaction, None
        if compaction is None:
            return ()
        try:
            swap = compaction.abort()
        except OSError as error:
            raise self._go_offline(f"compaction could not be stopped: {error}") from error
        return () if swap is None else self._on_swapped(swap)

    def _install(self, swap: SegmentSwap) -> None:
        segments = self._segments
        first = segments.items.index(swap.old[0])
        last = first + len(swap.old)
        assert segments.items[first:last] == list(swap.old), swap.new.base_offset
        assert swap.new.end_offset == swap.old[-1].end_offset, swap.new.base_offset
        swap.new.limits = self._config.segment_limits
        for segment in swap.old:
            segments.reader.forget_index(segment)
        segments.set([*segments.items[:first], swap.new, *segments.items[last:]])
        segments.reader.forget_positions()
        # The memory tail must not return records that compaction has removed.
        self._tail.drop_below(swap.new.end_offset)
        swap.is_installed = True

    def _on_swapped(self, swap: SegmentSwap) -> Sequence[DeletedSegment]:
        swap.new.is_moving = False
        self._segments.reader.note_index_use(swap.new)
        return swap.deleted
