"""Sends requests about partitions to the leaders of these partitions.

Groups the partitions by leader, and retries while leaders change.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Protocol

from duolog_protocol.errors import (
    Error,
    LeaderNotAvailableError,
    RequestTimeoutError,
    UnknownTopicOrPartitionError,
)
from duolog_protocol.types import TopicPartition

from .cluster_client import ClusterClient
from .outcomes import Outcomes
from .retries import retry


class _HasErrorCode(Protocol):
    @property
    def error_code(self) -> int: ...


async def ask_leaders[Result: _HasErrorCode](
    cluster: ClusterClient,
    partitions: Collection[TopicPartition],
    ask: Callable[[int, list[TopicPartition]], Awaitable[Mapping[TopicPartition, Result]]],
    *,
    timeout_ms: int,
    late: str,
    lets_attempt_finish: bool = False,
) -> dict[TopicPartition, Result]:
    """Call `ask(leader id, partitions)` for each leader until every partition has a result.

    A result has an `error_code`; a retriable one is requested again. `ask` must be idempotent.
    Raises the worst error of an attempt if that is not retriable, or after `timeout_ms`; without
    one, RequestTimeoutError. See `retry` for `lets_attempt_finish`.
    """
    found: dict[TopicPartition, Result] = {}
    began_ms = cluster.clock.now_ms()

    async def attempt(_limit_ms: int) -> None:
        cluster.topics.use(topics)  # a retry must refresh them, whichever call has looked them up
        by_leader: dict[int, list[TopicPartition]] = {}
        with Outcomes() as outcomes:
            for tp in partitions:
                if not _is_known(cluster, tp):
                    text = f"topic {tp.topic!r} has no partition {tp.partition}"
                    outcomes.fail(tp.topic, UnknownTopicOrPartitionError(text))
                elif tp not in found:
                    by_leader.setdefault(cluster.metadata.leader_of(*tp), []).append(tp)

            for node_id, part in by_leader.items():
                try:
                    if node_id < 0:
                        raise LeaderNotAvailableError(f"{sorted(part)[0]} has no leader")
                    for tp, result in (await ask(node_id, part)).items():
                        if outcomes.add(f"{tp.topic}-{tp.partition}", result.error_code):
                            found[tp] = result
                except Error as error:
                    outcomes.fail("", error)
        if len(found) < len(partitions):
            raise RequestTimeoutError(late)  # a throttled response may lack partitions

    def left_ms() -> int:
        return max(began_ms + timeout_ms - cluster.clock.now_ms(), 1)

    topics = sorted({tp.topic for tp in partitions})
    await cluster.until_topics(topics, left_ms())
    cluster.topics.use(topics)

    # A topic may have more partitions since the last refresh.
    if names := tuple(sorted({tp.topic for tp in partitions if not _is_known(cluster, tp)})):
        await cluster.until_fetched(names, timeout_ms=left_ms())
    await retry(
        cluster,
        attempt,
        timeout_ms=left_ms(),
        lets_attempt_finish=lets_attempt_finish,
        is_final=lambda _error: not all(_is_known(cluster, tp) for tp in partitions),
    )
    return found


def _is_known(cluster: ClusterClient, tp: TopicPartition) -> bool:
    """Return False if the metadata has the topic without this partition."""
    info = cluster.metadata.topics.get(tp.topic)
    return info is None or not info.partitions or tp.partition in info.partitions
