"""A recovery or a truncation continues from a checkpoint, and never trusts a wrong one."""

import pytest

from duolog_protocol.batches.batch_headers import CONTROL_BIT, TRANSACTIONAL_BIT
from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.errors import CorruptRecordError, LogOfflineError
from kbroker.produce.producer_state import Duplicate
from kbroker.storage.log import Log
from kbroker.storage.state import checkpoint_format, checkpoint_writer
from kbroker.storage.state.checkpoint_writer import CheckpointWrite
from tests.unit.kbroker.storage_support import (
    DIRECTORY,
    PARTITION,
    Store,
    append,
    batch,
    content,
    find,
    header_of,
    small_config,
    truncate_to,
)

SEGMENT = f"{DIRECTORY}/{0:020d}"
BATCH_BYTES = len(batch(0))


def grow(log: Log, count: int, *, producer_id: int = 7, epoch: int = 0) -> None:
    """Append batches of one record, whose sequence number is its offset."""
    for offset in range(log.log_end_offset, log.log_end_offset + count):
        append(log, batch(offset, epoch=epoch, producer=(producer_id, 0, offset)))


def checkpoint(store: Store, log: Log) -> None:
    log.flush()
    store.checkpoints.partition(PARTITION).stage_high_watermark(log.log_end_offset)
    store.checkpoint(log)
    write = CheckpointWrite(log)
    write.run()
    log.on_checkpointed(write.checkpointed)


def aged() -> tuple[Store, Log]:
    """Return a log with 43 batches in two epochs, and checkpoints at 30 and 40."""
    store = Store(config=small_config(segment_bytes=100_000))
    log = store.create()
    grow(log, 30, producer_id=6)
    checkpoint(store, log)
    grow(log, 10, epoch=2)
    checkpoint(store, log)
    grow(log, 3, producer_id=8, epoch=2)
    return store, log


def state_of(log: Log) -> tuple[object, ...]:
    active = log.segments.active
    return (
        content(log),
        log.epochs.entries,
        log.producers.packed_snapshot(),
        active.offset_index.to_bytes(),
        active.time_index.to_bytes(),
        active.max_timestamp,
        find(log, 1010),
    )


def stored_offsets(store: Store) -> list[int]:
    return checkpoint_format.offsets(store.files, DIRECTORY)


def test_a_recovery_reads_only_the_batches_after_the_checkpoint() -> None:
    store, log = aged()
    crashed = store.reopened()
    opened = crashed.open()
    assert crashed.report.scanned_bytes == 3 * BATCH_BYTES
    assert crashed.report.progress.total_bytes == 3 * BATCH_BYTES
    assert crashed.report.progress.read_bytes == 3 * BATCH_BYTES
    for each in (log, opened):
        grow(each, 5, epoch=3)
    assert state_of(opened) == state_of(log)
    retry = header_of(batch(0, producer=(6, 0, 25)))
    assert crashed.producers.check(retry) == Duplicate(25, 25, 1025)


def test_recovery_cuts_the_log_at_a_batch_with_an_older_epoch_than_the_checkpoint() -> None:
    store, log = aged()
    checkpoint(store, log)
    crashed = store.reopened()
    crashed.files.append(f"{SEGMENT}.log", batch(43, epoch=1))
    assert crashed.open().log_end_offset == 43


def test_open_and_aborted_transactions_before_a_checkpoint_are_remembered() -> None:
    store, log = aged()
    for offset, producer_id in ((43, 1), (44, 2)):
        append(
            log, batch(offset, epoch=2, producer=(producer_id, 0, 0), attributes=TRANSACTIONAL_BIT)
        )
    abort = BatchBuilder()
    abort.append(1000, bytes(4), bytes(6))
    fields = {"producer_id": 1, "producer_epoch": 0, "base_offset": 45, "leader_epoch": 2}
    append(log, abort.build(attributes=TRANSACTIONAL_BIT | CONTROL_BIT, **fields))
    checkpoint(store, log)
    crashed = store.reopened()
    assert crashed.open().aborted.overlapping(0, 46) == ((1, 43),)
    assert crashed.report.scanned_bytes == 0
    assert crashed.producers.last_stable_offset(46) == 44


def test_recovery_uses_a_checkpoint_even_if_all_records_before_it_were_deleted() -> None:
    store, log = aged()
    log.advance_log_start_offset(43)
    log.epochs.truncate_from_start(43)
    log.epochs.write()
    grow(log, 2, epoch=2)
    store.checkpoint(log)
    crashed = store.reopened()
    assert crashed.open(has_whole_writes=True).epochs.entries == [(2, 43)]
    assert crashed.report.scanned_bytes == 5 * BATCH_BYTES


@pytest.mark.parametrize("harm", ["missing", "empty", "flipped"])
@pytest.mark.parametrize(
    "name",
    [
        f"checkpoint-{40:020d}.tmp",
        f"{0:020d}.index",
        f"{0:020d}.timeindex",
        "leader-epoch-checkpoint",
    ],
)
def test_recovery_scans_from_an_earlier_point_if_a_checkpoint_index_or_epoch_file_is_damaged(
    name: str, harm: str
) -> None:
    store, log = aged()
    crashed = store.reopened()
    path = f"{DIRECTORY}/{name}"
    if harm == "missing":
        crashed.files.unlink(path)
    elif harm == "empty":
        crashed.files.cut(path, 0)
    else:
        crashed.files.flip(path, -1, 1)
    assert state_of(crashed.open()) == state_of(log)
    assert crashed.report.scanned_bytes in {13 * BATCH_BYTES, 43 * BATCH_BYTES}


def test_every_cut_and_every_flipped_bit_of_a_checkpoint_is_noticed() -> None:
    store, _ = aged()
    data = store.files.get(checkpoint_format.checkpoint_path(DIRECTORY, 30))
    assert checkpoint_format.decode(data).end_offset == 30
    for at in range(len(data)):
        flipped = bytearray(data)
        flipped[at] ^= 1 << at % 8
        assert checkpoint_format.decode(data[:at]) is None
        assert checkpoint_format.decode(bytes(flipped)) is None


@pytest.mark.parametrize(("has_whole_writes", "end_offset"), [(True, 43), (False, 41)])
def test_after_a_power_failure_recovery_ignores_a_checkpoint_of_unsynced_batches(
    has_whole_writes: bool, end_offset: int
) -> None:
    store, log = aged()
    CheckpointWrite(log).run()
    crashed = store.reopened()
    if not has_whole_writes:
        crashed.files.flip(f"{SEGMENT}.log", 42 * BATCH_BYTES - 2, 1)
    assert crashed.open(has_whole_writes=has_whole_writes).log_end_offset == end_offset
    assert crashed.report.skipped_bytes == (43 if has_whole_writes else 40) * BATCH_BYTES
    survivor = crashed.reopened(crashed.files.after_power_loss())
    assert (43 in stored_offsets(survivor)) == has_whole_writes


def test_without_a_recovery_point_every_batch_is_checked() -> None:
    store, _ = aged()
    store.checkpoints.forget([PARTITION])
    crashed = store.reopened()
    crashed.open(has_whole_writes=True)
    assert crashed.report.scanned_bytes == 43 * BATCH_BYTES
    assert stored_offsets(crashed) == []


def test_a_damaged_batch_before_the_checkpoint_is_reported_and_never_served() -> None:
    store, _ = aged()
    crashed = store.reopened()
    crashed.files.flip(f"{SEGMENT}.log", 6 * BATCH_BYTES - 2, 1)
    opened = crashed.open()
    with pytest.raises(CorruptRecordError) as raised:
        content(opened)
    assert raised.value.report()
    assert list(opened.damage.places) == [5]
    assert opened.read(0, max_bytes=10_000, end_offset=43).end_offset == 5


def test_recovery_fails_if_a_segment_ends_before_its_checkpointed_recovery_point() -> None:
    store, _ = aged()
    crashed = store.reopened()
    crashed.files.cut(f"{SEGMENT}.log", 35 * BATCH_BYTES)
    with pytest.raises(CorruptRecordError, match="synced up to 40"):
        crashed.open()


def test_a_log_gets_no_checkpoint_after_its_recovery_has_read_a_damaged_batch() -> None:
    store, _ = aged()
    crashed = store.reopened()
    crashed.files.flip(f"{SEGMENT}.log", 42 * BATCH_BYTES - 2, 1)
    assert not checkpoint_writer.can_checkpoint(crashed.open(has_whole_writes=True))


def test_a_truncation_that_finds_a_damaged_batch_deletes_all_checkpoints_of_the_log() -> None:
    store, log = aged()
    store.files.flip(f"{SEGMENT}.log", 39 * BATCH_BYTES + 16, 1)  # the magic byte
    with pytest.raises(LogOfflineError):
        truncate_to(log, 39)
    assert stored_offsets(store) == []


def test_a_truncation_replays_from_the_checkpoint_below_it() -> None:
    store, log = aged()
    store.files.flip(f"{SEGMENT}.log", 16, 1)  # a replay from the start would end here
    truncate_to(log, 35)
    assert [row[2] for row in store.producers.snapshot()] == list(range(25, 35))
    assert stored_offsets(store) == [30]


@pytest.mark.parametrize("fully", [False, True])
def test_a_truncation_deletes_later_checkpoints_durably(fully: bool) -> None:
    store, log = aged()
    store.files.sync_dir(DIRECTORY)
    truncate_to(log, 29, fully=fully)
    assert not [
        path for path in store.files.after_power_loss().contents() if "/checkpoint-" in path
    ]


@pytest.mark.parametrize(("producer_id", "epoch"), [(9, 2), (7, 3)])
def test_a_stale_checkpoint_of_batches_that_were_truncated_and_replaced_is_ignored(
    producer_id: int, epoch: int
) -> None:
    store, log = aged()
    path = checkpoint_format.checkpoint_path(DIRECTORY, 40)
    stale = store.files.get(path)
    truncate_to(log, 35)
    grow(log, 1, producer_id=10, epoch=epoch)
    grow(log, 4, producer_id=producer_id, epoch=epoch)
    log.close()
    store.checkpoints.write()
    store.files.unlink(f"{DIRECTORY}/{40:020d}.snapshot")
    store.files.open(path, create=True).pwrite(stale, 0)
    for clean in (False, True):
        again = store.reopened()
        again.open(clean=clean)
        assert again.producers.snapshot() == store.producers.snapshot()


def test_producer_idle_times_survive_a_crash_and_a_truncation() -> None:
    store, log = aged()
    truncate_to(log, 40)
    store.producers.expire(1_000, 100)
    checkpoint(store, log)
    grow(log, 2, epoch=2)
    crashed = store.reopened()
    crashed.open()
    truncate_to(log, 41)
    for producers in (store.producers, crashed.producers):
        assert producers.expire(1_099, 100) == 0
        assert producers.expire(1_100, 100) == 1
        assert 6 not in producers
        assert 7 in producers


def test_a_checkpoint_is_due_after_enough_appends_or_a_producer_expiry_check_or_a_roll() -> None:
    store, log = aged()
    assert not checkpoint_writer.is_due(log)
    assert checkpoint_writer.is_due_with_snapshot(log)
    grow(log, 2, epoch=2)
    for change in (lambda: None, lambda: store.producers.expire(0, 9), lambda: log.roll(0)):
        change()
        assert checkpoint_writer.is_due(log)
        checkpoint(store, log)
        assert not checkpoint_writer.is_due_with_snapshot(log)
    store.producers.expire(8, 9)
    assert not checkpoint_writer.is_due(log)
    store.producers.expire(9, 9)
    assert checkpoint_writer.is_due(log)


@pytest.mark.parametrize(
    ("safe_offset", "deleted"),
    [(0, [20, 30, 40]), (10, [30, 40]), (25, [10, 40]), (40, [10, 20, 30])],
)
def test_only_the_nearest_checkpoint_on_each_side_of_the_truncation_safe_offset_is_kept(
    safe_offset, deleted
) -> None:
    assert checkpoint_writer.unneeded([10, 20, 30, 40], safe_offset) == deleted


def test_the_last_checkpoint_up_to_a_stalled_high_watermark_is_kept() -> None:
    store, log = aged()
    for _ in range(4):
        grow(log, 10, epoch=2)
        log.flush()
        store.checkpoint(log)
        CheckpointWrite(log).run()
    assert stored_offsets(store) == [40, 53, 83]


def abort_and_checkpoint(store: Store, log: Log, producer_id: int) -> None:
    offset = log.log_end_offset
    append(log, batch(offset, epoch=2, producer=(producer_id, 0, 0), attributes=TRANSACTIONAL_BIT))
    builder = BatchBuilder()
    builder.append(1000, bytes(4), bytes(6))
    marker = builder.build(
        attributes=TRANSACTIONAL_BIT | CONTROL_BIT,
        producer_id=producer_id,
        producer_epoch=0,
        base_offset=offset + 1,
        leader_epoch=2,
    )
    append(log, marker)
    checkpoint(store, log)


def test_a_checkpoint_is_ignored_if_the_file_of_aborted_transactions_is_older() -> None:
    store, log = aged()
    path = f"{DIRECTORY}/aborted-transactions"
    abort_and_checkpoint(store, log, 1)
    older = store.files.get(path)
    abort_and_checkpoint(store, log, 2)
    copy = store.reopened()
    copy.files.put(path, older)
    assert copy.open().aborted.overlapping(0, 47) == ((1, 43), (2, 45))


def test_rebuilding_the_aborted_index_reports_a_damaged_batch_before_the_checkpoint() -> None:
    store, log = aged()
    abort_and_checkpoint(store, log, 1)
    copy = store.reopened()
    copy.files.flip(f"{DIRECTORY}/aborted-transactions", -1, 1)
    copy.files.flip(f"{SEGMENT}.log", 5 * BATCH_BYTES + 16, 1)
    with pytest.raises(CorruptRecordError):
        copy.open()
