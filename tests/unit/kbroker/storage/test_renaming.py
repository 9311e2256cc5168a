"""A log's directory can be renamed although it comes from a layer of a container's image."""

import errno
import os

from duolog_runtime.disk.files import RealFiles
from kbroker.storage.removal import Reason, retire_directory


class OverlayFiles(RealFiles):
    def __init__(self):
        self.moved = []

    def rename(self, source, target):
        if os.path.isdir(source):
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        super().rename(source, target)
        self.moved.append(os.path.basename(source))


def test_on_overlayfs_a_directory_is_moved_file_by_file_with_partition_metadata_last(tmp_path):
    names = ["0.log", "notes/mine", "partition.metadata", "start-offset"]
    (tmp_path / "t-0/notes").mkdir(parents=True)
    for name in names:
        (tmp_path / "t-0" / name).write_text(name)
    files, target = OverlayFiles(), tmp_path / "t-0.1-delete"
    retire_directory(files, f"{tmp_path}/t-0", str(target), Reason.TOPIC_DELETED)
    assert files.moved == ["0.log", "mine", "start-offset", "partition.metadata"]
    assert [*tmp_path.iterdir()] == [target]
    assert [(target / name).read_text() for name in names] == names
