"""Decide which records of a batch compaction keeps. Reads and writes no file.

A record is kept if no newer record has its key. A tombstone, which is a record without a value, is
kept for `delete.retention.ms` after the compaction that first found it to be the newest record of
its key. Records without a key are removed; they exist only if the topic was not compacted before.
From the log's purge offset on, expired tombstones and markers stay, because a replica needs them.
The caller can let commit markers go without that delay, once their records are gone.

A batch without remaining records is removed, with three exceptions, which keep their header. The
last batch of an active producer stays, because it has the sequence number. The last batch of a
segment stays, so that no offsets are missing between two segments. The batch at which the leader
epoch changes stays, because a replica that copies the log learns the epochs from the batches. If
such a batch is a transaction marker, it stays whole.

A batch with invalid records, which earlier releases accepted, stays unchanged. Some consumers can
read a part of it, so the tombstones after it stay too. Otherwise deleted keys would return.

Source: Kafka `LogCleaner` (`Cleaner.cleanInto`, `shouldRetainRecord`), KIP-534.
"""

from collections.abc import Mapping
from typing import Final

from duolog_protocol.batches.batch_headers import BatchHeader, CorruptBatchError
from duolog_protocol.batches.batch_rewriting import (
    delete_horizon_ms,
    empty_batch,
    retain_in_steps,
)
from duolog_protocol.batches.batch_walks import WalkSteps, chunks_of, new_walk, walk_in_steps
from duolog_protocol.batches.record_decoding import control_type
from duolog_protocol.batches.records import NO_SEQUENCE
from duolog_protocol.broker.offset_gaps import is_gap

from .offset_map import RECORD_COST_BYTES, OffsetMap
from .transactions import COMMIT, TransactionTracker

FOREVER_MS: Final = 100 * 365 * 86_400_000
"""A longer `delete.retention.ms` sets no delete horizon. Timestamps are stored as differences to
the horizon, which must not overflow, even in clients that count in nanoseconds."""
_MIN_TIMESTAMP: Final = -(1 << 62)
"""The difference between a smaller timestamp and a horizon could overflow."""


class BatchFilter:
    """Removes the obsolete records from the batches of a log, which must be passed in order."""

    __slots__ = (
        "_end_offset",
        "_epoch_starts",
        "_keeps_commit_markers",
        "_new_horizon_ms",
        "_newest",
        "_now_ms",
        "_producers",
        "_purge_offset",
        "_transactions",
        "commit_marker_bytes",
        "held_end",
        "invalid_offset",
    )

    def __init__(
        self,
        newest: OffsetMap,
        end_offset: int,
        transactions: TransactionTracker,
        producers: Mapping[int, tuple[int, int]],
        *,
        now_ms: int,
        delete_retention_ms: int,
        purge_offset: int,
        keeps_commit_markers: bool = True,
        epoch_starts: frozenset[int] = frozenset(),
    ) -> None:
        """Create the filter for one compaction.

        `newest` maps each key to its newest offset below `end_offset`. Batches beyond that offset
        keep all their records.

        `producers` maps the id of each active producer to the last offset of its newest durable
        batch and to its epoch. The offset is -1 if that batch is a transaction marker whose offset
        is unknown.
        """
        self._newest = newest
        self._end_offset = end_offset
        self._epoch_starts = epoch_starts
        self._transactions = transactions
        self._producers = producers
        self._now_ms = now_ms
        self._new_horizon_ms = (
            now_ms + delete_retention_ms if delete_retention_ms <= FOREVER_MS else None
        )
        self._purge_offset = purge_offset
        self._keeps_commit_markers = keeps_commit_markers
        self.commit_marker_bytes = 0
        """Total size of the commit markers that stay."""
        self.held_end = 0
        """End offset of the last batch whose expired tombstones or marker had to stay."""
        self.invalid_offset: int | None = None
        """Base offset of the first batch with invalid records."""

    def apply(
        self, data: bytes, position: int, header: BatchHeader, *, is_last: bool
    ) -> WalkSteps[bytes | None]:
        """Return what replaces the batch at `position`: itself, a smaller one, or None.

        `is_last` marks the last batch of a segment.
        """
        if header.is_control:
            kept = yield from self._apply_to_marker(data, position, header)
        elif self._transactions.is_aborted(header):
            kept = None
        elif header.base_offset >= self._end_offset:
            kept = _unchanged(data, position, header)
        elif self._newest.is_replaced(header):
            kept = None  # the usual batch of `__consumer_offsets` needs no second walk
        else:
            kept = yield from self._apply_to_records(data, position, header)
        is_boundary = is_last or header.base_offset in self._epoch_starts or is_gap(header)
        if kept is None and (is_boundary or self._is_last_of_producer(header)):
            is_marker = header.is_control and header.records_count
            return _unchanged(data, position, header) if is_marker else empty_batch(header)
        return kept

    def _apply_to_records(
        self, data: bytes, position: int, header: BatchHeader
    ) -> WalkSteps[bytes | None]:
        horizon_ms = delete_horizon_ms(header)
        # A tombstone that is not in the map has not removed the older records of its key yet.
        may_expire = header.last_offset < self._end_offset and self.invalid_offset is None
        is_expired = may_expire and horizon_ms is not None and horizon_ms <= self._now_ms
        is_purged = is_expired and header.last_offset < self._purge_offset
        if is_purged:
            self._check_purge(header)
            assert header.next_offset <= self._end_offset, (header, self._end_offset)
        chunks = chunks_of(data, position, header, keep=True)
        walk, flags, has_tombstones = new_walk(header, has_columns=True), bytearray(), False
        try:
            for size_bytes in walk_in_steps(walk, chunks):
                newest = self._newest.newest(walk, header.base_offset)
                for index in walk.tombstones:
                    if is_purged:
                        newest[index] = 0
                    elif newest[index]:
                        has_tombstones = True
                        break
                flags += newest
                yield size_bytes + len(newest) * RECORD_COST_BYTES
        except CorruptBatchError:
            if self.invalid_offset is None:
                self.invalid_offset = header.base_offset
            return _unchanged(data, position, header)
        if 1 not in flags:
            return None
        if has_tombstones and is_expired:
            self.held_end = header.next_offset
        needs_horizon = has_tombstones and may_expire and horizon_ms is None
        new_horizon_ms = None
        if needs_horizon and walk.min_timestamp >= _MIN_TIMESTAMP:
            new_horizon_ms = self._new_horizon_ms
        if 0 not in flags and new_horizon_ms is None:
            return _unchanged(data, position, header)
        return (yield from retain_in_steps(header, chunks, flags, new_horizon_ms))

    def _apply_to_marker(
        self, data: bytes, position: int, header: BatchHeader
    ) -> WalkSteps[bytes | None]:
        marker = control_type(data, position) if header.records_count else None
        is_unused = self._transactions.is_marker_unused(header, marker)
        if marker == COMMIT:
            may_go_early = (
                not self._keeps_commit_markers and header.last_offset < self._purge_offset
            )
            if is_unused and may_go_early:
                return None
            self.commit_marker_bytes += header.size_bytes

        # Another replica may still need this marker, so it outlasts its horizon.
        horizon_ms = delete_horizon_ms(header)
        is_expired = horizon_ms is not None and horizon_ms <= self._now_ms
        if marker is not None and is_expired and header.last_offset >= self._purge_offset:
            self.held_end = header.next_offset
            return _unchanged(data, position, header)

        # Readers need the marker as long as any record of its transaction remains.
        if not is_unused:
            return _unchanged(data, position, header)
        if marker is None:
            return None
        if is_expired:
            self._check_purge(header)
            return None

        # The marker gets a horizon now, so that a reader that has seen the records can still find
        # out how their transaction ended (KIP-534).
        if horizon_ms is not None or self._new_horizon_ms is None:
            return _unchanged(data, position, header)
        chunks = chunks_of(data, position, header)
        return (yield from retain_in_steps(header, chunks, bytearray([1]), self._new_horizon_ms))

    def _check_purge(self, header: BatchHeader) -> None:
        """Assert that the log keeps all tombstones and markers from its purge offset on."""
        assert header.next_offset <= self._purge_offset, (header, self._purge_offset)

    def _is_last_of_producer(self, header: BatchHeader) -> bool:
        if header.producer_id not in self._producers:
            return False
        last_offset, producer_epoch = self._producers[header.producer_id]
        if last_offset >= 0:
            return header.last_offset == last_offset
        was_marker = header.base_sequence == NO_SEQUENCE and not header.is_transactional
        return (header.is_control or was_marker) and header.producer_epoch == producer_epoch


def _unchanged(data: bytes, position: int, header: BatchHeader) -> bytes:
    return data[position : position + header.size_bytes]
