"""Defines a range of a topic's records, for the client, the command, the console and the fixtures.

A range ends at the high watermark of the time when its read began, so it has every record that was
acknowledged by then. The last stable offset would not do: acknowledged records can lie behind an
open transaction (apache/kafka#8876).

A time selects records, not offsets. A look-up by time only gives a place to start, because times
are unordered and markers have their own. So each record is checked, and no time ends a range early.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final, NamedTuple

from duolog_protocol.batches.record_decoding import Record
from duolog_protocol.broker.broker_messages import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP
from duolog_protocol.types import TopicPartition

from ..brokers.cluster_client import ClusterClient
from ..brokers.offset_lookup import list_offsets

Offsets = dict[TopicPartition, int]
Ranges = dict[TopicPartition, range]


class TimeRange(NamedTuple):
    """The timestamps of the wanted records. `until_ms` is exclusive."""

    since_ms: int | None = None
    until_ms: int | None = None

    def includes(self, timestamp_ms: int) -> bool:
        """Return whether a record is wanted. One without a timestamp always is."""
        is_too_old = self.since_ms is not None and 0 <= timestamp_ms < self.since_ms
        return not is_too_old and (self.until_ms is None or timestamp_ms < self.until_ms)


ALL_TIMES: Final = TimeRange()


async def _offsets(
    cluster: ClusterClient,
    partitions: Collection[TopicPartition],
    timestamp_ms: int,
    timeout_ms: int,
    isolation_level: int = 0,
) -> Offsets:
    queries = dict.fromkeys(partitions, timestamp_ms)
    answers = await list_offsets(
        cluster, queries, isolation_level=isolation_level, timeout_ms=timeout_ms
    )
    return {tp: answers[tp].offset for tp in partitions}


async def find_ends(
    cluster: ClusterClient, partitions: Collection[TopicPartition], timeout_ms: int
) -> Offsets:
    """Return the offsets that a reader must reach to have caught up. Raises Error.

    Unlike a fetch, this waits until a new leader knows the high watermark (KIP-207).
    """
    return await _offsets(cluster, partitions, LATEST_TIMESTAMP, timeout_ms)


async def find_starts(
    cluster: ClusterClient, ends: Offsets, since_ms: int | None, timeout_ms: int
) -> Offsets:
    """Return offsets before which no record has this time or a later one. Raises Error.

    The ends must be older than this call, so that a record that arrives now isn't skipped.
    """
    starts = await _offsets(cluster, ends, since_ms or EARLIEST_TIMESTAMP, timeout_ms)
    return {tp: end if starts[tp] < 0 else min(starts[tp], end) for tp, end in ends.items()}


async def find_ranges(
    cluster: ClusterClient,
    partitions: Collection[TopicPartition],
    since_ms: int | None,
    timeout_ms: int,
) -> Ranges:
    """Return the offsets that hold all present records from a time on. Raises Error."""
    ends = await find_ends(cluster, partitions, timeout_ms)
    starts = await find_starts(cluster, ends, since_ms, timeout_ms)
    return {tp: range(starts[tp], end) for tp, end in ends.items()}


async def find_open_transactions(cluster: ClusterClient, ends: Offsets, timeout_ms: int) -> Offsets:
    """Return the start of the first open transaction before each end, where there is one."""
    stable = await _offsets(cluster, ends, LATEST_TIMESTAMP, timeout_ms, isolation_level=1)
    return {tp: offset for tp, offset in stable.items() if offset < ends[tp]}


def newest[R: Record](partitions: Iterable[Sequence[R]], count: int) -> list[R]:
    """Return the records with the latest times, oldest first. Offsets decide among equal times."""
    return sorted(chain(*partitions), key=attrgetter("timestamp", "offset"))[-count:]
