"""Commits the beginning of new partitions before a classic group assigns them.

With `auto_offset_reset="latest"`, only a member that was already running knows that a partition is
new. A member that joins later would start at its end. So each member lists the partitions after it
gets an assignment, and again before it rejoins or leaves. What only the second list has can have no
owner in this generation, so its commit overwrites nobody's progress. If the commit arrives in a
later generation, the coordinator rejects it.

KIP-848 has no such moment, because there the broker assigns partitions without waiting for members.
"""

from contextlib import suppress
from typing import NamedTuple

from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.errors import Error
from duolog_protocol.types import TopicPartition

from ..brokers.cluster_client import ClusterClient
from ..brokers.leader_calls import ask_leaders
from ..brokers.offset_lookup import list_offsets, request_positions
from ..brokers.pure.cluster_metadata import ClusterMetadata
from ..brokers.retries import retry
from .assignment import Assignment
from .pure.subscription import Subscription


class _Generation(NamedTuple):
    generation_id: int
    subscription: Subscription
    partitions: set[TopicPartition]
    """The partitions of the subscription that can have an owner."""


class NewPartitionFinder:
    """Finds the partitions that have appeared during a generation."""

    def __init__(self, cluster: ClusterClient, assignment: Assignment) -> None:
        self._cluster = cluster
        self._assignment = assignment
        self._timeout_ms = cluster.settings.request_timeout_ms
        self._generation: _Generation | None = None
        self._assignment_count = 0

    async def on_assigned(self, generation_id: int) -> None:
        """Note the partitions that exist once the group's leader has made its assignment."""
        self._generation = None
        self._assignment_count += 1
        count = self._assignment_count
        subscription = self._assignment.subscription
        known = self._cluster.metadata.partitions_of(subscription.topics)

        with suppress(Error):  # without a list, no partition counts as new
            listed = await self._list(subscription)
            if count == self._assignment_count:
                self._generation = _Generation(generation_id, subscription, known | listed)

    async def find(self, generation_id: int) -> dict[TopicPartition, int]:
        """Return the timestamp at which this member would start each of them. Raises Error."""
        generation = self._generation
        if generation is None or generation.generation_id != generation_id:
            return {}

        timestamps = {}
        for tp in sorted(await self._list(generation.subscription) - generation.partitions):
            timestamp = self._assignment.reset_timestamp_of(tp)
            if timestamp is not None and timestamp != kb.LATEST_TIMESTAMP:
                timestamps[tp] = timestamp
        return timestamps

    async def beginnings(self, timestamps: dict[TopicPartition, int]) -> dict[TopicPartition, int]:
        """Return the first offsets, except of partitions that begin with older records."""
        cluster = self._cluster

        async def ask(
            node_id: int, partitions: list[TopicPartition]
        ) -> dict[TopicPartition, kb.ListOffsetsPartitionResponse]:
            queries = {tp: timestamps[tp] for tp in partitions}
            return await request_positions(
                cluster, node_id, queries, isolation_level=0, is_undated=self._assignment.is_undated
            )

        late = "the offsets of new partitions were not found"
        starts = await ask_leaders(cluster, timestamps, ask, timeout_ms=self._timeout_ms, late=late)
        earliest = dict.fromkeys(timestamps, kb.EARLIEST_TIMESTAMP)
        firsts = await list_offsets(
            cluster, earliest, isolation_level=0, timeout_ms=self._timeout_ms
        )
        return {
            tp: first.offset for tp, first in firsts.items() if starts[tp].offset <= first.offset
        }

    async def _list(self, subscription: Subscription) -> set[TopicPartition]:
        """The response stays out of the client's metadata, where it could start a rebalance."""
        pattern = subscription.pattern
        needs_all = pattern is not None or len(subscription.names) > kb.MAX_TOPICS_PER_REQUEST
        names = None if needs_all else tuple(sorted(subscription.names))
        request = kb.MetadataRequest(names, False, False)

        response = await retry(
            self._cluster,
            lambda _limit_ms: self._cluster.look_up(kb.METADATA, request, take_turns=False),
            timeout_ms=self._timeout_ms,
        )
        metadata = ClusterMetadata()
        metadata.update(response, whole=True)
        topics = subscription.names if pattern is None else metadata.matching_topics(pattern)
        return metadata.partitions_of(topics)
