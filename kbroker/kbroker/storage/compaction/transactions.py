"""Find the aborted transactions in a log, for compaction.

Compaction removes the records of aborted transactions. It removes a transaction marker only after
all records of that transaction were removed, because consumers need the marker to filter them.

Source: Kafka `CleanedTransactionMetadata`, KIP-98.
"""

from collections.abc import Sequence
from typing import Final

from duolog_protocol.batches.batch_headers import BatchHeader
from duolog_protocol.tuples import NamedTuple

ABORT: Final = 0
COMMIT: Final = 1


class AbortedTransaction(NamedTuple):
    """A transaction that its producer or its coordinator aborted."""

    producer_id: int
    first_offset: int
    last_offset: int
    """Offset of its marker."""


class TransactionScan:
    """Finds the aborted transactions in batches that are read in order."""

    __slots__ = ("_first_offsets", "aborted")

    def __init__(self) -> None:
        self._first_offsets: dict[int, int] = {}
        self.aborted: list[AbortedTransaction] = []

    def on_records(self, header: BatchHeader) -> None:
        """Process a batch that is not a control batch."""
        if header.is_transactional:
            self._first_offsets.setdefault(header.producer_id, header.base_offset)

    def on_marker(self, header: BatchHeader, marker: int) -> None:
        """Process the control batch that ends a transaction."""
        first_offset = self._first_offsets.pop(header.producer_id, None)
        if marker == ABORT and first_offset is not None:
            self.aborted.append(
                AbortedTransaction(header.producer_id, first_offset, header.last_offset)
            )

    def uncommitted(self) -> list[AbortedTransaction]:
        """Return the aborted transactions and the open ones, whose `last_offset` is -1."""
        still_open = self._first_offsets.items()
        return [*self.aborted, *[AbortedTransaction(*each, last_offset=-1) for each in still_open]]


class TransactionTracker:
    """Decides which batches compaction may remove. The batches must be passed in order."""

    __slots__ = ("_aborted", "_indexed_markers", "_next", "_open_aborted", "_with_records")

    def __init__(
        self, aborted: Sequence[AbortedTransaction], indexed_markers: frozenset[int] = frozenset()
    ) -> None:
        """Create a tracker for a log with the `aborted` transactions.

        `indexed_markers` are the offsets of the abort markers in the log's `AbortedIndex`.
        Compaction must keep them, because a consumer that is told of an aborted transaction skips
        that producer's batches until it reads the marker.
        """
        self._indexed_markers = indexed_markers
        self._aborted = sorted(aborted, key=lambda each: each.first_offset)
        self._next = 0
        """Index of the first aborted transaction that starts after the current batch."""
        self._open_aborted: dict[int, bool] = {}
        """Maps the producer id of each open transaction that is aborted later to whether it has
        records."""
        self._with_records: set[int] = set()
        """Producer ids of the open transactions with records that are committed later."""

    def is_aborted(self, header: BatchHeader) -> bool:
        """Return whether the records of this batch belong to an aborted transaction."""
        self._advance(header.last_offset)
        if not header.is_transactional:
            return False
        if header.producer_id in self._open_aborted:
            self._open_aborted[header.producer_id] = True
            return True
        self._with_records.add(header.producer_id)
        return False

    def is_marker_unused(self, header: BatchHeader, marker: int | None) -> bool:
        """Return whether no records remain of the transaction that this control batch ends.

        `marker` is None for a control batch whose record was removed before.
        """
        self._advance(header.last_offset)
        producer_id = header.producer_id
        if marker is None:
            return True
        if marker == ABORT:
            has_records = self._open_aborted.pop(producer_id, False)
            return not has_records and header.base_offset not in self._indexed_markers
        if marker == COMMIT:
            is_unused = producer_id not in self._with_records
            self._with_records.discard(producer_id)
            return is_unused
        return False

    def _advance(self, offset: int) -> None:
        aborted = self._aborted
        while self._next < len(aborted) and aborted[self._next].first_offset <= offset:
            self._open_aborted.setdefault(aborted[self._next].producer_id, False)
            self._next += 1
