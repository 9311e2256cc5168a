"""Reads all records that are committed by now, without waiting for open transactions.

With `read_committed`, one open transaction would hide all later records until it ends. This reader
fetches everything, and matches the records with their markers itself.
"""

from collections import defaultdict
from typing import Any, Final

from duolog import ConsumerRecord, TopicPartition
from duolog.admin.batches import Brokers
from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.record_decoding import decode_records

_FETCH_BYTES: Final = 1 << 20


class CommittedReader:
    """Reads one partition. A transaction's records are returned when its marker is read."""

    def __init__(
        self, partition: TopicPartition, position: int = 0, *, includes_uncommitted: bool = False
    ) -> None:
        self._partition = partition
        self._includes_uncommitted = includes_uncommitted
        self.position = position
        self._open: defaultdict[int, list[Any]] = defaultdict(list)
        """The records of each producer's open transaction."""

    def has_read(self, offsets: range) -> bool:
        """Return whether nothing is left of a range."""
        return max(self.position, offsets.start) >= offsets.stop

    async def read_on(self, brokers: Brokers, offsets: range) -> list[Any]:
        """Return the next records of a range, and advance `position`.

        Raises Error and CorruptBatchError.
        """
        tp = self._partition
        start = self.position = max(self.position, offsets.start)
        fetched = (await brokers.fetch({tp: start}, partition_bytes=_FETCH_BYTES))[tp]
        data = bytes(fetched.records)

        committed = []
        for at, header in iter_headers(data):
            if marker := decode_marker(data, at, header):
                ended = self._open.pop(header.producer_id, [])
                if marker.is_committed:
                    committed += ended
            elif not header.is_control:
                records = decode_records(
                    data,
                    at,
                    topic=tp.topic,
                    partition=tp.partition,
                    start_offset=start,
                    cls=ConsumerRecord,
                )
                if header.is_transactional and not self._includes_uncommitted:
                    self._open[header.producer_id] += records
                else:
                    committed += records
            self.position = max(self.position, header.next_offset)

        if self.position == start and fetched.high_watermark >= offsets.stop:
            self.position = max(start, offsets.stop)  # compaction has removed the rest
        return committed
