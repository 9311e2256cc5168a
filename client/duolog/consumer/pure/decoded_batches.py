"""Limits the memory of the batches that a consumer has decoded, and returned only in part. No I/O.

Each partition can have one such batch. The partition also keeps its fetched bytes, so a dropped
batch costs only the time to decode it again.
"""

from typing import Final

from duolog_protocol.types import TopicPartition

from .fetch_positions import PartitionPosition

MAX_DECODED_BYTES: Final = 32 * 1024 * 1024


class DecodedBatches:
    """The partitions with a decoded batch, from the least recently read one."""

    def __init__(self) -> None:
        self._sizes: dict[PartitionPosition, int] = {}
        self._total_bytes = 0

    def on_taken(self, state: PartitionPosition) -> None:
        """Keep the batch of this partition, and drop other batches beyond the limit."""
        self._total_bytes -= self._sizes.pop(state, 0)
        if not state.decoded_bytes:
            return
        self._total_bytes += state.decoded_bytes
        while self._sizes and self._total_bytes > MAX_DECODED_BYTES:
            oldest = next(iter(self._sizes))
            self._total_bytes -= self._sizes.pop(oldest)
            oldest.drop_decoded()
        self._sizes[state] = state.decoded_bytes

    def keep_only(self, assigned: dict[TopicPartition, PartitionPosition]) -> None:
        """Forget the partitions that the consumer no longer reads."""
        for state in list(self._sizes):
            if assigned.get(state.topic_partition) is not state:
                self._total_bytes -= self._sizes.pop(state)

    def urgent(self) -> list[PartitionPosition]:
        """Return the partitions to read first, because further batches would soon drop theirs."""
        if self._total_bytes < MAX_DECODED_BYTES // 2:
            return []
        return list(self._sizes)
