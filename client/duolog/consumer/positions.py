"""The assignment and the positions of a `Consumer`, and look-ups of offsets."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from duolog_protocol.broker.broker_messages import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP
from duolog_protocol.errors import ConnectionClosedError, RequestTimeoutError
from duolog_protocol.types import TopicPartition

from ..arguments import Partitions, each_partition, entries, one_name
from ..arguments import partitions as as_partitions
from ..brokers.cluster_client import ClusterClient
from ..brokers.offset_lookup import list_offsets
from ..clock import Clock
from ..core.fetch_positions import PartitionPosition
from ..values import OffsetAndTimestamp
from .fetcher import Fetcher, FetchSettings

if TYPE_CHECKING:
    from .group_member import GroupMember


class ConsumerPositions:
    """The methods of a consumer that read and move positions. `Consumer` sets the attributes."""

    _assigned: dict[TopicPartition, PartitionPosition]
    _clock: Clock
    _cluster: ClusterClient
    _fetcher: Fetcher
    _fetch_settings: FetchSettings
    _group_id: str | None
    _member: GroupMember | None
    """The membership in the group, from `start` on; None without a group."""
    _pattern: re.Pattern[str] | None
    _subscribed: frozenset[str]
    _progress: asyncio.Event | None
    """Set when a call that waits may continue."""
    _request_timeout_ms: int
    _reset_timestamp: int | None
    _started: bool
    _stopped: bool

    def assign(self, partitions: Partitions) -> None:
        """Replace the assignment. Partitions that were already assigned keep their position.

        With a `group_id`, the others start at the committed offsets of the group. Raises ValueError
        if the consumer has subscribed to topics, because then the group assigns partitions.
        """
        if self._group_id is not None and (self._subscribed or self._pattern is not None):
            raise ValueError(
                f"group {self._group_id!r} assigns the partitions: call unsubscribe before assign"
            )
        self._replace_assignment(as_partitions(partitions))

    def _replace_assignment(self, partitions: Iterable[TopicPartition]) -> None:
        before = dict(self._assigned)
        self._assigned.clear()
        for topic, partition in partitions:
            if not topic or partition < 0:
                raise ValueError(f"invalid partition {partition} of topic {topic!r}")
            tp = TopicPartition(topic, partition)
            known = before.get(tp)
            if known is None or known.is_held:
                known = PartitionPosition(topic, partition)
                if self._group_id is None:
                    known.reset(self._reset_timestamp)
                else:
                    known.wait_for_committed()
            self._assigned[tp] = known
        if self._member is not None:
            self._member.restore()
        self._wake_fetcher()

    def assignment(self) -> set[TopicPartition]:
        """Return the partitions that this consumer reads."""
        return set(self._assigned)

    def seek(self, partition: TopicPartition, offset: int) -> None:
        """Set the position of a partition: the offset of the next record to return.

        If there is no such offset, the next fetch applies `auto_offset_reset`.
        """
        if isinstance(offset, bool) or not isinstance(offset, int) or offset < 0:
            raise ValueError(f"offset must be an integer of at least 0, got {offset!r}")
        self._state(partition).seek(offset)
        self._wake_fetcher()

    async def seek_to_beginning(self, *partitions: Partitions) -> None:
        """Set the position to the first record, for these partitions or all assigned ones."""
        self._reset(each_partition(partitions), EARLIEST_TIMESTAMP)

    async def seek_to_end(self, *partitions: Partitions, timeout: float | None = None) -> None:
        """Set the position after the last record, for these partitions or all assigned ones.

        Returns when the offsets are known, so records appended later are read. Raises
        RequestTimeoutError after `timeout` seconds.
        """
        limit = timeout if timeout is not None else self._request_timeout_ms / 1000
        wanted = each_partition(partitions)
        self._reset(wanted, LATEST_TIMESTAMP)
        deadline = self._clock.now_ms() + limit * 1000
        for each in wanted or tuple(self._assigned):
            await self.position(each, max(deadline - self._clock.now_ms(), 0) / 1000)

    async def position(self, partition: TopicPartition, timeout: float | None = None) -> int:
        """Return the offset of the next record to be returned from a partition.

        Waits until it is known. Raises RequestTimeoutError after `timeout` seconds, or the error
        that prevents the look-up.
        """
        state = self._state(partition)
        limit = timeout if timeout is not None else self._request_timeout_ms / 1000
        try:
            async with asyncio.timeout(limit):
                while state.position is None:
                    self._check()
                    if state.error is not None:
                        raise state.error
                    await self._wait()
                    state = self._state(partition)  # a rebalance may have replaced it
        except TimeoutError as cause:
            raise RequestTimeoutError(
                f"the position of {partition} was not found within {limit} s"
            ) from cause
        return state.position

    def highwater(self, partition: TopicPartition) -> int | None:
        """Return the high watermark of the last fetch: the offset after the last committed record.

        None before the first fetch.
        """
        return self._state(partition).high_watermark

    def last_stable_offset(self, partition: TopicPartition) -> int | None:
        """Return the offset below which all transactions had ended at the last fetch, or None."""
        return self._state(partition).last_stable_offset

    def pause(self, *partitions: Partitions) -> None:
        """Stop fetching and returning records of these partitions until `resume` is called."""
        for each in each_partition(partitions):
            self._state(each).is_paused = True

    def resume(self, *partitions: Partitions) -> None:
        """Continue with these partitions after `pause`."""
        for each in each_partition(partitions):
            self._state(each).is_paused = False
        self._wake_fetcher()

    def paused(self) -> set[TopicPartition]:
        """Return the partitions that are paused."""
        return {tp for tp, state in self._assigned.items() if state.is_paused}

    # -- topics and offsets -------------------------------------------------------------------

    async def partitions_for_topic(self, topic: str, timeout: float | None = None) -> set[int]:
        """Return the partition numbers of a topic.

        Raises UnknownTopicOrPartitionError if the topic is not available within `timeout` seconds,
        and InvalidTopicError.
        """
        limit_ms = self._request_timeout_ms if timeout is None else round(timeout * 1000)
        name = one_name("topic", topic)
        return set((await self._cluster.topic(name, limit_ms)).partitions)

    async def beginning_offsets(
        self, partitions: Partitions, timeout: float | None = None
    ) -> dict[TopicPartition, int]:
        """Return the offset of the first record of each partition; `timeout` is in seconds."""
        queries = dict.fromkeys(as_partitions(partitions), EARLIEST_TIMESTAMP)
        return {tp: each.offset for tp, each in (await self._list(queries, timeout)).items()}

    async def end_offsets(
        self, partitions: Partitions, timeout: float | None = None
    ) -> dict[TopicPartition, int]:
        """Return the offset after the last record of each partition; `timeout` is in seconds.

        With `isolation_level="read_committed"` this is the last stable offset.
        """
        queries = dict.fromkeys(as_partitions(partitions), LATEST_TIMESTAMP)
        return {tp: each.offset for tp, each in (await self._list(queries, timeout)).items()}

    async def offsets_for_times(
        self, timestamps: dict[TopicPartition, int], timeout: float | None = None
    ) -> dict[TopicPartition, OffsetAndTimestamp | None]:
        """Return the first record at or after a timestamp, for each partition.

        Timestamps are in ms since the Unix epoch; `timeout` is in seconds. The value is None for a
        partition without such a record.
        """
        for tp, timestamp in entries("timestamps", timestamps):
            if timestamp < 0:
                raise ValueError(f"timestamp of {tp} must be at least 0, got {timestamp}")
        queries = {TopicPartition(*tp): each for tp, each in timestamps.items()}
        return {
            tp: None
            if each.offset < 0
            else OffsetAndTimestamp(each.offset, each.timestamp_ms, each.leader_epoch)
            for tp, each in (await self._list(queries, timeout)).items()
        }

    async def _list(self, queries: dict[TopicPartition, int], timeout: float | None) -> Any:
        self._check()
        limit_ms = self._request_timeout_ms if timeout is None else round(timeout * 1000)
        level = self._fetch_settings.isolation_level
        return await list_offsets(
            self._cluster, queries, isolation_level=level, timeout_ms=limit_ms
        )

    # -- helpers ----------------------------------------------------------------------------

    async def _wait(self) -> None:
        """Wait until the fetcher has made progress."""
        progress = self._progress
        assert progress is not None
        self._check()
        progress.clear()
        if self._member is not None:
            self._member.core.polled_ms = None
        self._fetcher.waiter_count += 1
        self._fetcher.wake()
        try:
            await progress.wait()
        finally:
            self._fetcher.waiter_count -= 1
            if self._member is not None and not self._fetcher.waiter_count:
                self._member.core.polled_ms = self._clock.now_ms()
        self._check()

    def _state(self, partition: TopicPartition) -> PartitionPosition:
        state = self._assigned.get(partition)
        if state is None:
            raise ValueError(f"{partition} is not assigned to this consumer")
        return state

    def _reset(self, partitions: tuple[TopicPartition, ...], timestamp: int) -> None:
        for each in partitions or tuple(self._assigned):
            self._state(each).reset(timestamp)
        self._wake_fetcher()

    def _check(self) -> None:
        if self._stopped or not self._started:
            raise ConnectionClosedError(
                "the consumer was stopped" if self._stopped else "the consumer was not started"
            )
        self._cluster.check()

    def _wake_fetcher(self) -> None:
        if self._started:
            self._fetcher.wake()
            assert self._progress is not None
            self._progress.set()
