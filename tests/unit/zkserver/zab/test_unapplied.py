"""The queue of records that are logged but not applied."""

import random

from duolog_protocol.types import make_zxid
from zkserver.zab.peer_events import AppendRecords
from zkserver.zab.unapplied import Unapplied


def record(zxid: int) -> bytes:
    return zxid.to_bytes(8, "big")


def append(first_zxid: int, last_zxid: int) -> AppendRecords:
    records = [record(zxid) for zxid in range(first_zxid, last_zxid + 1)]
    return AppendRecords(records, first_zxid, last_zxid)


def queue(*ranges: tuple[int, int]) -> Unapplied:
    found = Unapplied()
    for first_zxid, last_zxid in ranges:
        found.append(append(first_zxid, last_zxid))
    return found


def test_records_of_one_append_can_be_dequeued_in_several_parts() -> None:
    unapplied = queue((1, 3), (4, 4), (5, 9))
    assert unapplied.take_up_to(2) == [record(1), record(2)]
    assert unapplied.take_up_to(2) == []
    assert unapplied.take_up_to(6) == [record(zxid) for zxid in (3, 4, 5, 6)]
    assert unapplied.take_up_to(99) == [record(zxid) for zxid in (7, 8, 9)]
    assert unapplied.take_up_to(99) == []


def test_truncated_records_are_never_dequeued_to_be_applied() -> None:
    unapplied = queue((1, 3), (4, 9))
    unapplied.cut_after(6)
    unapplied.append(append(7, 7))
    assert len(unapplied.take_up_to(99)) == 7
    unapplied.append(append(8, 9))
    unapplied.cut_after(7)
    assert unapplied.take_up_to(99) == []


def test_dequeuing_or_truncating_leaves_the_append_that_the_disk_is_writing_intact() -> None:
    """The disk may not have written it yet."""
    effect = append(1, 4)
    unapplied = Unapplied()
    unapplied.append(effect)
    unapplied.take_up_to(2)
    unapplied.cut_after(3)
    assert (effect.first_zxid, effect.last_zxid, len(effect.records)) == (1, 4, 4)


def test_unapplied_queue_matches_a_plain_list_under_random_operations() -> None:
    for seed in range(300):
        rng = random.Random(seed)
        unapplied, expected, last, epoch = Unapplied(), list[int](), make_zxid(1, 0), 1
        for _ in range(30):
            lowest = expected[0] if expected else last
            match rng.randrange(4):
                case 0:
                    zxid = rng.randint(lowest - 1, last)
                    assert unapplied.take_up_to(zxid) == [record(z) for z in expected if z <= zxid]
                    expected = [each for each in expected if each > zxid]
                case 1:
                    zxid = rng.choice([*expected, lowest - 1, last])
                    unapplied.cut_after(zxid)
                    expected = [each for each in expected if each <= zxid]
                    last = expected[-1] if expected else last
                case _:
                    epoch += rng.random() < 0.2
                    first = max(last, make_zxid(epoch, 0)) + 1
                    last = first + rng.randrange(5)
                    unapplied.append(append(first, last))
                    expected += range(first, last + 1)
