"""The number of parallel syncs follows the disk, and a full journal is only a pause."""

import asyncio
import errno
from unittest import mock

import pytest

from duolog_protocol.errors import LogOfflineError, StorageError
from duolog_runtime.disk.file_pool import PooledFile
from kbroker.storage.manager.workers import SAMPLES_COUNT
from tests.harness.waits import until

from .directory_support import Directory


def journalled(count, sync_ms=0):
    """Return logs whose next appends use the journal. Each write fills a half."""
    data = Directory(count, journal_bytes=2)
    data.delay_syncs(sync_ms)
    data.store(2)
    return data


def busy(data, kind):
    executors = data.work.executors
    return [each for name, each in executors.items() if name.startswith(kind) and each.pending]


def write_journal(data):
    data.produce()
    data.work.executors["journal"].run_pending()


def finish(data, kind):
    while executors := busy(data, kind):
        executors[0].run_pending()


@pytest.mark.parametrize(
    ("sync_ms", "write_backs_count", "syncs_count"),
    [(0, 1, 4), (1, 2, 8), (3, 4, 16), (10, 11, 16), (500, 16, 16)],
)
def test_a_slower_disk_gets_more_syncs_at_once(sync_ms, write_backs_count, syncs_count):
    data = journalled(20, sync_ms)
    data.store(2)
    write_journal(data)
    assert len(busy(data, "write-back")) == write_backs_count
    data.produce(size=70_000)
    assert len(busy(data, "sync")) == syncs_count


def test_sync_threads_are_added_for_a_lasting_slowdown_but_not_for_one_stall():
    data, counts = journalled(5), []
    for sync_ms, rounds_count in (500, 1), (3, SAMPLES_COUNT), (0, 1):
        data.delay_syncs(sync_ms)
        data.store(rounds_count)
        write_journal(data)
        counts.append(len(busy(data, "write-back")))
        data.work.run_pending()
    assert counts == [1, 4, 1]


def test_a_journal_file_is_not_reused_before_all_its_segments_are_synced():
    data = journalled(4, sync_ms=10)
    write_journal(data)
    write_journal(data)
    slowest, *others = busy(data, "write-back")
    for each in others:
        each.run_pending()
    assert (len(others), data.manager.syncs.write_back.current) == (3, None)
    slowest.run_pending()
    write_journal(data)
    data.lose_power()
    assert data.ends() == [5] * 4


def test_waiting_logs_return_to_the_journal_when_it_has_room():
    data = journalled(70)
    for _ in range(3):
        write_journal(data)
    assert set(data.acknowledged.values()) == {4}
    finish(data, "write-back")
    finish(data, "journal")
    assert list(data.acknowledged.values()).count(5) == 70 - 4 * 16  # four threads have the rest
    data.lose_power()
    assert data.ends()[-6:] == [5] * 6


def test_appends_stay_unacknowledged_until_a_sync_that_lacked_a_descriptor_is_retried():
    data = journalled(4)
    for _ in range(3):
        write_journal(data)
    with mock.patch.object(PooledFile, "sync", side_effect=OSError(errno.EMFILE, "injected")):
        finish(data, "sync")
    data.work.run_pending()
    assert set(data.acknowledged.values()) == {4}
    data.retries.pop()()
    data.work.run_pending()
    assert set(data.acknowledged.values()) == {5}


def test_freeing_a_journal_file_skips_segments_that_their_logs_have_already_synced():
    data = journalled(40)
    for _ in range(3):
        write_journal(data)
    finish(data, "sync")
    before = data.disk.sync_count
    finish(data, "write-back")
    assert data.disk.sync_count - before == 16  # only the job that had been submitted
    data.store(2)
    data.lose_power()
    assert data.ends() == [7] * 40


@pytest.mark.parametrize("size", [10, 70_000])
def test_appends_to_a_new_segment_use_the_journal_after_its_first_sync(size):
    data = Directory(3)
    for end_offset in 2, 4:
        data.store(size=size)
        write_journal(data)
        assert list(data.acknowledged.values()) == [end_offset] * 3
        for log in data.logs:
            log.roll(0)
    data.lose_power()
    assert data.ends() == [4] * 3


def test_a_log_with_replicated_durability_does_not_use_the_journal():
    data = Directory(1, {"durability": "replicated"})
    data.store()
    assert not data.logs[0].unsynced.fits_journal


def test_a_thread_saves_the_epochs_of_a_filling_segment_before_its_roll():
    data = Directory(2, {"segment.bytes": "1048576"})
    filling, idle = data.logs
    data.store(epoch=5)
    data.produce(filling, epoch=5, size=300_000)
    data.manager.checkpointer.prepare_rolls()
    data.work.run_pending()
    before = data.disk.sync_count
    filling.roll(0)
    assert data.disk.sync_count == before
    assert not idle.epochs.is_saved


def test_the_journal_counts_as_full_only_while_both_its_files_are_full():
    data, times_ms = journalled(1), []
    for step in write_journal, write_journal, lambda data: data.work.run_pending():
        step(data)
        data.clock.advance(100)
        times_ms.append(data.manager.syncs.write_back.full_ms)
    assert times_ms == [0, 100, 100]


def test_a_write_back_waits_for_a_file_descriptor():
    data = journalled(1)
    with mock.patch.object(PooledFile, "sync", side_effect=OSError(errno.EMFILE, "injected")):
        write_journal(data)
        finish(data, "write-back")
    data.store()
    assert (data.halted, data.manager.syncs.write_back.current) == ([], None)
    data.retries.pop()()
    data.work.run_pending()
    assert not data.manager.syncs.write_back.is_running


def test_one_failed_write_back_of_several_stops_all_acknowledgements():
    data = journalled(4, sync_ms=10)
    write_journal(data)
    data.produce()
    data.disk.faults.fail_at_sync = data.disk.sync_count + 1
    busy(data, "write-back")[2].run_work()
    data.work.run_pending()
    assert data.halted
    assert set(data.acknowledged.values()) == {3}
    assert data.disk.exists("/data/sync-failed")


async def stopping(data):
    task = asyncio.ensure_future(data.manager.stop())
    await until(lambda: bool(data.work.pending))
    return task


async def test_a_stop_syncs_the_logs_in_parallel_and_only_once():
    data = journalled(96, sync_ms=3)
    data.store()
    stop = await stopping(data)
    assert len(busy(data, "sync")) == 6
    data.work.run_pending()
    await stop
    before = data.disk.sync_count
    data.manager.close(1)
    assert data.disk.sync_count - before < 20  # the files of the directory itself
    data.lose_power()
    assert data.ends() == [3] * 96
    assert "log_recovered" not in data.log.events


async def test_a_failed_sync_during_shutdown_raises_and_creates_the_sync_failed_file():
    data = journalled(20)
    data.disk.faults.fail_at_sync = data.disk.sync_count + 30
    stop = await stopping(data)
    data.work.run_pending()
    with pytest.raises(LogOfflineError):
        await stop
    assert data.disk.exists("/data/sync-failed")


async def test_a_log_that_finds_the_disk_full_during_a_stop_is_closed_afterwards():
    data = journalled(2)
    stop = await stopping(data)
    data.disk.faults.full_after_bytes = data.disk.used_bytes
    data.work.run_pending()
    await stop
    data.disk.faults.full_after_bytes = None
    data.manager.close(1)
    data.lose_power()
    assert "log_recovered" not in data.log.events


def test_a_thread_that_cannot_start_stops_the_broker_without_blaming_the_disk():
    data, refusal = journalled(1), StorageError("no thread")
    with mock.patch.object(data.work.executors["write-back 0"], "submit", side_effect=refusal):
        data.store()
    assert data.halted == [refusal]
    assert not data.disk.exists("/data/sync-failed")


def test_a_retried_sync_calls_back_both_the_replica_and_a_background_job():
    data, ends = journalled(1), []
    data.produce()
    data.manager.syncs.sync_for_upkeep(data.logs[0], ends.append)
    with mock.patch.object(PooledFile, "pwritev_durably", side_effect=OSError(errno.ENOSPC, "")):
        data.work.run_pending()
    assert (list(data.acknowledged.values()), ends) == ([3], [3])


def test_freeing_a_journal_file_does_not_skip_segments_whose_sync_is_still_running():
    data = journalled(40)
    for _ in range(3):
        write_journal(data)
    before = data.disk.sync_count
    finish(data, "write-back")
    assert data.disk.sync_count - before >= 40


def test_a_log_that_waited_for_room_in_the_journal_calls_its_newest_sync_callback():
    data, ends = journalled(70), []
    for _ in range(3):
        write_journal(data)
    data.manager.syncs.sync_soon(data.logs[-1], ends.append)
    finish(data, "write-back")
    data.work.run_pending()
    assert ends == [5]


def test_freeing_a_journal_file_retries_a_segment_sync_that_lacked_a_descriptor():
    data = journalled(1)
    with mock.patch.object(PooledFile, "sync", side_effect=OSError(errno.EMFILE, "injected")):
        write_journal(data)
        finish(data, "write-back")
    before = data.disk.sync_count
    data.retries.pop()()
    data.work.run_pending()
    assert data.disk.sync_count - before == 1


def test_closing_a_log_syncs_an_append_made_after_sync_for_close():
    data = journalled(1)
    data.logs[0].sync_for_close()
    data.append(data.logs[0])
    data.manager.close(1)
    data.lose_power()
    assert data.ends() == [3]


async def test_shutdown_does_not_change_the_files_of_a_log_that_is_being_truncated():
    data = journalled(1)
    data.logs[0].begin_truncation()
    before = data.disk.contents()
    stop = await stopping(data)
    data.work.run_pending()
    await stop
    assert data.disk.contents() == before
