"""Looks up offsets by timestamp, or the first and last offsets, at the leaders of the partitions.

`Consumer` and `Admin` use it.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from duolog_protocol.broker.broker_messages import (
    LATEST_TIMESTAMP,
    LIST_OFFSETS,
    MAX_PARTITIONS_PER_REQUEST,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
)
from duolog_protocol.broker.offset_gaps import CEILING_STEP, Gaps
from duolog_protocol.errors import Error
from duolog_protocol.types import TopicPartition

from .cluster_client import ClusterClient
from .leader_calls import ask_leaders

CONSUMER_REPLICA_ID: Final = -1
NO_LEADER_EPOCH: Final = -1


async def request_offsets(
    cluster: ClusterClient,
    node_id: int,
    queries: Mapping[TopicPartition, int],
    isolation_level: int,
) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
    """Return the offsets that one broker reports for timestamps. Raises Error."""
    found: dict[TopicPartition, ListOffsetsPartitionResponse] = {}
    items = list(queries.items())
    for at in range(0, len(items), MAX_PARTITIONS_PER_REQUEST):
        wanted = tuple(
            ListOffsetsPartition(tp.topic, tp.partition, NO_LEADER_EPOCH, timestamp_ms)
            for tp, timestamp_ms in items[at : at + MAX_PARTITIONS_PER_REQUEST]
        )
        request = ListOffsetsRequest(CONSUMER_REPLICA_ID, isolation_level, wanted)
        response: ListOffsetsResponse = await cluster.call_node(node_id, LIST_OFFSETS, request)
        for each in response.partitions:
            found[TopicPartition(each.topic, each.partition)] = each
    return found


async def find_gaps(
    cluster: ClusterClient, ends: Mapping[TopicPartition, int], timeout_ms: int
) -> Gaps:
    """Return the offsets below `ends` that partitions have skipped, as far as leaders tell."""
    gaps: dict[tuple[str, int], list[range]] = {}

    async def ask(
        node_id: int, partitions: list[TopicPartition]
    ) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
        answered = {}
        for at in range(0, len(partitions), MAX_PARTITIONS_PER_REQUEST):
            wanted = tuple(
                ListOffsetsPartition(*tp, NO_LEADER_EPOCH, LATEST_TIMESTAMP)
                for tp in partitions[at : at + MAX_PARTITIONS_PER_REQUEST]
            )
            request = ListOffsetsRequest(CONSUMER_REPLICA_ID, 0, wanted)
            response: ListOffsetsResponse = await cluster.call_node(node_id, LIST_OFFSETS, request)
            for result in response.partitions:
                answered[TopicPartition(result.topic, result.partition)] = result
                gaps.pop((result.topic, result.partition), None)
            for topic, number, start, end in response.gaps:
                gaps.setdefault((topic, number), []).append(range(start, end))
        return answered

    # A gap ends at a ceiling, so most partitions need no request.
    if candidates := [tp for tp, end in ends.items() if end >= CEILING_STEP]:
        with suppress(Error):
            await ask_leaders(cluster, candidates, ask, timeout_ms=timeout_ms, late="")
    return gaps


async def request_positions(
    cluster: ClusterClient,
    node_id: int,
    queries: Mapping[TopicPartition, int],
    isolation_level: int,
    is_undated: Callable[[str], bool],
) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
    """Like `request_offsets`, but a time after the last record yields the end of the partition.

    So does a record from the future, if only its timestamp can show that its topic is new.
    """
    # The ends come first, so that a record that arrives between the two requests isn't skipped.
    timed = {tp: LATEST_TIMESTAMP for tp, timestamp_ms in queries.items() if timestamp_ms >= 0}
    ends = await request_offsets(cluster, node_id, timed, isolation_level)

    positions = await request_offsets(cluster, node_id, queries, isolation_level)
    for tp in ends.keys() & positions.keys():
        position = positions[tp]
        is_implausible = position.timestamp_ms > cluster.clock.wall_ms() and is_undated(tp.topic)
        if (position.offset < 0 or is_implausible) and not position.error_code:
            positions[tp] = ends[tp]
    return positions


async def list_offsets(
    cluster: ClusterClient,
    queries: Mapping[TopicPartition, int],
    *,
    isolation_level: int,
    timeout_ms: int,
) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
    """Look up offsets at the leaders of the partitions until all are found.

    Raises the first error that is not retriable, or after `timeout_ms` the last retriable one.
    """

    async def ask(
        node_id: int, partitions: list[TopicPartition]
    ) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
        part = {tp: queries[tp] for tp in partitions}
        return await request_offsets(cluster, node_id, part, isolation_level)

    late = f"the offsets were not found within {timeout_ms} ms"
    return await ask_leaders(cluster, queries.keys(), ask, timeout_ms=timeout_ms, late=late)
