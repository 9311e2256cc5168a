"""The files of `duolog up` and `duolog secure` survive a power failure."""

import os

from duolog_cluster.launch.zk_members import keep_members
from duolog_cluster.security.files import SecurityFiles
from duolog_runtime.disk.files import RealFile, RealFiles


def test_each_file_is_synced_and_then_its_name(tmp_path, monkeypatch):
    synced, named = set(), set()

    def sync_dir(_files, path):
        for each in os.scandir(path):
            if each.is_dir() or each.inode() in synced:
                named.add(each.path)

    monkeypatch.setattr(RealFile, "sync", lambda file: synced.add(os.fstat(file._fd).st_ino))
    monkeypatch.setattr(RealFiles, "sync_dir", sync_dir)
    SecurityFiles(tmp_path / "secure").create(bootstrap_servers="localhost:1")
    keep_members(str(tmp_path / "up"), ["1=localhost:1"])
    written = {str(each) for each in tmp_path.rglob("*")}
    assert len(written) > 10 and written - named == set()
