"""The epochs since which a log directory has lost no records."""

import pytest

from duolog_runtime.disk.files import RealFiles
from kbroker.storage.directory.loss_history import LossHistory
from kbroker.storage.directory.text_files import CheckpointFormatError


def test_only_a_machine_reboot_after_an_unclean_shutdown_counts_as_losing_unsynced_records(
    tmp_path,
):
    def start(boot_id, broker_epoch, *, was_clean):
        found = LossHistory(RealFiles(), str(tmp_path), boot_id, was_clean=was_clean)
        if broker_epoch is not None:
            found.on_registered(broker_epoch)
        return found.directory_epoch, found.crash_epoch

    assert start("a", 10, was_clean=False) == (10, -1)
    assert start("a", 20, was_clean=False) == (10, -1)  # kill -9
    assert start("b", 30, was_clean=True) == (10, -1)
    assert start("c", 40, was_clean=False) == (10, 40)
    start("d", None, was_clean=False)  # stopped before it could register
    assert start("d", 50, was_clean=True) == (10, 50)
    assert (tmp_path / "log-continuity").read_text().startswith("0\n2\nd 10 50\n#crc32c 00 ")


def test_a_wrong_digit_cannot_hide_a_loss(tmp_path):
    LossHistory(RealFiles(), str(tmp_path), "a", was_clean=True).on_registered(90)
    path = tmp_path / "log-continuity"
    path.write_text(path.read_text().replace("a 90", "a 10"))
    with pytest.raises(CheckpointFormatError, match="delete it"):
        LossHistory(RealFiles(), str(tmp_path), "a", was_clean=True)

    path.unlink()
    assert LossHistory(RealFiles(), str(tmp_path), "a", was_clean=True).is_new


@pytest.mark.parametrize("text", ["2\na 9 -1\nt 0 7\n", "3\na 9 -1\nt 0 7\n#crc32c 0 123\n"])
def test_the_file_of_the_previous_release_opens(tmp_path, text):
    (tmp_path / "log-continuity").write_text(f"0\n{text}")
    found = LossHistory(RealFiles(), str(tmp_path), "a", was_clean=True)
    assert (found.directory_epoch, found.log_epochs) == (9, {("t", 0): 7})
