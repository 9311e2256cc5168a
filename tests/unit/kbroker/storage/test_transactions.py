"""Compaction of transactions: aborted records go, markers go when nothing of theirs is left."""

from __future__ import annotations

from duolog_protocol.record_decoding import control_type
from duolog_protocol.records import (
    CONTROL_BIT,
    TRANSACTIONAL_BIT,
    BatchBuilder,
    iter_headers,
)
from kbroker.storage.log import Log
from tests.unit.kbroker.storage.compaction_support import (
    compact,
    compacted_config,
    keyed,
    pairs_of,
)
from tests.unit.kbroker.storage_support import Store, append, content

ABORT, COMMIT = 0, 1


def write(log: Log, producer_id: int, key: bytes, sequence: int) -> None:
    data = keyed(
        log.log_end_offset,
        [(key, b"%d" % producer_id)],
        attributes=TRANSACTIONAL_BIT,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=sequence,
    )
    append(log, data)


def end(log: Log, producer_id: int, marker: int) -> None:
    builder = BatchBuilder()
    builder.append(1000, bytes([0, 0, 0, marker]), bytes(6))
    data = builder.build(
        attributes=TRANSACTIONAL_BIT | CONTROL_BIT,
        producer_id=producer_id,
        producer_epoch=0,
        base_offset=log.log_end_offset,
        leader_epoch=0,
    )
    append(log, data)


def markers(log: Log) -> list[tuple[int, int]]:
    """Return offset and type of the markers in the log."""
    data = content(log)
    return [
        (header.base_offset, control_type(data, position))
        for position, header in iter_headers(data)
        if header.is_control and header.records_count
    ]


def test_aborted_records_neither_remain_nor_hide_others() -> None:
    store = Store(config=compacted_config(segment_bytes=10_000, delete_retention_ms=100))
    log = store.create()
    write(log, 1, b"a", 0)  # 0
    write(log, 2, b"a", 0)  # 1, aborted
    write(log, 2, b"b", 1)  # 2, aborted
    end(log, 1, COMMIT)  # 3
    end(log, 2, ABORT)  # 4
    write(log, 1, b"c", 1)  # 5
    end(log, 1, COMMIT)  # 6
    append(log, keyed(7, [(b"c", b"x")]))
    log.roll(0)
    compact(log, wall_ms=1000)
    assert pairs_of(log) == [(0, b"a", b"1"), (7, b"c", b"x")]
    assert markers(log) == [(3, COMMIT), (4, ABORT), (6, COMMIT)]
    log.producers.load([])  # the producers expire: the headers of their last batches go, too
    compact(log, wall_ms=1001)
    store.checkpoint(log)  # as the cleaner does
    compact(log, wall_ms=1002)  # finds nothing of the second and the third transaction
    compact(log, wall_ms=1101)
    assert markers(log) == [(3, COMMIT), (4, ABORT), (6, COMMIT)]
    compact(log, wall_ms=1102)
    assert markers(log) == [(3, COMMIT)]
    assert pairs_of(log) == [(0, b"a", b"1"), (7, b"c", b"x")]


def test_an_open_transaction_stops_compaction() -> None:
    store = Store(config=compacted_config(segment_bytes=10_000))
    log = store.create()
    for key in (b"a", b"a", b"b"):
        append(log, keyed(log.log_end_offset, [(key, b"")]))
    log.roll(0)
    write(log, 1, b"a", 0)
    log.roll(0)
    append(log, keyed(4, [(b"a", b"")]))
    log.roll(0)
    compact(log)
    assert [offset for offset, _, _ in pairs_of(log)] == [1, 2, 3, 4]
    end(log, 1, COMMIT)
    log.roll(0)
    compact(log)
    assert [offset for offset, _, _ in pairs_of(log)] == [2, 4]


def test_the_marker_may_lie_behind_the_part_that_is_compacted() -> None:
    store = Store(config=compacted_config(segment_bytes=10_000))
    log = store.create()
    append(log, keyed(0, [(b"a", b"old")]))
    write(log, 1, b"a", 0)
    log.roll(0)
    end(log, 1, ABORT)
    compact(log)
    assert pairs_of(log) == [(0, b"a", b"old")]
