"""The simulated disk asserts what Windows refuses while a file is open."""

import random

import pytest

from duolog_cluster.sim.disk import SimDisk
from duolog_runtime.disk.file_pool import FilePool
from kbroker.storage.removal import Reason, retire

REFUSED = {
    "onto the file": lambda disk: disk.rename("/other", "/t-0/log"),
    "its directory": lambda disk: disk.rename("/t-0", "/t-0-delete"),
}
REFUSED_AFTER_UNLINK = {
    "its name": lambda disk: disk.open("/t-0/log", create=True),
    "removal of its directory": lambda disk: disk.rmdir("/t-0"),
}


@pytest.fixture
def disk():
    made = SimDisk(random.Random(0), checks_open_files=True)
    made.mkdir("/t-0")
    made.open("/other", create=True).close()
    return made


@pytest.mark.parametrize("case", [*REFUSED, *REFUSED_AFTER_UNLINK])
@pytest.mark.parametrize("end", ["close", "kill"])
def test_an_operation_must_wait_for_the_end_of_an_open_file(disk, case, end):
    file = disk.open("/t-0/log", create=True)
    if case in REFUSED_AFTER_UNLINK:
        disk.unlink("/t-0/log")
    operation = (REFUSED | REFUSED_AFTER_UNLINK)[case]
    with pytest.raises(AssertionError, match="Windows"):
        operation(disk)
    (file.close if end == "close" else disk.kill)()
    operation(disk)


def test_a_second_compaction_retires_a_segment_beside_the_open_first_one(disk):
    for content in (b"first", b"second"):
        disk.open("/t-0/log", create=True).pwrite(content, 0)
        retire(disk, ["/t-0/log", "/t-0/missing"], Reason.COMPACTION)
    assert disk.contents() == {
        "/other": b"",
        "/t-0/log.deleted": b"first",
        "/t-0/log.1.deleted": b"second",
    }


def test_the_pool_closes_the_files_of_a_directory_that_it_renames_or_removes(disk):
    pool = FilePool(disk, 10)
    pool.mkdir("/copy")
    files = [pool.open(f"/t-0/{name}", create=True) for name in ("retired", "moved")]
    pool.rename("/t-0/moved", "/copy/moved")
    pool.rename("/t-0", "/t-0-delete")
    pool.unlink("/copy/moved")
    assert files[1].size() == 0  # it has kept its descriptor
    pool.rmdir("/copy")
    assert disk.list("/") == ["other", "t-0-delete"]
