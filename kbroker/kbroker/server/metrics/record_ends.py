"""Finds where the records of a partition end, without the markers and aborted records after them.

Most consumers commit the offset after their last record. On a transactional topic that offset is
below the high watermark, so a lag that is measured from the high watermark never reaches 0.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from ...storage.log_gaps import header_at

if TYPE_CHECKING:
    from duolog_protocol.batches.batch_headers import BatchHeader

    from ...replication.replica import Replica
    from ...storage.log import Log

MAX_SKIPPED_BATCHES: Final = 100
"""Bounds the time of a search. Earlier batches count as records."""


class RecordEnds:
    """Keeps the results of the last scrape, so that the files of idle partitions stay closed."""

    def __init__(self) -> None:
        self._known: dict[object, int] = {}

    def samples(self, leaders: Iterable[tuple[str, Replica]]) -> Iterator[tuple[str, int]]:
        """Yield the labels and the end offset of each partition."""
        found: dict[object, int] = {}
        for labels, replica in leaders:
            state = replica.state
            version = replica.topic_id, replica.key, state.leader_epoch, state.high_watermark
            end_offset = self._known.get(version)
            if end_offset is None:
                end_offset = _records_end(replica.log, state.high_watermark)
            found[version] = end_offset
            yield labels, end_offset
        self._known = found


def _records_end(log: Log, end_offset: int) -> int:
    for _ in range(MAX_SKIPPED_BATCHES):
        header = header_at(log, end_offset - 1)
        if header is None or _has_visible_records(log, header):
            break
        end_offset = header.base_offset
    return end_offset


def _has_visible_records(log: Log, header: BatchHeader) -> bool:
    if header.is_control or not header.records_count:
        return False
    aborted = log.aborted.overlapping(header.base_offset, header.next_offset)
    return all(each.producer_id != header.producer_id for each in aborted)
