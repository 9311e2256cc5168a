"""Transactions in a log: last stable offset, index of aborted transactions, compaction."""

import random

import pytest

from duolog_protocol.batches.batch_headers import CONTROL_BIT, TRANSACTIONAL_BIT, iter_headers
from duolog_protocol.batches.record_decoding import control_type
from duolog_protocol.batches.records import BatchBuilder
from kbroker.storage.directory.text_files import write_atomically
from kbroker.storage.file_names import ABORTED_TRANSACTIONS_FILE
from kbroker.storage.log import Log
from kbroker.storage.state import producer_snapshot
from kbroker.storage.state.aborted_index import AbortedIndex
from tests.unit.kbroker.storage.compaction_support import (
    compact,
    compacted_config,
    keyed,
    pairs_of,
)
from tests.unit.kbroker.storage_support import (
    DIRECTORY,
    Store,
    append,
    content,
    truncate_to,
)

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


def test_compaction_removes_aborted_records_and_keeps_the_committed_values() -> None:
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


def test_compaction_finds_an_abort_marker_beyond_the_compacted_part() -> None:
    store = Store(config=compacted_config(segment_bytes=10_000))
    log = store.create()
    append(log, keyed(0, [(b"a", b"old")]))
    write(log, 1, b"a", 0)
    log.roll(0)
    end(log, 1, ABORT)
    compact(log)
    assert pairs_of(log) == [(0, b"a", b"old")]


def test_a_transaction_is_stable_once_its_marker_is_below_the_high_watermark() -> None:
    log = Store().create()
    write(log, 1, b"a", 0)
    write(log, 2, b"a", 0)
    end(log, 1, COMMIT)
    end(log, 2, ABORT)
    assert [log.producers.last_stable_offset(each) for each in range(5)] == [0, 0, 0, 1, 4]


def test_an_abort_marker_stays_while_its_transaction_is_in_the_aborted_index() -> None:
    store = Store(config=compacted_config(segment_bytes=10_000, delete_retention_ms=0))
    log = store.create()
    write(log, 1, b"a", 0)
    end(log, 1, ABORT)
    write(log, 1, b"b", 1)
    end(log, 1, COMMIT)
    log.roll(0)
    for wall_ms in range(4):
        compact(log, wall_ms=wall_ms)
    assert (log.aborted.overlapping(0, 4), markers(log)[0]) == (((1, 0),), (1, ABORT))
    store.checkpoint(log)
    for wall_ms in range(4, 6):
        compact(log, wall_ms=wall_ms)
    log = store.reopened().open()
    assert (log.aborted.overlapping(0, 4), markers(log)) == ((), [(3, COMMIT)])


@pytest.mark.parametrize("name", [ABORTED_TRANSACTIONS_FILE, f"{0:020d}.txnindex"])
def test_the_aborted_index_is_rebuilt_if_it_is_damaged_or_written_by_kafka(name: str) -> None:
    store = Store()
    log = store.create()
    for number in range(6):
        write(log, 1, b"a", number)
        end(log, 1, number % 2)
    log.close()
    store.checkpoints.write()
    store.files.unlink(f"{DIRECTORY}/{ABORTED_TRANSACTIONS_FILE}")
    write_atomically(store.files, f"{DIRECTORY}/{name}", bytes(6))
    log = store.reopened().open(clean=True)
    assert log.aborted.overlapping(0, 12) == ((1, 0), (1, 4), (1, 8))


@pytest.mark.parametrize("seed", range(20))
def test_transactions_match_the_log_after_truncations_and_restarts(seed: int) -> None:
    rng, store = random.Random(seed), Store()
    log = store.create()
    store.files.sync_dir("data")  # or a power loss may take the whole new directory
    history: list[tuple[int, int | None]] = []
    for _ in range(80):
        action, producer_id = rng.random(), rng.randrange(3)
        if action < 0.45:
            write(log, producer_id, b"a", 0)
            history.append((producer_id, None))
        elif action < 0.8:
            result = rng.choice([ABORT, COMMIT])
            end(log, producer_id, result)
            history.append((producer_id, result))
        elif action < 0.86:
            log.unlink_deleted(truncate_to(log, max(log.log_end_offset - rng.randrange(8), 0)))
        elif action < 0.92:
            log.flush()
            store.checkpoint(log)
        elif action < 0.95:
            log.close()
            store.checkpoints.write()
            store = store.reopened()
            log = store.open(clean=True)
        else:
            store = store.reopened(store.files.after_power_loss(rng))
            log = store.open()
        del history[log.log_end_offset :]
        start, stop = sorted(rng.sample(range(len(history) + 2), 2))
        opened: dict[int, int] = {}
        aborted = []
        for offset, (producer_id, marker) in enumerate(history):
            if marker is None:
                opened.setdefault(producer_id, offset)
            elif (
                (first := opened.pop(producer_id, stop)) < stop
                and marker == ABORT
                and offset >= start
            ):
                aborted.append((producer_id, first))
        assert list(log.aborted.overlapping(start, stop)) == aborted
        assert log.producers.last_stable_offset(len(history)) == min(
            opened.values(), default=len(history)
        )


def test_a_long_transaction_is_found_behind_many_short_ones() -> None:
    index = AbortedIndex(Store().files, DIRECTORY)
    for number in range(1000):
        first = 0 if number == 600 else 2 * number + 1
        index.add(number, first, 2 * number + 2, 0)
    assert index.overlapping(0, 4) == ((0, 1), (1, 3), (600, 0))
    index.truncate_from_start(401)
    assert index.overlapping(401, 402) == ((200, 401), (600, 0))


@pytest.mark.parametrize("has_old_snapshot", [False, True], ids=["today", "left by 0.10.0"])
def test_a_stale_snapshot_does_not_reopen_a_transaction_whose_marker_was_compacted_away(
    has_old_snapshot,
):
    store = Store(config=compacted_config(segment_bytes=10_000, delete_retention_ms=0))
    log = store.create()
    write(log, 1, b"a", 0)
    log.save_producers()
    while_open = log.producers.packed_snapshot()
    end(log, 1, COMMIT)
    append(log, keyed(2, [(b"a", b"newer")]))
    log.producers.load([])
    log.roll(0)
    for wall_ms in range(4):
        compact(log, wall_ms=wall_ms)
        store.checkpoint(log)
    assert markers(log) == []
    assert producer_snapshot.offsets(store.files, DIRECTORY) == [3]
    log.abandon()
    store.files.unlink(producer_snapshot.snapshot_path(DIRECTORY, 3))
    if has_old_snapshot:
        producer_snapshot.write(store.files, DIRECTORY, 1, while_open)
    assert store.reopened(store.files).open().producers.first_open_transaction_offset is None
