"""The first sync of a log, and the syncs of its recovery."""

import asyncio
from collections import Counter

import pytest

from duolog_protocol.errors import LogOfflineError

from .directory_support import Directory


def synced_names(data):
    """Return a list that collects the file name of each sync from now on."""
    names = []

    def note(when, kind, path):
        if when == "before" and "sync" in kind:
            names.append(path.rpartition("/")[2].lstrip("0"))

    data.disk.crash_points = note
    return names


def test_a_new_log_syncs_its_topic_id_before_its_records():
    data = Directory()
    names = synced_names(data)
    data.store()
    assert names == ["partition.metadata", "data", "t-0", ".log"]


def killed(count):
    """Return a restarted directory whose logs are not open yet, and were never synced."""
    data = Directory(count)
    data.produce()
    keys, data.keys = data.keys, []
    data.disk.kill()
    data.start()
    data.keys = keys
    return data


async def recover(data):
    async def open_all():
        async with data.manager.opening_syncs.together():
            for key in data.keys:
                data.manager.open_or_create(key, "A" * 22, data.config)

    opening = asyncio.create_task(open_all())
    threads_count = 0
    while not opening.done():
        await asyncio.sleep(0)
        threads_count += sum(each.pending for each in data.manager.workers.write_back.executors)
        data.work.run_pending()
    await opening
    return threads_count


async def test_recovered_logs_are_durable_after_three_syncs_each_on_several_threads():
    data = killed(18)
    names = synced_names(data)
    assert await recover(data) == 3
    kinds = Counter(name.partition("-")[0] for name in names)
    assert kinds == {".log": 18, "partition.metadata": 18, "t": 18, "data": 1}

    data.lose_power()
    assert data.ends() == [1] * 18


async def test_a_failed_sync_of_a_recovered_log_prevents_the_next_start():
    data = killed(2)
    data.disk.faults.fail_at_sync = data.disk.sync_count + 1
    with pytest.raises(LogOfflineError, match="sync failed"):
        await recover(data)
    assert data.disk.exists("/data/sync-failed")
