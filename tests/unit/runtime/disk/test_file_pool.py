"""Files that share a few descriptors."""

import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from duolog_cluster.sim.disk import DiskFaults, SimDisk
from duolog_runtime.disk.file_pool import FREED_BYTES, FilePool
from duolog_runtime.disk.files import RealFiles


def test_threads_use_more_files_than_there_are_descriptors(tmp_path):
    before, pool = len(os.listdir("/dev/fd")), FilePool(RealFiles(), 2)
    files = [pool.open(f"{tmp_path}/{number}", create=True) for number in range(8)]

    def fill(number):
        for position in range(100):
            files[number].pwrite(bytes([number]), position)
        return files[number].pread(200, 0)

    with ThreadPoolExecutor(8) as threads:
        assert list(threads.map(fill, range(8))) == [bytes([each]) * 100 for each in range(8)]
    assert len(os.listdir("/dev/fd")) <= before + 2


def test_a_file_follows_its_rename_and_never_reads_another_file_of_its_name():
    pool = FilePool(SimDisk(random.Random(0)), 1)
    first = pool.open("/a", create=True)
    first.pwrite(b"first", 0)
    pool.rename("/a", "/b")
    second = pool.open("/a", create=True)
    assert first.pread(9, 0) == b"first"
    pool.rename("/b", "/a")
    with pytest.raises(OSError, match="Bad file descriptor"):
        second.pread(9, 0)


def test_a_file_that_another_program_has_swapped_is_not_overwritten(tmp_path):
    pool, a, b = FilePool(RealFiles(), 1), tmp_path / "a", tmp_path / "b"
    file = pool.open(str(a), create=True)
    file.pwrite(b"own", 0)
    pool.open(str(b), create=True).pwrite(b"foreign", 0)
    own = a.rename(tmp_path / "own")
    b.rename(a)
    with pytest.raises(OSError, match="the file was replaced"):
        file.pwrite(b"more", 3)
    assert a.read_bytes() == b"foreign"
    shutil.copy2(own, b)  # as on a volume that renumbers its files
    b.rename(a)
    file.pwrite(b"more", 3)
    assert a.read_bytes() == b"ownmore"


def test_after_a_failed_sync_no_sync_of_the_file_succeeds():
    pool = FilePool(SimDisk(random.Random(0), DiskFaults(fail_at_sync=1)), 1)
    file = pool.open("/a", create=True)
    for _ in range(2):
        with pytest.raises(OSError, match="Input/output error"):
            file.sync()
        pool.close_descriptors()
    assert pool.has_failed_sync


@pytest.mark.parametrize(
    "call",
    [
        lambda file: file.pwrite(b"a", 0),
        lambda file: file.pwritev([b"a"], 0),
        lambda file: file.sync(),
    ],
)
def test_a_stored_error_keeps_no_file_open(call):
    disk = SimDisk(random.Random(0), checks_open_files=True)
    pool = FilePool(disk, 1)
    pool.mkdir("/old")
    file = pool.open("/old/a", create=True)
    disk.faults = DiskFaults(fail_at_write=disk.write_count + 1, fail_at_sync=1)
    with pytest.raises(OSError, match="Input/output error") as stored:
        call(file)
    pool.rename("/old", "/new")
    assert stored.tb is not None
    assert pool.list("/new") == ["a"]


@pytest.mark.parametrize("has_backup", [False, True])
def test_a_large_file_is_freed_in_steps_unless_it_has_another_name(tmp_path, has_backup):
    with (tmp_path / "a").open("wb") as file:
        file.truncate(3 * FREED_BYTES)
        if has_backup:
            os.link(tmp_path / "a", tmp_path / "backup")
        FilePool(RealFiles(), 1).unlink(f"{tmp_path}/a")
        assert os.fstat(file.fileno()).st_size == (3 if has_backup else 1) * FREED_BYTES
    assert not (tmp_path / "a").exists()
