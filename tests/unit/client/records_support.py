"""Settings and records for tests of the clients of kbroker."""

from typing import Any

from duolog_protocol.batches.records import BatchBuilder

from .fake_broker import FakePartition

QUICK: dict[str, Any] = {
    "retry_backoff_ms": 1,
    "retry_backoff_max_ms": 5,
    "reconnect_backoff_ms": 1,
    "reconnect_backoff_max_ms": 5,
}


def fill(log: FakePartition, *values: bytes, first_ms: int = 1_000) -> None:
    """Append one batch per value, with timestamps 1 ms apart."""
    for value in values:
        builder = BatchBuilder()
        builder.append(first_ms + log.end_offset, b"k", value)
        log.append(builder.build())
