"""The advice for a damaged text file names what is lost with it."""

import pytest

from duolog_runtime.disk.files import RealFiles
from kbroker.storage.directory import text_files


def test_a_damaged_start_offset_checkpoint_warns_that_deleted_records_can_return(tmp_path):
    for name, advice in (
        (text_files.LOG_START_OFFSET_FILE, "readable again"),
        (text_files.RECOVERY_POINT_FILE, "delete the file"),
    ):
        (tmp_path / name).write_bytes(bytes(9))
        with pytest.raises(text_files.CheckpointFormatError, match=advice):
            text_files.OffsetCheckpoint(RealFiles(), str(tmp_path / name))


def test_an_empty_meta_properties_is_reported_as_empty_not_as_an_unknown_version(tmp_path):
    (tmp_path / "meta.properties").touch()
    with pytest.raises(text_files.CheckpointFormatError, match="is empty: delete it"):
        text_files.read_meta_properties(RealFiles(), str(tmp_path))
