"""Extends `Admin` with methods that write and read whole record batches.

The registry, the command and the console cannot use `Producer` and `Consumer` for this, because
those work with single records and hide the headers of batches. This module is internal.
"""

from collections.abc import Mapping
from typing import Final

from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.types import TopicPartition

from ..arguments import flag
from ..brokers.cluster_client import ClusterClient
from ..brokers.leader_calls import ask_leaders
from .admin import Admin

TIMEOUT_MS: Final = 10_000
MAX_BATCH_BYTES: Final = 32 << 20
"""Maximum size of a batch after decompression."""
_RESPONSE_BYTES: Final = 2 << 20


class Brokers(Admin):
    """The connections of one user. The brokers check that user's rights in each call."""

    @property
    def cluster(self) -> ClusterClient:
        """Connections and metadata."""
        return self._calls.cluster()

    async def fetch(
        self,
        offsets: Mapping[TopicPartition, int],
        *,
        partition_bytes: int = 256 * 1024,
        committed: bool = False,
        timeout_ms: int = TIMEOUT_MS,
    ) -> dict[TopicPartition, kb.FetchPartitionResponse]:
        """Read batches without waiting for new ones. Raises Error."""

        async def ask(
            node_id: int, part: list[TopicPartition]
        ) -> dict[TopicPartition, kb.FetchPartitionResponse]:
            wanted = [
                kb.FetchPartition(*tp, -1, offsets[tp], -1, -1, partition_bytes) for tp in part
            ]
            request = kb.FetchRequest(
                -1,
                -1,
                0,
                0,
                _RESPONSE_BYTES,
                int(flag("committed", committed)),
                0,
                -1,
                "",
                tuple(wanted),
            )
            response = await self.cluster.call_node(node_id, kb.FETCH, request, timeout_ms)
            return {TopicPartition(*each[:2]): each for each in response.partitions}

        late = f"no broker returned the records within {timeout_ms} ms"
        return await ask_leaders(
            self.cluster, offsets, ask, timeout_ms=timeout_ms, late=late, lets_attempt_finish=True
        )

    async def append(self, partition: TopicPartition, batch: bytes) -> None:
        """Write an idempotent batch with `acks=all`. Raises Error."""

        async def ask(
            node_id: int, _part: list[TopicPartition]
        ) -> dict[TopicPartition, kb.ProducePartitionResponse]:
            data = (kb.ProducePartition(*partition, batch),)
            request = kb.ProduceRequest(None, -1, TIMEOUT_MS, data)
            response = await self.cluster.call_node(node_id, kb.PRODUCE, request, TIMEOUT_MS)
            return {partition: response.partitions[0]}

        late = f"no broker acknowledged the records within {TIMEOUT_MS} ms"
        await ask_leaders(
            self.cluster,
            [partition],
            ask,
            timeout_ms=TIMEOUT_MS,
            late=late,
            lets_attempt_finish=True,
        )
