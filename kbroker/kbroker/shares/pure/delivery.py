"""Selects the records for a ShareFetch response from batches of the log, by their headers alone.

A consumer never receives transaction markers, batches of aborted transactions, or offsets that lie
between two batches. The headers do not show which offsets compaction has removed inside a batch;
the consumer acknowledges those as gaps.
"""

from collections.abc import Iterable, Sequence

from duolog_protocol.batches.batch_headers import CONTROL_BIT, TRANSACTIONAL_BIT, iter_headers
from duolog_protocol.broker.broker_messages import AbortedTransaction
from duolog_protocol.broker.share_messages import AcquiredRecords
from duolog_protocol.checksums import Buffer

from .window import Window


class Delivery:
    """The records of one partition in one response."""

    __slots__ = ("acquired", "count", "is_closed", "next_offset", "pieces", "size_bytes")

    def __init__(self) -> None:
        self.acquired: list[AcquiredRecords] = []
        self.pieces: list[Buffer] = []
        """The batches that contain the acquired records."""
        self.count = self.size_bytes = 0
        self.next_offset = 0
        """End of the batches that were examined."""
        self.is_closed = False
        """Whether the response takes no further records of the partition."""

    def add(
        self,
        window: Window,
        member_id: str,
        found: tuple[int, Iterable[Buffer], Sequence[AbortedTransaction]],
        room: int,
        now_ms: int,
        *,
        is_first: bool = True,
    ) -> None:
        """Acquire up to `room` records. Raises CorruptBatchError.

        `found` has the offset of a read, its batches, and the aborted transactions among them.
        `is_first` is false if the response has records of another partition.
        """
        offset, pieces, aborted = found
        later = sorted(aborted, key=lambda each: -each.first_offset)
        aborting: set[int] = set()
        runs: list[tuple[int, int, int, int, Buffer]] = []
        """Offsets and positions of neighbouring batches for consumers, with their buffer."""
        for piece in pieces:
            for position, header in iter_headers(piece):
                start, end, producer_id = header.base_offset, header.next_offset, header.producer_id
                while later and later[-1].first_offset < end:
                    aborting.add(later.pop().producer_id)
                if header.attributes & CONTROL_BIT:
                    aborting.discard(producer_id)
                elif header.records_count and not (
                    header.attributes & TRANSACTIONAL_BIT and producer_id in aborting
                ):
                    begin, stop = position, position + header.size_bytes
                    if runs and runs[-1][1] == start and runs[-1][4] is piece:
                        start, _, begin, _, _ = runs.pop()
                    runs.append((start, end, begin, stop, piece))
                self.next_offset = end
        for start, end, begin, stop, piece in runs:
            window.skip(offset, start)
            acquired, is_open = window.acquire(
                member_id,
                max(start, offset),
                end,
                room,
                now_ms,
                is_first=is_first and not self.acquired,
            )
            if acquired:
                room -= self._take(acquired, memoryview(piece)[begin:stop], end)
            if not is_open:
                self.is_closed = True
                return
            offset = end
        window.skip(offset, self.next_offset)

    def _take(self, acquired: list[AcquiredRecords], batches: memoryview, end: int) -> int:
        last_offset = acquired[-1].last_offset
        if last_offset + 1 < end:
            for position, header in iter_headers(batches):
                if header.base_offset > last_offset:
                    batches = batches[:position]
                    break
        self.pieces.append(batches)
        self.size_bytes += len(batches)
        count = 0
        for each in acquired:
            first, last, delivery_count = each
            count += last - first + 1
            if self.acquired and self.acquired[-1][1:] == (first - 1, delivery_count):
                first = self.acquired.pop().first_offset
            self.acquired.append(AcquiredRecords(first, last, delivery_count))
        self.count += count
        return count
