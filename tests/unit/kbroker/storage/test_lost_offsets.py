"""Which evidence proves that a log has lost its end."""

import pytest

from duolog_protocol.batches.records import BatchBuilder, stamp
from duolog_runtime.disk.files import RealFiles
from kbroker.storage.repair.lost_offsets import EndFacts, LostOffsets, end_of_segments, proven_end
from kbroker.storage.segment import LOG_SUFFIX, file_name

KILLED_FOLLOWER = EndFacts(
    checkpointed_end=1,
    named_end=30,
    set_aside_end=0,
    has_recovery_point=True,
    is_damaged=False,
    may_lack_unsynced=False,
    is_replicated=True,
)
REBOOTED = {"may_lack_unsynced": True}


@pytest.mark.parametrize(
    ("changes", "wanted"),
    [
        ({}, 1),
        ({"set_aside_end": 20}, 20),
        ({"is_replicated": False}, 30),
        ({"is_damaged": True}, 30),
        (REBOOTED, 0),
        (REBOOTED | {"is_damaged": True}, 30),
        (REBOOTED | {"has_recovery_point": False}, 1),
        (REBOOTED | {"has_recovery_point": False, "checkpointed_end": 0, "set_aside_end": 20}, 0),
    ],
)
def test_the_former_end_offset_is_derived_only_from_reliable_evidence(changes, wanted):
    assert proven_end(KILLED_FOLLOWER._replace(**changes)) == wanted


def test_a_log_that_loses_records_several_times_remembers_its_highest_former_end_offset(tmp_path):
    for end_offset in (5, 9, 7):
        lost = LostOffsets(RealFiles(), str(tmp_path))
        lost.note("id", 0, end_offset)
        lost.write()
    assert LostOffsets(RealFiles(), str(tmp_path)).former_end("id", 0) == 9


def test_the_end_offset_of_a_directory_is_that_of_its_last_valid_batch(tmp_path):
    builder = BatchBuilder()
    builder.append(0, None, b"a")
    batch = bytearray(builder.build())
    for offset in (0, 1):
        stamp(batch, offset, 0)
        (tmp_path / file_name(offset, LOG_SUFFIX)).write_bytes(batch)
    (tmp_path / file_name(2, LOG_SUFFIX)).write_bytes(b"damaged")
    assert end_of_segments(RealFiles(), str(tmp_path)) == 2
