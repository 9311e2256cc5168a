"""Collects the numbers for `Consumer.metrics`.

A fetch response has the end of its partition. But a consumer with a full buffer sends no fetch, and
its lag would seem to stand still. This module then asks for the ends in the background.
"""

import asyncio
from contextlib import suppress
from typing import Final

from duolog_protocol.broker.broker_messages import LATEST_TIMESTAMP
from duolog_protocol.errors import Error
from duolog_protocol.types import TopicPartition

from ..brokers.offset_lookup import list_offsets
from ..values import ConsumerMetrics
from .pure.fetch_positions import PartitionPosition
from .record_source import RecordSource
from .run_settings import RunCounts

REFRESH_MS: Final = 5_000


class Meter:
    """The counts of a consumer, and the ends of its partitions. Any thread may use it."""

    def __init__(self, source: RecordSource, isolation_level: int, counts: RunCounts) -> None:
        self._source = source
        self._assigned = source.assignment.states
        self._isolation_level = isolation_level
        self.counts = counts
        self._ends: dict[PartitionPosition, int] = {}
        self._watched: object = None
        """The cluster client that refreshes the ends. A repeated `start` creates another one."""

    def read(self) -> ConsumerMetrics:
        """Return the current numbers."""
        lag: dict[TopicPartition, int] = {}
        if self._source.life.is_running:
            self.watch()
            lag = self._lags()
        jobs, member = self._source.hand_over.jobs, self._source.member
        backlogs = [] if jobs is None else list(jobs.backlogs.values())
        metrics = ConsumerMetrics(
            lag=lag,
            records_handled=self.counts.handled_count,
            records_retried=self.counts.retried_count,
            records_dead=self.counts.dead_count,
            records_pending=sum(each.pending_count for each in backlogs),
            rebalances=0 if member is None else member.rebalance_count,
        )
        metrics.records_skipped = self.counts.skipped_count
        return metrics

    def _lags(self) -> dict[TopicPartition, int]:
        """Return the number of offsets from the first unfinished record to the end, if known."""
        lags: dict[TopicPartition, int] = {}
        for state in list(self._assigned.values()):
            fetched_end = (
                state.last_stable_offset if self._isolation_level else state.high_watermark
            )
            known_ends = [x for x in (fetched_end, self._ends.get(state)) if x is not None]
            position = state.position
            if known_ends and position is not None:
                lag = max(known_ends) - state.progress.committable(position)
                lags[state.topic_partition] = max(lag, 0)
        return lags

    def watch(self) -> None:
        """Keep the ends up to date from now on. Idempotent."""
        loop = self._source.taker.loop
        if loop is None or self._watched is getattr(self._source, "cluster", None):
            return
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(self._start)

    def _start(self) -> None:
        cluster = self._source.cluster
        if self._watched is not cluster and cluster.is_started and cluster.failure is None:
            self._watched = cluster
            cluster.tasks.spawn("look up the ends", self._refresh_regularly())

    async def _refresh_regularly(self) -> None:
        while True:
            await asyncio.sleep(REFRESH_MS / 1000)
            with suppress(Error):  # the next round asks again
                await self._refresh()

    async def _refresh(self) -> None:
        states = [each for each in self._assigned.values() if each.has_records or each.is_paused]
        if not states:
            self._ends = {}
            return
        queries = {each.topic_partition: LATEST_TIMESTAMP for each in states}
        results = await list_offsets(
            self._source.cluster,
            queries,
            isolation_level=self._isolation_level,
            timeout_ms=REFRESH_MS,
        )
        self._ends = {each: results[each.topic_partition].offset for each in states}
