"""Removes half of the records, or all, from a Fetch response, for chaos mode.

The consumer then still has records to fetch when the next injected fault occurs.
"""

from collections.abc import Mapping
from contextlib import suppress

from duolog_protocol.batches.batch_headers import CorruptBatchError, iter_headers
from duolog_protocol.batches.batch_rewriting import read_keys, retain_records
from duolog_protocol.broker.broker_messages import FetchPartitionResponse, FetchResponse

from ..faults.exchange import Partition, with_partitions

Ranges = Mapping[Partition, range]


def first_half(response: FetchResponse, ranges: Ranges) -> FetchResponse:
    """Keep the first half of each range of offsets, and at least one record of the response."""
    ends = {key: each.start + (len(each) + 1) // 2 for key, each in ranges.items()}
    if len(ranges) > 1 and all(len(each) == 1 for each in ranges.values()):
        ends[max(ranges)] = 0
    parts = [_below(x, ends[x[:2]]) if x[:2] in ends else x for x in response.partitions]
    return with_partitions(response, parts)


def without_records(response: FetchResponse) -> FetchResponse:
    """Return the response that a broker gives to a client over its quota."""
    return with_partitions(response, [each._replace(records=b"") for each in response.partitions])


def _below(part: FetchPartitionResponse, end_offset: int) -> FetchPartitionResponse:
    data = bytes(part.records)
    with suppress(CorruptBatchError):
        for position, header in iter_headers(data):
            if header.next_offset <= end_offset:
                continue
            piece = b""
            if header.base_offset < end_offset:
                records = read_keys(data, position, header)
                kept = [at for at, each in enumerate(records.offsets) if each < end_offset]
                shorter = header._replace(last_offset_delta=end_offset - 1 - header.base_offset)
                piece = retain_records(shorter, records, kept) if kept else b""
            return (
                part._replace(records=data[:position] + piece)
                if position or piece
                else (part._replace(records=b"") if end_offset == 0 else part)
            )
    return part
