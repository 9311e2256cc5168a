"""Finds the records that a consumer with `read_committed` gets, from the headers of batches."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from duolog import Error, TopicPartition
from duolog.admin.batches import MAX_BATCH_BYTES
from duolog.brokers.cluster_client import ClusterClient
from duolog_protocol.batches.batch_headers import BatchHeader, CorruptBatchError, iter_headers
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.broker import broker_messages as kb

from ..samples import ANSWER_SECONDS

Position = tuple[TopicPartition, int]


class NextRecord(NamedTuple):
    """The first committed record from a position on. Without one: the last stable offset."""

    offset: int
    timestamp_ms: int | None
    codec: int = 0
    batch_bytes: int = 0


def batches_of(fetched: kb.FetchPartitionResponse) -> Iterator[tuple[int, BatchHeader, bool]]:
    """Yield the place and the header of each batch, and whether its transaction was aborted."""
    coming = sorted(fetched.aborted_transactions, key=lambda each: -each.first_offset)
    if not coming:
        yield from ((at, header, False) for at, header in iter_headers(fetched.records))
        return
    aborted: set[int] = set()
    for at, header in iter_headers(fetched.records):
        while coming and coming[-1].first_offset <= header.last_offset:
            aborted.add(coming.pop().producer_id)
        yield at, header, header.is_transactional and header.producer_id in aborted
        if not header.is_control:
            continue
        with contextlib.suppress(CorruptBatchError):
            if (marker := decode_marker(fetched.records, at, header)) and not marker.is_committed:
                aborted.discard(header.producer_id)


async def next_records(
    cluster: ClusterClient, positions: Iterable[Position]
) -> dict[Position, NextRecord]:
    """Read the next record at each position. Omits those that are forbidden or take too long."""
    by_position: dict[Position, NextRecord] = {}
    by_leader: defaultdict[int, dict[Position, kb.FetchPartition]] = defaultdict(dict)
    for tp, offset in positions:
        wanted = _wanted(tp, offset, max_bytes=4096)
        by_leader[cluster.metadata.leader_of(*tp)][tp, offset] = wanted

    async def read(leader_id: int, left: dict[Position, kb.FetchPartition]) -> None:
        with contextlib.suppress(Error, TimeoutError):
            async with asyncio.timeout(ANSWER_SECONDS):
                while asked := {key[0]: key for key in left}:  # one position of each partition
                    parts = tuple([left[key] for key in asked.values()])
                    request = _request(parts)
                    for each in (await cluster.call_node(leader_id, kb.FETCH, request)).partitions:
                        part = left.pop(key := asked[TopicPartition(each.topic, each.partition)])
                        if each.error_code:
                            continue
                        first = await _first_record(each, part.fetch_offset)
                        if first.timestamp_ms is None and first.offset < each.last_stable_offset:
                            size = min(part.partition_max_bytes * 16, 1 << 20)
                            left[key] = _wanted(key[0], first.offset, max_bytes=size)
                        else:
                            by_position[key] = first

    await asyncio.gather(*(read(*each) for each in by_leader.items()))
    return by_position


def _wanted(tp: TopicPartition, offset: int, max_bytes: int) -> kb.FetchPartition:
    return kb.FetchPartition(
        topic=tp.topic,
        partition=tp.partition,
        current_leader_epoch=-1,
        fetch_offset=offset,
        last_fetched_epoch=-1,
        log_start_offset=-1,
        partition_max_bytes=max_bytes,
    )


def _request(partitions: tuple[kb.FetchPartition, ...]) -> kb.FetchRequest:
    """Return the fetch of a consumer with `read_committed` that neither waits nor has a session."""
    return kb.FetchRequest(
        replica_id=-1,
        replica_epoch=-1,
        max_wait_ms=0,
        min_bytes=0,
        max_bytes=4 << 20,
        isolation_level=1,
        session_id=0,
        session_epoch=-1,
        rack_id="",
        partitions=partitions,
    )


async def _first_record(fetched: kb.FetchPartitionResponse, offset: int) -> NextRecord:
    for at, header, is_aborted in batches_of(fetched):
        if header.records_count and not (is_aborted or header.is_control):
            if header.max_timestamp - header.base_timestamp < 1000:  # exact enough without decoding
                first = max(offset, header.base_offset)
                return NextRecord(first, header.max_timestamp, header.codec, header.size_bytes)
            if records := await asyncio.to_thread(
                decode_records, fetched.records, at, start_offset=offset, max_bytes=MAX_BATCH_BYTES
            ):
                record = records[0]
                return NextRecord(record.offset, record.timestamp, header.codec, header.size_bytes)
        offset = header.next_offset
    return NextRecord(offset, None)
