"""Moves the positions of a `Consumer`, and looks up the offsets to which a program can seek."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from duolog_protocol.broker.broker_messages import (
    EARLIEST_TIMESTAMP,
    LATEST_TIMESTAMP,
    ListOffsetsPartitionResponse,
)
from duolog_protocol.errors import Error, RequestTimeoutError
from duolog_protocol.types import TopicPartition

from ..arguments import Partitions, each_partition, entries, one_partition, plain, time_ms
from ..arguments import partitions as as_partitions
from ..brokers.offset_lookup import list_offsets
from ..clock import Clock, within
from ..delivery_errors import copy_of
from ..errors import IllegalOperationError
from ..values import OffsetAndTimestamp
from .assignment import Origin
from .fetcher import FetchSettings
from .record_source import RecordSource

_Named = tuple[TopicPartition, ...] | None
POSITIONS_SECONDS: Final = 2.0
"""Maximum time for which `seek_to_beginning` waits for offsets."""
_POLL_SECONDS: Final = 0.05
_START_REMEDY: Final = 'repeat `start`, or use auto_offset_reset="earliest"'


class Positions:
    """Serves the calls for positions and offsets."""

    def __init__(self, source: RecordSource, settings: FetchSettings, clock: Clock) -> None:
        self._now_ms = clock.now_ms
        self._source = source
        self._assignment = source.assignment
        self._settings = settings

    def seek(self, partition: TopicPartition, offset: int) -> None:
        """Do the work of `Consumer.seek`."""
        offset = plain(offset)
        if isinstance(offset, bool) or not isinstance(offset, int) or not 0 <= offset < 1 << 63:
            raise ValueError(
                f"offset must be an integer of at least 0 and below 2**63, got {offset!r}"
            )
        self._source.life.check_not_stopped()
        state = self._assignment.state(partition)
        self._source.hand_over.on_seek(state)
        state.seek(offset)
        self._source.wake()

    def _named(self, partitions: tuple[Partitions, ...]) -> _Named:
        """Return the partitions that the arguments of a seek name; None means all."""
        wanted, member = each_partition(partitions), self._source.member
        has_empty_set = member and member.is_in_listener and not member.listener_partitions
        if partitions or has_empty_set:  # which the listener may have passed on with a star
            return wanted
        return None

    async def _chosen(self, named: _Named, limit: float) -> tuple[TopicPartition, ...]:
        """Return the partitions of a seek. All of a new subscription are known only later."""
        source = self._source
        source.life.check_not_stopped()
        if named is not None:
            return named
        is_in_listener = source.member is not None and source.member.is_in_listener
        if self._assignment.origin is Origin.SUBSCRIPTION and not is_in_listener:
            if source.life.is_running:
                async with within(limit, f"no partitions were assigned within {limit} s"):
                    await source.until_assigned()
            elif source.life.is_new:
                raise IllegalOperationError(
                    "a subscription has no partitions before the start: seek after `start`, or in "
                    "on_partitions_assigned"
                )
        return tuple(self._assignment.states)

    def _reset(self, wanted: Sequence[TopicPartition], timestamp: int) -> None:
        """Let the fetcher look up new positions."""
        for state in list(map(self._assignment.state, wanted)):
            self._source.hand_over.on_seek(state)
            state.reset(timestamp)
        self._source.wake()

    async def seek_to_beginning(self, partitions: tuple[Partitions, ...], limit: float) -> None:
        """Do the work of `Consumer.seek_to_beginning`."""
        wanted = await self._chosen(self._named(partitions), limit)
        self._reset(wanted, EARLIEST_TIMESTAMP)
        await self._wait_briefly(wanted, limit)  # so that the last commit of a `stop` has them

    async def seek_to_end(self, partitions: tuple[Partitions, ...], limit: float) -> None:
        """Do the work of `Consumer.seek_to_end`."""
        deadline_ms = self._now_ms() + limit * 1000
        wanted = await self._chosen(self._named(partitions), limit)
        self._reset(wanted, LATEST_TIMESTAMP)
        for each in wanted:
            await self.position(each, max(deadline_ms - self._now_ms(), 0) / 1000)

    async def seek_to_committed(
        self, partitions: tuple[Partitions, ...], limit_ms: int
    ) -> dict[TopicPartition, int | None]:
        """Do the work of `Consumer.seek_to_committed`."""
        self._source.check()
        commits = self._source.commits()
        named = self._named(partitions)
        wanted = tuple(self._assignment.states) if named is None else named
        if self._assignment.is_changing and self._source.hand_over.jobs is None:
            wanted = await self._chosen(named, limit_ms / 1000)
        states = [self._assignment.state(each) for each in wanted]
        stored = await commits.committed(wanted, timeout_ms=limit_ms)

        for tp, old in zip(wanted, states, strict=True):
            state = self._assignment.states.get(tp, old)  # a rebalance may have replaced it
            self._source.hand_over.on_seek(state)
            first_returned = state.progress.repeat_uncommitted(state.position or 0)
            timestamp = self._assignment.reset_timestamp_of(tp)
            if tp in stored:
                state.seek(stored[tp].offset, stored[tp].leader_epoch)
            elif timestamp in (EARLIEST_TIMESTAMP, None) or state.needs_committed:
                state.reset(timestamp)
            else:  # today's end lies behind records that the program has not seen
                state.go_back(first_returned)
        if not partitions and named is None:
            commits.forget_given_up()
        self._source.wake()
        return {tp: stored[tp].offset if tp in stored else None for tp in wanted}

    async def _wait_briefly(self, partitions: Iterable[TopicPartition], limit: float) -> None:
        """Wait for positions if they come soon. A partition may not exist yet."""
        with suppress(Error, ValueError, TimeoutError):
            async with asyncio.timeout(min(limit, POSITIONS_SECONDS)):
                for each in partitions:
                    await self.position(each, POSITIONS_SECONDS)

    async def until_fixed(self, limit_ms: int) -> None:
        """Wait until no partition could start at a later end of its log than today's.

        Raises RequestTimeoutError. A missing topic is read from its start, and needs no wait.
        """
        source = self._source
        subscription = self._assignment.subscription
        if source.member is not None and source.is_rebalancing:
            partitions = source.cluster.metadata.partitions_of(subscription.topics)
            if not await source.member.commits.has_offsets(partitions, limit_ms):
                raise RequestTimeoutError(
                    f"the group has assigned no partitions within {limit_ms} ms, and has no "
                    f"offsets for some of them: {_START_REMEDY}"
                )
            return

        try:
            async with asyncio.timeout(limit_ms / 1000):
                if source.member is None and subscription:
                    await source.until_assigned()
                while self._unfixed():
                    with suppress(TimeoutError):  # the news of a missing topic wakes nobody
                        async with asyncio.timeout(_POLL_SECONDS):
                            await source.wait()
        except TimeoutError as cause:
            names = ", ".join(self._unfixed()[:5]) or "the topics"
            text = f"the end of {names} was not found within {limit_ms} ms: {_START_REMEDY}"
            raise RequestTimeoutError(text) from cause

    def _unfixed(self) -> list[str]:
        names = []
        for state in self._assignment.states.values():
            may_seek_end = state.needs_committed or state.reset_timestamp == LATEST_TIMESTAMP
            if state.position is None and state.error is None and may_seek_end:
                names.append(f"{state.topic}-{state.partition}")
        return names

    def has_pending_seek(self) -> bool:
        """Return whether a commit should wait. A listener's must not: it holds up the rebalance."""
        member = self._source.member
        is_pending = self._assignment.has_pending_seek(self._source.cluster.metadata)
        return is_pending and not (member and member.is_in_listener)

    async def until_sought(self, limit: float) -> None:
        """Wait up to `limit` seconds until each seek has given its partition a position."""
        async with within(limit, f"the offset of a seek was not found within {limit} s"):
            while self.has_pending_seek():
                await self._source.wait()

    async def position(self, partition: TopicPartition, limit: float) -> int:
        """Return a position, and wait up to `limit` seconds if it is not known yet."""
        state = self._assignment.state(partition)
        async with within(limit, f"the position of {partition} was not found within {limit} s"):
            while state.position is None:
                self._source.check()
                if state.error is not None:
                    raise copy_of(state.error)
                await self._source.wait()
                state = self._assignment.state(partition)  # a rebalance may have replaced it
        return state.position

    async def bounds(
        self, partitions: Partitions, timestamp: int, limit_ms: int
    ) -> dict[TopicPartition, int]:
        """Return the offsets for `EARLIEST_TIMESTAMP` or `LATEST_TIMESTAMP`."""
        found = await self._list(dict.fromkeys(as_partitions(partitions), timestamp), limit_ms)
        return {tp: each.offset for tp, each in found.items()}

    async def for_times(
        self, timestamps: dict[TopicPartition, int], limit_ms: int
    ) -> dict[TopicPartition, OffsetAndTimestamp | None]:
        """Do the work of `Consumer.offsets_for_times`."""
        queries = {one_partition(tp): time for tp, time in entries("timestamps", timestamps)}
        for tp, timestamp in queries.items():
            queries[tp] = time_ms(f"the timestamp of {tp.topic}-{tp.partition}", timestamp)
            if queries[tp] < 0:
                raise ValueError(f"timestamp of {tp} must be at least 0, got {timestamp}")
        return {
            tp: None
            if each.offset < 0
            else OffsetAndTimestamp(each.offset, each.timestamp_ms, each.leader_epoch)
            for tp, each in (await self._list(queries, limit_ms)).items()
        }

    async def _list(
        self, queries: dict[TopicPartition, int], limit_ms: int
    ) -> dict[TopicPartition, ListOffsetsPartitionResponse]:
        self._source.check()
        level = self._settings.isolation_level
        return await list_offsets(
            self._source.cluster, queries, isolation_level=level, timeout_ms=limit_ms
        )
