"""Snapshot files of producer state: Kafka's bytes; any damage means the log is replayed instead."""

from kbroker.produce.producer_state import SLICE_COUNT, ProducerStates
from kbroker.storage.state import producer_snapshot
from tests.harness.disks import ScratchDisk

ROWS = [(1000, 2, 9, 109, 4, 1_700_000_000_000, -1, -1), (7, 0, 0, 1, 0, 5, 3, 1)]


def packed(rows) -> list[bytes]:
    states = ProducerStates()
    states.load(rows)
    return states.packed_snapshot()


def encoded(rows) -> bytes:
    return b"".join(producer_snapshot.encode(packed(rows)))


def test_a_snapshot_encoded_in_several_chunks_decodes_to_all_its_producers() -> None:
    rows = [(each, *ROWS[0][1:]) for each in range(SLICE_COUNT + 1)]
    assert producer_snapshot.decode(encoded(rows)) == rows


def test_the_snapshot_file_has_kafkas_format() -> None:
    data = encoded(ROWS[:1])
    assert data[:2].hex() == "0001"
    assert data[6:].hex() == (
        "00000001"
        "00000000000003e8"
        "0002"
        "00000009"
        "000000000000006d"
        "00000004"
        "0000018bcfe56800"
        "ffffffff"
        "ffffffffffffffff"
    )
    assert producer_snapshot.decode(data) == ROWS[:1]
    assert producer_snapshot.decode(encoded([])) == []


def test_a_snapshot_that_is_cut_short_or_has_any_bit_flipped_is_rejected() -> None:
    data = encoded(ROWS)
    assert producer_snapshot.decode(data) == ROWS
    assert producer_snapshot.decode(data + b"\0") is None
    for cut in range(len(data)):
        assert producer_snapshot.decode(data[:cut]) is None
    for bit in range(len(data) * 8):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << (bit % 8)
        assert producer_snapshot.decode(bytes(damaged)) is None


def test_the_newest_valid_snapshot_is_loaded_and_those_outside_a_range_are_deleted() -> None:
    files = ScratchDisk("d")
    for offset in (10, 20, 30):
        producer_snapshot.write(files, "d", offset, packed([(offset, *ROWS[0][1:])]))
    files.flip("d/00000000000000000020.snapshot", 9, 1)
    newest = producer_snapshot.load_newest(files, "d", at_most=29)
    assert newest == (10, [(10, *ROWS[0][1:])])
    assert producer_snapshot.load_newest(files, "d", at_most=29, at_least=11) is None
    assert producer_snapshot.load_newest(files, "d", at_most=9) is None
    producer_snapshot.delete_outside(files, "d", first=25, last=29)
    assert producer_snapshot.offsets(files, "d") == [20]
