"""Reads several partitions together, in the order of their timestamps and in bounded memory."""

import heapq
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from typing import Final

from duolog_protocol.batches.record_decoding import Record

from .scan import Scan
from .tables import memory_bytes
from .windows import Unread

_BUFFER_BYTES: Final = 32 << 20
"""Memory for the next records of all partitions. Each partition has room for at least one."""
_GROUP_BYTES: Final = 1 << 20


async def merged_by_time(scan: Scan, unread: Sequence[Unread]) -> AsyncGenerator[list[Record]]:
    """Yield the matches in groups, and update `unread`. Each partition keeps its own order."""
    share_bytes = _BUFFER_BYTES // max(len(unread), 1)
    buffers = [await _next_records(scan, each, share_bytes) for each in unread]
    heads = [(buffer[0].timestamp, at) for at, buffer in enumerate(buffers) if buffer]
    heapq.heapify(heads)
    group: list[Record] = []
    group_bytes = 0
    while heads:
        _, at = heapq.heappop(heads)
        record = buffers[at].popleft()
        group.append(record)
        group_bytes += memory_bytes(record)
        if group_bytes >= _GROUP_BYTES:
            yield group
            group, group_bytes = [], 0
        if not buffers[at]:
            buffers[at] = await _next_records(scan, unread[at], share_bytes)
        if buffers[at]:
            heapq.heappush(heads, (buffers[at][0].timestamp, at))
    yield group


async def _next_records(scan: Scan, unread: Unread, max_bytes: int) -> deque[Record]:
    """Return the next matches of a partition; none at its end."""
    records: deque[Record] = deque()
    size_bytes = 0
    while not records and unread.start < unread.end:
        for record in await scan.next_matches(unread, max_bytes):
            if size_bytes > max_bytes:
                unread.start = record.offset  # the rest is read again
                break
            records.append(record)
            size_bytes += memory_bytes(record)
    return records
