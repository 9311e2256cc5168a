"""The file `purge-offset`."""

import pytest

from duolog_runtime.disk.files import RealFiles
from kbroker.storage.compaction.purge_state import NO_LIMIT, PurgeState


def opened(path):
    state = PurgeState(RealFiles(), str(path))
    state.load(RealFiles())
    return state


def test_a_higher_purge_offset_applies_once_stored_and_a_lower_one_at_once(tmp_path):
    state = opened(tmp_path)
    state.lead(50, compacted_offset=50)
    state.on_compacted(40)
    assert (state.limit, state.is_released) == (0, False)
    state.saving()()
    assert (tmp_path / "purge-offset").read_text() == "1\n50 40\n3901626337\n"
    assert (state.limit, opened(tmp_path).limit, opened(tmp_path).is_released) == (50, 50, True)
    state.lower(30)
    assert (state.limit, state.is_saved_from(30), state.is_saved_from(50)) == (30, False, True)


@pytest.mark.parametrize("text", [b"", b"\xff", b"0\n0\n", b"0\n1\n5 x\n", b"0\n1\n-5 0\n"])
def test_a_damaged_purge_offset_file_lets_compaction_remove_no_tombstone(tmp_path, text):
    (tmp_path / "purge-offset").write_bytes(text)
    assert opened(tmp_path).limit == 0


def test_no_flipped_bit_changes_the_purge_offset(tmp_path):
    state = opened(tmp_path)
    state.lead(50, compacted_offset=50)
    state.saving()()
    file = tmp_path / "purge-offset"
    whole = int.from_bytes(content := file.read_bytes())
    for bit in range(8 * len(content)):
        file.write_bytes((whole ^ 1 << bit).to_bytes(len(content)))
        assert opened(tmp_path).limit == 0


def test_the_files_of_version_0_still_open(tmp_path):
    (tmp_path / "purge-offset").write_text("0\n1\n50 40\n")
    (tmp_path / "unclean-epoch").write_text("0\n1\n7\n")
    state = opened(tmp_path)
    assert (state.limit, state.held_end, state.matched_epoch) == (50, 40, 7)


def test_only_a_sole_replica_may_remove_tombstones_without_waiting_for_other_replicas(tmp_path):
    state = opened(tmp_path)
    assert state.limit == 0
    state.on_assigned([1])
    assert state.limit == NO_LIMIT
    state.on_assigned([1, 2])
    assert state.limit == 0


def test_the_epoch_of_an_unclean_election_must_be_stored_before_new_records(tmp_path):
    state = opened(tmp_path)
    state.saving()()
    assert not (tmp_path / "unclean-epoch").exists()
    state.on_matched(7)
    assert not state.is_saved and not state.is_saved_from(0)
    state.saving()()
    assert state.is_saved and state.is_saved_from(0)
    assert (tmp_path / "unclean-epoch").read_text() == "1\n7\n3058990603\n"
    assert opened(tmp_path).matched_epoch == 7
    (tmp_path / "unclean-epoch").write_text("0\n1\nseven\n")
    assert opened(tmp_path).matched_epoch == -1
