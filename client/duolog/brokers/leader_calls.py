"""Requests about partitions, which only the leader of each partition can answer.

Owns the distribution of the partitions to their leaders, and the repetition while leaders change.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    Error,
    LeaderNotAvailableError,
    RequestTimeoutError,
    UnknownTopicOrPartitionError,
    broker_error_about,
)
from duolog_protocol.types import TopicPartition

from .cluster_client import ClusterClient


async def ask_leaders(
    cluster: ClusterClient,
    partitions: Collection[TopicPartition],
    ask: Callable[[int, list[TopicPartition]], Awaitable[Mapping[TopicPartition, Any]]],
    *,
    timeout_ms: int,
    late: str,
) -> dict[TopicPartition, Any]:
    """Call `ask(leader id, partitions)` for each leader until every partition has a result.

    A result has an `error_code`; a retriable one is requested again. `ask` must be idempotent.
    Raises the first error that is not retriable. After `timeout_ms` raises the last retriable
    one, or RequestTimeoutError with the message `late`.
    """
    found: dict[TopicPartition, Any] = {}
    last: Error = RequestTimeoutError(late)
    attempt = 0
    try:
        async with asyncio.timeout(timeout_ms / 1000):
            for name in {tp.topic for tp in partitions}:
                await cluster.topic(name, timeout_ms)
            incomplete = {tp.topic for tp in partitions if not _is_known(cluster, tp)}
            if incomplete:  # the topic may have more partitions since the last refresh
                await cluster.fetch_metadata(tuple(sorted(incomplete)))
            while len(found) < len(partitions):
                for node_id, part in _by_leader(cluster, partitions, found).items():
                    if node_id < 0:
                        last = LeaderNotAvailableError(f"{sorted(part)[0]} has no leader")
                        continue
                    try:
                        results = await ask(node_id, part)
                    except Error as error:
                        if not error.retriable:
                            raise
                        last = error
                        continue
                    for tp, result in results.items():
                        if result.error_code == KafkaErrorCode.NONE:
                            found[tp] = result
                            continue
                        problem = broker_error_about(
                            result.error_code, f"{tp.topic}-{tp.partition}"
                        )
                        if not problem.retriable:
                            raise problem
                        last = problem
                if len(found) < len(partitions):
                    attempt += 1
                    await asyncio.sleep(cluster.backoff.delay_ms(attempt) / 1000)
                    await cluster.refreshed()
    except TimeoutError as cause:
        raise last from cause
    return found


def _by_leader(
    cluster: ClusterClient,
    partitions: Collection[TopicPartition],
    found: Mapping[TopicPartition, Any],
) -> dict[int, list[TopicPartition]]:
    by_node: dict[int, list[TopicPartition]] = {}
    for tp in partitions:
        if tp in found:
            continue
        if not _is_known(cluster, tp):
            raise UnknownTopicOrPartitionError(
                f"topic {tp.topic!r} has no partition {tp.partition}"
            )
        by_node.setdefault(cluster.metadata.leader_of(*tp), []).append(tp)
    return by_node


def _is_known(cluster: ClusterClient, tp: TopicPartition) -> bool:
    """Return False if the metadata has the topic without this partition."""
    info = cluster.metadata.topics.get(tp.topic)
    return info is None or not info.partitions or tp.partition in info.partitions
