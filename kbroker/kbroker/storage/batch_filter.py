"""Decide which records of a batch compaction keeps. Reads and writes no file.

A record is kept if no newer record has its key. A tombstone, which is a record without a value, is
kept for `delete.retention.ms` after the compaction that first found it to be the newest record of
its key. Records without a key are removed, because only a topic that was not compacted before can
contain them. A batch without remaining records is removed, except for two that stay as a header:
the last batch of an active producer, which has its sequence number, and the last batch of a
segment, so that the offsets of two segments always join.

Source: Kafka `LogCleaner` (`Cleaner.cleanInto`, `shouldRetainRecord`), KIP-534.
"""

from __future__ import annotations

from collections.abc import Mapping

from duolog_protocol.batches.batch_rewriting import (
    delete_horizon_ms,
    empty_batch,
    read_keys,
    retain_records,
)
from duolog_protocol.batches.record_decoding import control_type
from duolog_protocol.batches.records import BatchHeader, CorruptBatchError
from kbroker.storage.offset_map import OffsetMap
from kbroker.storage.transactions import TransactionTracker


class BatchFilter:
    """Applies the result of the first pass over a log to each batch, in order."""

    __slots__ = (
        "_end_offset",
        "_new_horizon_ms",
        "_newest",
        "_now_ms",
        "_producers",
        "_transactions",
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
    ) -> None:
        """`newest` has the keys of the records below `end_offset`; later batches stay complete.

        `producers` has the last batch of each active producer: producer id -> last offset, -1 if
        only a transaction marker is known, and the producer's epoch.
        """
        self._newest = newest
        self._end_offset = end_offset
        self._transactions = transactions
        self._producers = producers
        self._now_ms = now_ms
        self._new_horizon_ms = now_ms + delete_retention_ms

    def apply(
        self, data: bytes, position: int, header: BatchHeader, *, is_last: bool
    ) -> bytes | None:
        """Return what replaces the batch at `position`: itself, a smaller one, or None.

        `is_last` marks the last batch of a segment.
        """
        if header.is_control:
            found = self._apply_to_marker(data, position, header)
        elif self._transactions.is_aborted(header):
            found = None
        elif header.base_offset >= self._end_offset:
            found = _unchanged(data, position, header)
        else:
            found = self._apply_to_records(data, position, header)
        if found is None and (is_last or self._is_last_of_producer(header)):
            return empty_batch(header)
        return found

    def _apply_to_records(self, data: bytes, position: int, header: BatchHeader) -> bytes | None:
        if not header.records_count:
            return None
        try:
            records = read_keys(data, position, header)
        except CorruptBatchError:
            # Its checksum is right, so a producer sent it like this before the topic was compacted.
            return _unchanged(data, position, header)
        kept = self._newest.newest(records.keys, records.offsets)
        horizon_ms = delete_horizon_ms(header)
        needs_horizon = False
        if records.tombstones:
            tombstones = set(records.tombstones)
            values = [index for index in kept if index not in tombstones]
            if horizon_ms is None:
                needs_horizon = len(values) < len(kept)
            elif horizon_ms <= self._now_ms:
                kept = values
        if not kept:
            return None
        if len(kept) == header.records_count and not needs_horizon:
            return _unchanged(data, position, header)
        return retain_records(
            header, records, kept, new_horizon_ms=self._new_horizon_ms if needs_horizon else None
        )

    def _apply_to_marker(self, data: bytes, position: int, header: BatchHeader) -> bytes | None:
        marker = control_type(data, position) if header.records_count else None
        if not self._transactions.is_marker_unused(header, marker):
            return _unchanged(data, position, header)
        horizon_ms = delete_horizon_ms(header)
        if marker is None or (horizon_ms is not None and horizon_ms <= self._now_ms):
            return None
        if horizon_ms is not None:
            return _unchanged(data, position, header)
        records = read_keys(data, position, header)
        return retain_records(header, records, [0], new_horizon_ms=self._new_horizon_ms)

    def _is_last_of_producer(self, header: BatchHeader) -> bool:
        if header.producer_id not in self._producers:
            return False
        last_offset, producer_epoch = self._producers[header.producer_id]
        if last_offset >= 0:
            return header.last_offset == last_offset
        return header.is_control and header.producer_epoch == producer_epoch


def _unchanged(data: bytes, position: int, header: BatchHeader) -> bytes:
    return data[position : position + header.size_bytes]
