"""Implements `advance_time`, with which a test makes a cluster's data older without waiting.

Setting the brokers' clocks forward permanently would not work, because the clients' clocks keep the
real time. Sessions and tokens would expire, and each new record would look old to the brokers. This
module instead runs the brokers' jobs that depend on time, such as retention, and sets the clock
forward only for the duration of each job. It also shortens the timeouts that are running, such as
those of open transactions.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial

from duolog_protocol.errors import DiskFullError, Error
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from kbroker.storage.log import Log
from kbroker.storage.maintenance import LogJob
from kbroker.transactions.pure.state_records import State

from ..member import POLL_SECONDS, SERVE_SECONDS, Member, call_on, on_its_loop, serving
from .request_faults import checked_seconds

Ends = dict[tuple[str, int], int]
"""End offsets by topic id and partition."""
_OPEN = (State.ONGOING, State.PREPARE_ABORT, State.PREPARE_COMMIT)


class AheadClock:
    """The clock of one broker. Its time of day can be ahead during a block."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ahead_ms = 0

    def now_ms(self) -> int:
        """See `Clock`."""
        return self._clock.now_ms()

    def wall_ms(self) -> int:
        """See `Clock`."""
        return self._clock.wall_ms() + self._ahead_ms

    @contextmanager
    def ahead(self, by_ms: int) -> Iterator[None]:
        """Be ahead during a block that does not wait."""
        self._ahead_ms = by_ms
        try:
            yield
        finally:
            self._ahead_ms = 0


class TimeTravel:
    """Implements `advance_time`, and remembers by how much it has aged the data."""

    def __init__(
        self, brokers: Sequence[Member], clock: Clock, group_ages_ms: dict[str, int]
    ) -> None:
        """The caller deletes an entry of `group_ages_ms` when its group is used."""
        self._brokers = brokers
        self.clocks = {each: AheadClock(clock) for each in brokers}
        self._steps: list[tuple[Ends, int]] = []
        """For each advance: the ends of the logs at that time, and `_total_ms` before it."""
        self._total_ms = 0
        self._group_ages_ms = group_ages_ms
        self._running_groups: set[str] = set()
        """The groups that had members at the last advance."""
        self._id_ages_ms: dict[tuple[str, int], int] = {}
        """Ages of transactional ids, by the id and the time of its last change."""

    async def advance_time(
        self, seconds: float | timedelta, *, timeout: float = SERVE_SECONDS
    ) -> None:
        """Make records, offsets, transactions and share locks `seconds` older.

        When this returns, the running brokers have applied retention and compaction, aborted
        transactions and released locks. Sessions, tokens and new records keep the real time.
        """
        by_ms = round(checked_seconds(seconds) * 1000)
        brokers, ends = list(serving(self._brokers).values()), Ends()
        waiting_for = "the logs"
        try:
            async with asyncio.timeout(timeout):
                for each in brokers:
                    await on_its_loop(each, self._roll(each, ends))
                self._steps.append((ends, self._total_ms))
                self._total_ms += by_ms
                waiting_for = "the abort of a transaction"
                for each in brokers:
                    await call_on(each, _age_locks, each, self.clocks[each], by_ms)
                    await call_on(each, self._expire_offsets, each, by_ms)
                    await on_its_loop(each, self._age_transactions(each, by_ms))
                waiting_for = "retention and compaction"
                for each in brokers:
                    await on_its_loop(each, self._clean(each))
                await self._end_waits(brokers)
        except TimeoutError:
            raise Error(
                f"advance_time timed out after {timeout:g} s waiting for {waiting_for}"
            ) from None

    async def _roll(self, broker: Member, ends: Ends) -> None:
        """Close the active segments, so that old records do not share one with new records."""
        for key, log in _user_logs(broker).items():
            await _until(partial(_is_sealable_or_offline, log))
            if not log.offline:
                ends[key] = max(ends.get(key, 0), log.log_end_offset)
                with suppress(DiskFullError):
                    log.roll(self.clocks[broker].wall_ms())

    def _expire_offsets(self, broker: Member, by_ms: int) -> None:
        for coordinator in broker.groups.coordinators:
            for name, group in list(coordinator.groups.items()):
                # A group is idle only from the moment when its last member leaves.
                if not group.is_empty:
                    self._running_groups.add(name)
                elif name in self._running_groups:
                    self._running_groups.remove(name)
                    self._group_ages_ms.pop(name, None)

                age_ms = self._group_ages_ms[name] = self._group_ages_ms.get(name, 0) + by_ms
                with self.clocks[broker].ahead(age_ms):
                    coordinator.clean_up(name)

    async def _age_transactions(self, broker: Member, by_ms: int) -> None:
        host, expired, idle = broker.transactions.coordinator, [], []
        await _until(lambda: not host.is_loading)
        for coordinator in host.coordinators:
            for name, each in list(coordinator.transactions.items()):
                if coordinator.age(name, by_ms):
                    expired.append((coordinator.transactions, name))
                key = name, each.update_timestamp_ms
                age_ms = self._id_ages_ms[key] = self._id_ages_ms.get(key, 0) + by_ms
                limit_ms = broker.broker.config.transactional_id_expiration_ms
                if each.state not in _OPEN and age_ms >= limit_ms:
                    coordinator.clean_up(name, 0)
                    idle.append((coordinator.transactions, name, each))
        await _until(lambda: not any(x in all_ and all_[x].state in _OPEN for all_, x in expired))
        await _until(lambda: not any(all_.get(name) is each for all_, name, each in idle))

    async def _end_waits(self, brokers: Sequence[Member]) -> None:
        """Remove the tombstones that have only waited for the reports of running replicas."""
        waiting = {each: await call_on(each, _waiting_logs, each) for each in brokers}
        if keys := {key for each in waiting.values() for key in each}:
            for each in brokers:
                await on_its_loop(each, _until_committed(each, keys))
            # The wait goes to the leader and to the followers, and their progress comes back.
            for each in [*brokers] * 5:
                await on_its_loop(each, self._exchange_offsets(each))
            for each in brokers:
                await on_its_loop(each, self._compact(each, waiting[each]))

    async def _exchange_offsets(self, broker: Member) -> None:
        cleanup = broker.broker.cleanup
        assert cleanup is not None
        await self._compact(broker, ())
        cleanup.start_compaction()
        await _until(lambda: _is_idle(broker) and not cleanup.is_exchanging)

    async def _clean(self, broker: Member) -> None:
        server, clock = broker.broker, self.clocks[broker]
        logs = server.logs
        for ends, before_ms in self._steps:
            await _until(lambda: _is_idle(broker))
            topics = broker.control.image.topics
            limits = {
                key: min(offset, ends[name])
                for key, offset in server.replicas.all_high_watermarks().items()
                if key.topic in topics and (name := (topics[key.topic].topic_id, key[1])) in ends
            }
            with clock.ahead(self._total_ms - before_ms):
                logs.deletions.apply_retention(limits)
        await self._compact(broker, list(logs.logs))

    async def _compact(self, broker: Member, keys: Sequence[TopicPartition]) -> None:
        cleaner, clock = broker.broker.cleaner, self.clocks[broker]
        for key in keys:
            if not key.topic.startswith("__"):
                await _until(lambda: _is_idle(broker))
                with clock.ahead(self._total_ms):
                    cleaner.start(revisit=key)
        while True:
            await _until(lambda: _is_idle(broker))
            with clock.ahead(self._total_ms):
                cleaner.start()
            if _is_idle(broker):
                return


def _is_idle(broker: Member) -> bool:
    return not (broker.broker.logs.deletions.is_checking or broker.broker.cleaner.is_busy)


def _waiting_logs(broker: Member) -> list[TopicPartition]:
    return [key for key, log in broker.broker.logs.logs.items() if log.compactor.purge.held_end]


async def _until_committed(broker: Member, keys: set[TopicPartition]) -> None:
    """Wait for the high watermarks, which an idle follower gets at the deadline of its fetch."""
    ends = {x: x.log.log_end_offset for x in broker.broker.replicas.replicas if x.key in keys}
    with suppress(TimeoutError):  # a fault can hold them back
        async with asyncio.timeout(2 + broker.broker.config.replica_fetch_wait_max_ms / 1000):
            await _until(lambda: all(x.state.high_watermark >= end for x, end in ends.items()))


def _is_sealable_or_offline(log: Log) -> bool:
    return log.offline is not None or log.maintenance.allows(LogJob.SEALING)


def _user_logs(broker: Member) -> Mapping[tuple[str, int], Log]:
    topics = broker.control.image.topics
    return {
        (topics[key.topic].topic_id, key.partition): log
        for key, log in broker.broker.logs.logs.items()
        if key.topic in topics and not key.topic.startswith("__")
    }


def _age_locks(broker: Member, clock: AheadClock, by_ms: int) -> None:
    for partitions in list(broker.shares.partitions.by_group.values()):
        for partition in list(partitions.values()):
            if (window := partition.window) is not None:
                window.age(by_ms, clock.now_ms())
                partition.on_changed()


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - the servers have no events for tests
        await asyncio.sleep(POLL_SECONDS)
