"""Compare the files of the replicas of a partition."""

from collections.abc import Mapping
from itertools import zip_longest
from pathlib import Path

from duolog_protocol.batches.batch_headers import HEADER_BYTES, read_header
from tests.checkers.replica_state import difference, state_of

Batches = list[tuple[int, bytes]]
"""End offset and bytes of each batch."""


def read_replica(directory: Path, high_watermark: int) -> Batches:
    """Return the batches of a partition directory below an offset."""
    segments = sorted([*directory.glob("*.log"), *directory.glob("*.log.swap")])
    data = b"".join(each.read_bytes() for each in segments)
    batches, at = Batches(), 0
    while at + HEADER_BYTES <= len(data):
        header = read_header(data, at)
        if header.base_offset >= high_watermark:
            break
        batches.append((header.next_offset, data[at : at + header.size_bytes]))
        at += header.size_bytes
    return batches


def differences(
    replicas: Mapping[int, Batches], high_watermark: int, *, is_compacted: bool = False
) -> list[str]:
    """Return the violations: all replicas must reach the high watermark with the same content."""
    ends = {broker: batches[-1][0] if batches else 0 for broker, batches in replicas.items()}
    if set(ends.values()) != {high_watermark}:
        return [f"the high watermark is {high_watermark}, but the replicas end at {ends}"]
    if is_compacted:
        return _state_differences(replicas)
    for batches in zip_longest(*replicas.values()):
        if len(set(batches)) > 1:
            return [f"the replicas differ in the batch that ends at {batches[0][0]}"]
    return []


def _state_differences(replicas: Mapping[int, Batches]) -> list[str]:
    """Each replica compacts by itself, so compare their states, and the records that both have."""
    states = [state_of(b"".join(data for _, data in each)) for each in replicas.values()]
    records = {}
    for state in states:
        if found := difference(states[0], state):
            return [f"the replicas differ in {found}"]
        for each in state.committed:
            if records.setdefault(each.offset, each) != each:
                return [f"the replicas differ in the record at {each.offset}"]
    return []
