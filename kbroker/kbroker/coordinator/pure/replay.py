"""Rebuilds the state of a coordinator from its partition of an internal topic.

The last record of a key replaces all earlier ones. The method `add` therefore collects the last
value of each key, and each call of the method `apply_some` decodes and applies a portion of these
values. The caller serves other requests between the calls. A record of a transaction takes effect
only at the transaction's commit marker. The records of transactions that are still open are applied
last, each wrapped in an `InTransaction` object, so that it still waits for its marker.

Source: Kafka `GroupMetadataManager.doLoadGroupsAndOffsets`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from itertools import chain
from math import isqrt
from typing import Any, Final
from zlib import crc32

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.record_decoding import decode_columns
from duolog_protocol.batches.records import NO_PRODUCER_ID

from .pending_values import PendingValues
from .record_fields import UnreadableRecordError
from .record_writer import InTransaction

_TABLES: Final = 256
"""Number of tables for the keys. One table of millions would take too long to grow and to free."""


class Replay:
    """Rebuilds groups and offsets from the records of one partition."""

    def __init__(self, apply: Callable[[Any], None], decode: Callable[[bytes, bytes], Any]) -> None:
        """`decode` returns the record for a key and a value, or None to skip it."""
        self.next_offset = 0
        """Offset of the next batch to add."""
        self.unreadable_count = 0
        """Number of records that were skipped because they cannot be decoded."""
        self.first_problem: str | None = None
        """The reason for the first of them."""
        self._apply = apply
        self._decode = decode
        self._pending: PendingValues[bytes, bytes | None] = PendingValues()
        self._latest: dict[int, dict[bytes, bytes | None]] = defaultdict(dict)
        self._survivors: Iterator[tuple[int, bytes, bytes | None]] | None = None

    def add(self, batches: bytes) -> None:
        """Add complete batches, in the order of the log. Raises CorruptBatchError."""
        assert self._survivors is None, "records are applied already"
        pending = self._pending
        for position, header in iter_headers(batches):
            self.next_offset = header.next_offset
            if header.is_control:
                marker = decode_marker(batches, position, header)
                if marker is not None:
                    self._update(pending.end(marker.producer_id, marker.is_committed)[1])
                continue
            columns = decode_columns(batches, position, header)
            records = dict(zip((key or b"" for key in columns.keys), columns.values, strict=True))
            if header.is_transactional:
                for key, value in records.items():
                    pending.add(header.producer_id, key, value)
                continue
            self._update(records)
            if pending:
                for key in records:
                    pending.supersede(key)

    def _update(self, records: dict[bytes, bytes | None]) -> None:
        # The shares of the tables differ by up to a factor of two, so they grow at different times.
        latest, first, count = self._latest, _TABLES**2, 3 * _TABLES**2
        for key, value in records.items():
            latest[isqrt(first + crc32(key) % count)][key] = value

    def apply_some(self, count: int) -> bool:
        """Apply up to `count` records. Returns True once all records are applied."""
        if self._survivors is None:
            tables = map(self._latest.pop, list(self._latest))
            committed = ((NO_PRODUCER_ID, *each) for table in tables for each in table.items())
            self._survivors = chain(committed, self._pending)
        for _ in range(count):
            record = next(self._survivors, None)
            if record is None:
                return True
            try:
                self._apply_one(*record)
            except UnreadableRecordError as error:
                self.unreadable_count += 1
                self.first_problem = self.first_problem or str(error)
        return False

    def _apply_one(self, producer_id: int, encoded_key: bytes, encoded_value: bytes | None) -> None:
        if encoded_value is None:
            return  # earlier values of this key were not applied, so there is nothing to delete
        record = self._decode(encoded_key, encoded_value)
        if record is not None:
            self._apply(record if producer_id < 0 else InTransaction(producer_id, record))
