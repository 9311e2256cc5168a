"""The order in which a copy reads, its receipts, and its ranges of offsets and times."""

import pytest

from duolog import ConfigError
from duolog.reading.ranges import TimeRange
from duolog_cluster.cli.records.committed_records import parse_ranges
from duolog_cluster.operations.records.merging import merged_by_time
from duolog_cluster.operations.records.receipts import Receipts
from duolog_cluster.operations.records.windows import Unread
from duolog_protocol.batches.record_decoding import Record

pytestmark = pytest.mark.one_loop


def at(offset, partition=0):
    return Record("t", partition, offset, 0, 0, None, None, ())


def test_receipts_come_back_only_for_their_source_target_and_partition():
    written, read, foreign = Receipts("source"), Receipts("source"), Receipts("other")
    copied = [0, 7, 8, 65_535, 65_536, 1 << 40]
    for offset in copied:
        written.add("target", at(offset))
    for key, value in written.take_changes():
        read.replay(key, value)
        foreign.replay(key, value)

    tried = sorted({max(offset + step, 0) for offset in copied for step in (-1, 0, 1)})
    assert [offset for offset in tried if read.has("target", at(offset))] == copied
    assert not (read.has("else", at(0)) or read.has("target", at(0, 1)) or foreign.knows("target"))
    assert not list(written.take_changes())


def test_a_receipt_of_version_1_is_read():
    receipts = Receipts("S")
    value = "789cedc1310d00000002201ffb5736871bd00000000000000000ef06c0000006"
    receipts.replay(b"1 offsets S T 2 1", bytes.fromhex(value))
    assert [n for n in range(65_530, 65_550) if receipts.has("T", at(n, 2))] == [65_536, 65_538]


async def test_a_merge_reads_again_what_it_has_no_room_for(monkeypatch):
    times = {0: [1, 4, 3, 8], 1: [2, 5, 6], 2: []}

    class Scan:
        async def next_matches(self, unread, max_bytes):
            offsets, n = range(unread.start, unread.end), unread.partition
            unread.start = unread.end
            return [Record("t", n, x, times[n][x], 0, None, None, ()) for x in offsets]

    monkeypatch.setattr("duolog_cluster.operations.records.merging._BUFFER_BYTES", 900)
    groups = merged_by_time(Scan(), [Unread(n, 0, len(x), 0) for n, x in times.items()])
    assert [x.timestamp async for group in groups for x in group] == [1, 2, 4, 3, 5, 6, 8]


def test_a_time_range_includes_its_start_and_records_without_a_time():
    included = filter(TimeRange(1000, 1002).includes, [1000, 999, -1, 1001, 1002])
    assert list(included) == [1000, -1, 1001]


def test_offsets_are_parsed():
    assert parse_ranges(["0:4-9", "2:0-7"], {0, 1, 2}) == {0: range(4, 9), 2: range(7)}


@pytest.mark.parametrize("text", ["", "0:5", "0:5-4", "1:0-1", "0:0-1,0:2-3"])
def test_wrong_offsets_are_refused(text):
    with pytest.raises(ConfigError):
        parse_ranges([text], {0})
