"""After an unclean election, only a newer record of its key excuses a record that the log lacks."""

import random

import pytest

from duolog_cluster.sim.disk import SimDisk
from duolog_protocol.batches.batch_headers import CONTROL_BIT, TRANSACTIONAL_BIT
from duolog_runtime.disk.steps import run_now
from kbroker.storage.repair import comparison
from kbroker.storage.repair.comparison import Served, missing_records

from .compaction_support import keyed

ABORT, COMMIT = 0, 1
END = keyed(90, [(b"end", b"")])


def put(offset, key=b"k", value=b"v"):
    return keyed(offset, [(key, value)])


def undecided(offset):
    return keyed(
        offset,
        [(b"k", b"v")],
        producer_id=7,
        producer_epoch=0,
        base_sequence=0,
        attributes=TRANSACTIONAL_BIT,
    )


def marker(offset, kind):
    fields = {"producer_id": 7, "producer_epoch": 0, "attributes": TRANSACTIONAL_BIT | CONTROL_BIT}
    return keyed(offset, [(bytes([0, 0, 0, kind]), bytes(6))], **fields)


def missing_count(copy, log):
    disk = SimDisk(random.Random(0))
    for name, batches in {"copy": copy, "log": [*log, END]}.items():
        disk.mkdir(name)
        disk.open(f"{name}/{0:020d}.log", create=True).pwrite(b"".join(batches), 0)
    served = Served("log", range(0), 91, [(0, 0)], range(0), unclean_epoch=1)
    return run_now(missing_records(disk, "copy", served))


CASES = {  # the copy, the log, the number of missing records
    "a newer value": ([put(1), put(2)], [put(5)], 0),
    "a newer tombstone": ([put(1)], [put(5, value=None)], 0),
    "only an older value": ([put(1), put(2)], [put(1)], 1),
    "only another key": ([put(1)], [put(5, b"other")], 1),
    "a newer value without a commit": ([put(1)], [undecided(5)], 1),
    "the outcome is unknown": ([undecided(1)], [], 1),
    "aborted in the copy": ([undecided(1), marker(2, ABORT)], [], 0),
    "aborted after the copy": ([undecided(1)], [marker(2, ABORT)], 0),
    "committed after the copy": ([undecided(1)], [marker(2, COMMIT)], 1),
    "the copy has deleted the key": ([put(1), put(2, value=None)], [], 0),
    "a lost deletion": ([put(1), put(2, value=None)], [put(1)], 1),
}


@pytest.mark.parametrize(("copy", "log", "expected"), CASES.values(), ids=CASES)
def test_a_set_aside_record_is_missing_unless_the_log_has_a_newer_one_of_its_key(
    copy, log, expected
):
    assert missing_count(copy, log) == expected


def test_keys_that_exceed_the_memory_take_several_passes(monkeypatch):
    monkeypatch.setattr(comparison, "MAX_KEYS", 8)
    copy = [put(each, b"%d" % each) for each in range(30)]
    log = [put(30 + each, b"%d" % each) for each in range(13)]
    assert missing_count(copy, log) == 17
    monkeypatch.setattr(comparison, "MAX_PASSES", 2)
    assert missing_count(copy, log) == 30
