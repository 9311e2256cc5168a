"""The broker's jobs obey the table of `storage.maintenance`, whichever job holds the log."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from duolog_runtime.clocks import ManualClock
from kbroker.storage.maintenance import LogJob
from kbroker.storage.manager.label_check import LabelCheck
from kbroker.storage.manager.log_cleaner import LogCleaner
from kbroker.storage.truncation import truncate
from tests.unit.kbroker.storage.compaction_support import keyed
from tests.unit.kbroker.storage_support import append

from .directory_support import Directory

SETTINGS = {"cleanup.policy": "compact,delete", "retention.bytes": "0", "index.interval.bytes": "0"}


def with_work():
    """Return a directory, and its log of three segments on which each job is due."""
    data = Directory(configs=SETTINGS)
    (log,) = data.logs
    for offset in range(3):
        log.roll(0)
        append(log, keyed(offset, [(b"key", b"value")]))
    log.flush()
    return data, log


def start_compaction(data):
    cleaner = LogCleaner(
        data.manager,
        data.work,
        lambda: {data.keys[0]: 3},
        call_later=lambda _delay, call: call(),
        clock=ManualClock(),
        log=data.log,
    )
    cleaner.start()


STARTS = {
    LogJob.RETENTION: lambda data: data.manager.deletions.apply_retention({data.keys[0]: 3}),
    LogJob.COMPACTION: start_compaction,
    LogJob.CHECKPOINT: lambda data: data.manager.checkpointer.start(),
}


@pytest.mark.parametrize("job", STARTS)
@pytest.mark.parametrize("holder", LogJob)
def test_a_job_starts_once_the_log_allows_it_and_holds_a_claim(holder, job):
    data, log = with_work()
    before = data.disk.list(log.directory)
    claim = log.maintenance.claim(holder)
    if not log.maintenance.allows(job):
        STARTS[job](data)
        data.work.run_pending()
        assert data.disk.list(log.directory) == before
        claim.release()
    STARTS[job](data)
    assert log.maintenance.is_running(job)
    data.work.run_pending()
    assert data.disk.list(log.directory) != before
    assert not log.maintenance.is_running(job) and not data.halted


@pytest.mark.parametrize("holder", [LogJob.RETENTION, LogJob.COMPACTION, LogJob.TRUNCATION])
def test_a_segment_is_not_reported_missing_while_another_job_may_be_renaming_it(holder):
    def finds_damage():
        LabelCheck(data.manager).start()
        data.work.run_pending()
        return bool(log.damage.places)

    data, log = with_work()
    data.disk.unlink(log.segments.items[0].path)
    with log.maintenance.claim(holder):
        assert not finds_damage()
    assert finds_damage()


def test_no_job_starts_after_an_interrupted_truncation():
    data, log = with_work()
    data.manager.deletions.truncate(log, truncate(log, 1), pytest.fail)
    data.manager.deletions.stop()
    data.work.run_pending()
    assert not log.is_available and not any(map(log.maintenance.allows, LogJob))


def test_deleting_a_log_ends_the_claims_of_its_background_jobs():
    data, log = with_work()
    with log.maintenance.claim(LogJob.RETENTION) as claim:
        data.manager.forget(data.keys[0])
        assert not claim.is_valid()
    assert not any(map(log.maintenance.allows, LogJob))


def test_the_example_background_job_in_the_contributors_guide_works():
    guide = (Path(__file__).parents[5] / "docs/internals/extending.md").read_text()
    example = re.search(r"## Add a background job.*?```python\n(.*?)```", guide, re.DOTALL)[1]
    package = "kbroker.storage.manager"
    module = {"__name__": f"{package}.size_check", "__package__": package}
    exec(example, module)
    module["LogJob"] = SimpleNamespace(SIZE_CHECK=LogJob.SEGMENT_CHECK)  # in place of its new row
    data, log = with_work()
    log.segments.items[0].size_bytes += 1
    module["SizeCheck"](data.manager, data.log).start()
    assert not log.maintenance.allows(LogJob.RETENTION)
    data.work.run_pending()
    assert data.log.events.count("segment_resized") == 1
    assert log.maintenance.allows(LogJob.RETENTION)
