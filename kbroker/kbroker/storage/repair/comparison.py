"""Counts the records of a set-aside copy that its log lacks. If there are none, the copy can go.

The comparison goes batch by batch, and a batch that compaction may have removed from the log does
not count as missing. After an unclean election that rule is unsafe, because the newer record of a
key may have been lost. Each key of such a batch then needs a record in the log that is at least as
new.

The work runs in steps, uses no open log, and raises OSError.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from hashlib import blake2b
from typing import Final

from duolog_protocol.batches.batch_headers import BatchHeader, CorruptBatchError
from duolog_protocol.batches.batch_walks import WalkSteps, chunks_of, new_walk, walk_in_steps
from duolog_protocol.batches.record_decoding import control_type
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files
from duolog_runtime.disk.steps import Steps, blocking

from ..compaction.offset_map import RECORD_COST_BYTES
from ..compaction.transactions import TransactionScan, TransactionTracker
from .salvage import SalvagedBatch, batches_in

_STEP_BYTES: Final = 4 * 1024 * 1024
"""Size of the batches that one step reads."""
MAX_KEYS: Final = 400_000
"""Number of keys in memory, at about 200 bytes each. More keys take several passes."""
MAX_PASSES: Final = 16
"""If the keys need more passes, their records count as missing, and the copy stays."""
_DIGEST_BYTES: Final = 12
_DIGESTS_COUNT: Final = 256**_DIGEST_BYTES


class Served(NamedTuple):
    """The partition's live log, in which the records of a set-aside copy are looked up."""

    directory: str
    deleted: range
    """The offsets that were deleted on purpose. The range ends at the log start offset."""
    end_offset: int
    """Exclusive; the records below it are on disk."""
    epochs: Sequence[tuple[int, int]] | None
    """The leader epochs with their start offsets; None if compaction cannot explain a gap."""
    settled_epochs: range
    """Leader epochs of which the log is known to have all acknowledged records."""
    unclean_epoch: int = -1
    """Leader epoch of the last unclean election, whose winner may lack any earlier record."""


def missing_records(files: Files, directory: str, log: Served, start_offset: int = 0) -> Steps[int]:
    """Count the records of a set-aside copy that the log should have, but lacks."""
    work = _count_missing(files, directory, log, start_offset)

    def advance() -> int | None:
        cost_bytes = 0
        try:
            while cost_bytes < _STEP_BYTES:
                cost_bytes += next(work)
        except StopIteration as end:
            return int(end.value)
        return None

    while (count := (yield from blocking(advance))) is None:
        pass
    return count


def _count_missing(files: Files, directory: str, log: Served, start_offset: int) -> WalkSteps[int]:
    comparison = _Comparison(files, log)
    counts, last_epoch = dict.fromkeys(_Verdict, 0), -1
    for header, _, _ in batches_in(files, directory, start_offset):
        yield header.size_bytes
        counts[comparison.verdict(header)] += header.records_count
        last_epoch = max(last_epoch, header.leader_epoch)
    doubts = {_Verdict.OF_UNKNOWN_EPOCH}
    if last_epoch < log.unclean_epoch:
        doubts.add(_Verdict.IN_GAP)
    unreplaced_count = sum(counts[each] for each in doubts)
    if unreplaced_count:
        with suppress(CorruptBatchError, _TooManyKeysError):
            unreplaced_count = yield from _unreplaced(files, directory, log, start_offset, doubts)
    return counts[_Verdict.MISSING] + unreplaced_count


class _TooManyKeysError(Exception):
    pass


class _Verdict(Enum):
    DISPENSABLE = auto()
    """The log has the batch, a user has deleted it, or it was never acknowledged."""
    IN_GAP = auto()
    """Only compaction can explain that the log lacks the batch, or has another form of it."""
    OF_UNKNOWN_EPOCH = auto()
    """The log has a gap at the batch, and lacks its whole leader epoch.

    Either compaction or another leader has removed that epoch.
    """
    MISSING = auto()


class _Comparison:
    """Looks up the batches of a copy in a log, in the order of their offsets."""

    def __init__(self, files: Files, log: Served) -> None:
        self._files = files
        self._log = log
        self._batches: Iterator[SalvagedBatch] | None = None
        self._current: BatchHeader | None = None

    def verdict(self, header: BatchHeader) -> _Verdict:
        log, offset, epoch = self._log, header.base_offset, header.leader_epoch
        replaced = _Verdict.DISPENSABLE if epoch in log.settled_epochs else _Verdict.MISSING
        if header.next_offset <= log.deleted.stop:
            return _Verdict.DISPENSABLE if offset in log.deleted else _Verdict.MISSING
        if offset >= log.end_offset:
            return replaced
        other = self._batch_at(offset)
        if other is not None and other.base_offset <= offset:
            if (other.base_offset, other.crc) == (offset, header.crc):
                return _Verdict.DISPENSABLE
            if other.leader_epoch != epoch:
                return replaced
        if log.epochs is None:
            return _Verdict.MISSING
        # Compaction has rewritten or removed the batch, unless a later leader has replaced it.
        possible = [each for each, start in log.epochs if start <= offset][-1:]
        # A log that was copied after a compaction knows an epoch only from its first kept batch on.
        # A following batch of an older epoch shows that the log has another history.
        if other is not None and other.leader_epoch >= epoch:
            possible += [each for each, start in log.epochs if start > offset][:1]
        if epoch in possible:
            return _Verdict.IN_GAP
        is_before_newer = other is not None and other.leader_epoch > epoch
        if is_before_newer and replaced is _Verdict.MISSING:
            return _Verdict.OF_UNKNOWN_EPOCH
        return replaced

    def _batch_at(self, offset: int) -> BatchHeader | None:
        """Return the first valid batch of the log that ends after `offset`."""
        if self._batches is None:
            self._batches = batches_in(self._files, self._log.directory, offset)
        while self._current is None or self._current.next_offset <= offset:
            found = next(self._batches, None)
            if found is None:
                return None
            self._current = found.header
        return self._current


class _Keys:
    """Finds the keys of a set-aside copy for which the live log has no record that is as new.

    To limit memory, one object handles only the keys whose digests are in the range `digests`. It
    halves that range if there are too many keys; the caller covers the rest in later passes.
    """

    def __init__(self, digests: range) -> None:
        self.digests = digests
        self._wanted: dict[int, tuple[int, bool]] = {}
        """The offset of the copy's last record with each key, and whether it is a tombstone."""
        self._outdated: set[int] = set()
        """The wanted keys whose last record in the log is an older value."""

    def add(self, digest: int, offset: int, is_tombstone: bool) -> None:
        """Remember a record of the set-aside copy that compaction may have removed from the log."""
        if digest in self.digests:
            self._wanted[digest] = offset, is_tombstone
        if len(self._wanted) > MAX_KEYS:
            start, stop = self.digests.start, self.digests.stop
            if stop - start <= _DIGESTS_COUNT // MAX_PASSES:
                raise _TooManyKeysError
            self.digests = range(start, (start + stop) // 2)
            self._wanted = {key: x for key, x in self._wanted.items() if key in self.digests}

    def compare(self, digest: int, offset: int, is_tombstone: bool) -> None:
        """Check whether the live log's next record supersedes a key of the set-aside copy."""
        if digest not in self._wanted:
            return
        if offset >= self._wanted[digest][0]:
            del self._wanted[digest]
        elif is_tombstone:
            self._outdated.discard(digest)
        else:
            self._outdated.add(digest)

    def missing_count(self) -> int:
        """Count the keys of the set-aside copy for which the log has no record that is as new.

        A tombstone counts only if the log still has an older value for its key.
        """
        wanted = self._wanted.items()
        return sum(not is_tombstone or key in self._outdated for key, (_, is_tombstone) in wanted)


def _unreplaced(
    files: Files, directory: str, log: Served, start_offset: int, doubts: set[_Verdict]
) -> WalkSteps[int]:
    """Count the keys whose record in a set-aside copy is newer than all in the live log.

    `doubts` selects the batches of the copy to examine, by the result of `_Comparison.verdict`.
    """
    of_copy, of_log = TransactionScan(), TransactionScan()
    copy_end = yield from _scan(of_copy, batches_in(files, directory))
    # The log tells how the transactions ended that are still open in the copy.
    yield from _scan(of_copy, batches_in(files, log.directory, copy_end))
    yield from _scan(of_log, batches_in(files, log.directory))
    count, digests = 0, range(_DIGESTS_COUNT)
    while digests:
        keys, comparison = _Keys(digests), _Comparison(files, log)
        tracker = TransactionTracker(of_copy.aborted)
        for batch in batches_in(files, directory, start_offset):
            yield batch.header.size_bytes
            is_committed = _has_committed_records(tracker, batch)
            if is_committed and comparison.verdict(batch.header) in doubts:
                yield from _visit_keys(batch, keys.add)
        tracker = TransactionTracker(of_log.uncommitted())
        for batch in batches_in(files, log.directory):
            yield batch.header.size_bytes
            if batch.header.next_offset > log.end_offset:
                break
            if _has_committed_records(tracker, batch):
                yield from _visit_keys(batch, keys.compare)
        count += keys.missing_count()
        start, stop = keys.digests.start, keys.digests.stop
        digests = range(stop, min(stop + (stop - start), _DIGESTS_COUNT))
    return count


def _scan(scan: TransactionScan, batches: Iterator[SalvagedBatch]) -> WalkSteps[int]:
    """Feed batches to `scan`, which finds aborted transactions, and return their end offset."""
    end_offset = 0
    for header, _, data in batches:
        yield header.size_bytes
        end_offset = header.next_offset
        if not header.records_count:
            continue
        if header.is_control:
            scan.on_marker(header, control_type(data))
        else:
            scan.on_records(header)
    return end_offset


def _has_committed_records(tracker: TransactionTracker, batch: SalvagedBatch) -> bool:
    header = batch.header
    if not header.records_count:
        return False
    if header.is_control:
        tracker.is_marker_unused(header, control_type(batch.data))
        return False
    return not tracker.is_aborted(header)


def _visit_keys(batch: SalvagedBatch, visit: Callable[[int, int, bool], None]) -> WalkSteps[None]:
    """Call `visit` with each record's key digest and offset, and whether it is a tombstone."""
    header = batch.header
    walk = new_walk(header, has_columns=True)
    for size_bytes in walk_in_steps(walk, chunks_of(batch.data, 0, header)):
        tombstones = set(walk.tombstones)
        for index, key in enumerate(walk.keys):
            offset = header.base_offset + walk.offset_deltas[index]
            # Nothing replaces a record without a key.
            name = b"offset %d" % offset if key is None else b"key " + key
            digest = blake2b(name, digest_size=_DIGEST_BYTES).digest()
            visit(int.from_bytes(digest), offset, index in tombstones)
        yield size_bytes + len(walk.keys) * RECORD_COST_BYTES
