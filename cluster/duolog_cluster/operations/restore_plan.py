"""Decides which set-aside records `duolog aside restore` produces to their partition again.

Set-aside records are those that a broker has removed from a log, and kept in a separate directory.

A set-aside record is restored unless the partition has a record with the same timestamp, key, value
and headers. A second restore therefore finds nothing to do. In a compacted topic, only the last
set-aside record of each key is restored, and only if it would not undo a newer value or a
tombstone.
"""

from collections import Counter
from enum import Enum
from hashlib import blake2b
from typing import NamedTuple

from duolog_protocol.batches.record_decoding import Record


class RecordStatus(Enum):
    """Whether a set-aside record is restored, or why not. The value is the text for the user."""

    MISSING = "missing"
    PRESENT = "in the partition already"
    REPLACED = "replaced by a newer value or a tombstone"
    MAYBE_DELETED = "left out, because compaction may have removed a newer tombstone"


class RestoreTarget(NamedTuple):
    """The settings of the topic that matter."""

    is_compacted: bool = False
    keeps_timestamps: bool = True
    tombstones_since_ms: int = 0
    """Compaction has removed no tombstone that was written after this time of day."""


class RestorePlan:
    """Pass the copy to `add`, then the partition to `compare`, then the copy to `status`."""

    def __init__(self, target: RestoreTarget, fork_offset: int) -> None:
        """The partition's records below `fork_offset` are older than all of the copy."""
        assert fork_offset >= 0, fork_offset
        self._target = target
        self._fork_offset = fork_offset
        self._unmatched: Counter[bytes] = Counter()
        self._matched: Counter[bytes] = Counter()
        self._last: dict[bytes | None, tuple[int, bytes]] = {}
        """By key: offset and digest of the copy's last record."""
        self._newer_keys: set[bytes | None] = set()
        self._older_keys: set[bytes | None] = set()
        self._later_count = 0
        self._compared_end = 0
        self._is_compared = False
        self._has_gaps = True
        self.first_timestamp_ms = 1 << 62
        """No record of the copy is older."""

    def _digest(self, record: Record) -> bytes:
        time_ms = record.timestamp if self._target.keeps_timestamps else 0
        fields = time_ms, record.key, record.value, [*record.headers]
        return blake2b(repr(fields).encode(errors="backslashreplace"), digest_size=16).digest()

    def add(self, record: Record) -> None:
        """Note the next record of the copy."""
        assert self._compared_end == 0, f"offset {record.offset} comes after the comparison began"
        digest = self._digest(record)
        self._unmatched[digest] += 1
        self.first_timestamp_ms = min(self.first_timestamp_ms, record.timestamp)
        if self._target.is_compacted:
            self._last[record.key] = record.offset, digest

    def compare(self, record: Record) -> None:
        """Note the next record of the partition."""
        assert record.offset >= self._compared_end, (record.offset, self._compared_end)
        self._compared_end = record.offset + 1
        is_older = record.offset < self._fork_offset
        self._later_count += not is_older
        digest = self._digest(record)
        if not is_older and self._unmatched.get(digest):
            self._unmatched[digest] -= 1
            self._matched[digest] += 1
            is_older = True
        if record.key in self._last:
            (self._older_keys if is_older else self._newer_keys).add(record.key)

    def on_compared(self, end_offset: int) -> None:
        """Note the end of the partition, after its last record."""
        assert end_offset >= self._compared_end, (end_offset, self._compared_end)
        self._is_compared = True
        self._has_gaps = self._later_count < end_offset - self._fork_offset

    def status(self, record: Record) -> RecordStatus:
        """Decide about the next record of the copy."""
        assert self._is_compared, "the end of the partition is unknown"
        digest = self._digest(record)
        if self._target.is_compacted and record.offset != self._last[record.key][0]:
            return RecordStatus.REPLACED
        if self._matched.get(digest):
            self._matched[digest] -= 1
            return RecordStatus.PRESENT
        if not self._target.is_compacted:
            return RecordStatus.MISSING
        if record.key in self._newer_keys:
            return RecordStatus.REPLACED
        # A tombstone leaves the log only together with all older values of its key.
        is_known = record.key in self._older_keys or not self._has_gaps
        is_young = record.timestamp >= self._target.tombstones_since_ms
        return RecordStatus.MISSING if is_known or is_young else RecordStatus.MAYBE_DELETED
