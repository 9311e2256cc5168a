"""The reserve of a full disk is for the broker's own files."""

import errno
import random

import pytest

from duolog_cluster.sim.disk import SimDisk
from duolog_protocol.types import TopicPartition
from duolog_runtime.logs import RecordingLogger
from kbroker.storage import recovery
from kbroker.storage.manager import log_manager
from kbroker.storage.manager.space import DiskSpace
from tests.sim.planted import Edit, mutant

from .directory_support import Directory

GETS_THE_RESERVE = {
    "orders-0/00000000000000000000.log": False,
    "orders-0/00000000000000000000.log.cleaned": False,
    "orders-0/leader-epoch-checkpoint.tmp": True,
    "orders-0.1-dropped/00000000000000000007.log": True,
    "__consumer_offsets-3/00000000000000000000.log": True,
    "recovery-point-offset-checkpoint.tmp": True,
}


def test_records_of_clients_never_get_the_reserve():
    for path, expected in GETS_THE_RESERVE.items():
        disk = SimDisk(random.Random(0))
        disk.mkdir("/data")
        disk.open("/data/reserve", create=True).close()
        space = DiskSpace(disk, "/data", 4096, None, RecordingLogger())
        assert space.make_room(f"/data/{path}") == expected, path
        assert disk.exists("/data/reserve") != expected


def test_a_planted_bug_that_gives_clients_the_reserve_is_detected():
    edit = Edit(DiskSpace, "make_room", "and not is_exempt", "and False")
    with mutant("clients_take_the_reserve", "", edit)(), pytest.raises(AssertionError):
        test_records_of_clients_never_get_the_reserve()


def test_a_log_whose_creation_lacks_space_keeps_no_file_open(monkeypatch):
    def lack_space(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    data, key = Directory(0), TopicPartition("t", 0)
    data.disk.checks_open_files = True
    monkeypatch.setattr(log_manager, "MAX_LOGS_WITHOUT_FILES", 0)
    with monkeypatch.context() as patch:
        patch.setattr(recovery, "write_partition_metadata", lack_space)
        with pytest.raises(OSError, match="No space"):
            data.open(key)

    # On Windows, an open file would keep its name from the second attempt.
    assert data.open(key).has_files
