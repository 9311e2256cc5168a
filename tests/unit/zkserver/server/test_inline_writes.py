"""On a fast disk, the event loop itself writes a group, and replies after its sync."""

from typing import Any

import pytest

from duolog_cluster.sim.disk import DiskFaults, SimDisk
from tests.unit.zkserver.server.driver_support import CONNECTION, Life, new_disk
from zkserver.requests.events import Received
from zkserver.server.standalone_driver import FAST_SYNC_MS, MAX_GATHER_MS, MAX_INLINE_BYTES
from zkserver.storage.groups import group_bytes
from zkserver.storage.recovery import FAILED_SYNC_FILE


def quick_life(files: SimDisk | None = None, reserved_bytes: int = 512) -> Life:
    """Return a driver that has measured a fast disk."""
    life = Life(files or new_disk(), 1, reserved_bytes=reserved_bytes)
    write(life, 1, 2)
    life.settle()
    return life


def write(life: Life, *numbers: int) -> None:
    """Write one group."""
    life.write(*numbers)
    life.clock.advance(MAX_GATHER_MS)
    life.on_turn_end()


@pytest.mark.parametrize("numbers", [[3], [3, 4, 5]], ids=["alone", "a group"])
def test_event_loop_writes_a_group_and_replies_after_the_sync(
    numbers: list[int],
) -> None:
    life = quick_life()
    log = life.data.log
    sync = log.sync
    seen: list[tuple[list[int], list[int], bool]] = []

    def watched() -> None:
        behind = log.durable_zxid < log.last_zxid
        seen.append((list(life.core.ids), list(life.acknowledged), behind))
        sync()

    log.sync = watched  # type: ignore[method-assign]
    write(life, *numbers)
    assert seen == [([1, 2, *numbers], [1, 2], True)], "applied during the sync, but not answered"
    assert life.acknowledged == [1, 2, *numbers] and life.driver.idle
    assert log.durable_zxid == log.last_zxid and log._trailer_position < log._position
    life.disk.run_pending()
    assert log._trailer_position == log._position, (
        "without a timer the trailer is written immediately"
    )


def test_single_write_starts_immediately_and_several_are_grouped() -> None:
    life = quick_life()
    life.write(3)
    life.on_turn_end()
    assert life.acknowledged == [1, 2, 3]
    life.settle()
    life.write(4)
    life.write(5)
    life.turns.pop()
    life.driver.on_turn_end()
    assert life.acknowledged == [1, 2, 3], "more requests may follow"
    life.on_turn_end()
    assert life.acknowledged == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("reason", ["earlier work", "a slow disk", "no reserved space"])
@pytest.mark.parametrize("numbers", [[3], [3, 4]], ids=["alone", "a group"])
def test_disk_thread_writes_a_group_that_may_block(numbers: list[int], reason: str) -> None:
    life = quick_life()
    match reason:
        case "earlier work":
            life.disk.submit(lambda: None, lambda result, error: None)
        case "a slow disk":
            life.sync_ms = 2 * FAST_SYNC_MS + 1
            write(life, 8)
            life.sync_ms = 0
            assert life.acknowledged[-1] == 8
        case "no reserved space":
            life.data.log._is_reserved = False
    before = life.disk.pending
    write(life, *numbers)
    assert 3 not in life.acknowledged and life.disk.pending == before + 1
    life.settle()
    assert life.acknowledged[-len(numbers) :] == numbers
    if reason == "a slow disk":
        for number in range(10, 13):
            write(life, number)
            life.settle()
        write(life, 13)
        assert life.acknowledged[-1] == 13, "the disk has been fast again"


def test_slow_write_counts_as_a_slow_disk_but_a_slow_core_does_not() -> None:
    life = quick_life()
    life.core.deadline = 10_000
    log = life.data.log
    append, step = log.append, life.core.step

    def slow_append(records: list[bytes], last_zxid: int) -> None:
        life.clock.advance(slow_ms)
        append(records, last_zxid)

    def slow_step(event: Any, now_ms: int) -> list[Any]:
        life.clock.advance(5)
        return step(event, now_ms)

    log.append = slow_append  # type: ignore[method-assign, assignment]
    life.core.step = slow_step  # type: ignore[method-assign]
    life.driver.stats.count_groups()
    slow_ms = 0
    write(life, 3)
    write(life, 4)
    slow_ms = 2 * FAST_SYNC_MS + 1
    write(life, 5)
    assert life.acknowledged == [1, 2, 3, 4, 5] and not life.disk.pending
    write(life, 6)
    assert life.acknowledged[-1] == 5 and life.disk.pending == 1
    life.driver.stats.count_groups()
    assert life.driver.stats.fsync_time.max == slow_ms


@pytest.mark.parametrize("excess", [0, 1], ids=["at the limit", "one record more"])
def test_disk_thread_writes_a_large_group(excess: int) -> None:
    life = quick_life(reserved_bytes=2 * MAX_INLINE_BYTES)
    life.core.deadline = 10_000  # the timer writes the trailer
    with_one = group_bytes([bytes(16)])
    count = 1 + (MAX_INLINE_BYTES - with_one) // (group_bytes([bytes(16)] * 2) - with_one) + excess
    requests = [(1, 50, None)] * count  # the number determines the length of the record
    life.driver.step(Received(CONNECTION, requests, 0))
    life.clock.advance(MAX_GATHER_MS)
    life.on_turn_end()
    assert life.disk.pending == excess and (50 in life.acknowledged) is not bool(excess)
    life.settle()
    assert len(life.acknowledged) == 2 + count


def test_disk_thread_writes_the_first_record_of_an_epoch() -> None:
    """The epoch files must be written first."""
    life = quick_life()
    life.core.next_zxid += 1 << 32
    write(life, 3)
    assert life.disk.pending == 1
    life.settle()
    assert life.acknowledged == [1, 2, 3] and life.data.epochs.current_epoch == 2


def test_write_that_results_from_another_is_written_next() -> None:
    life = quick_life()
    life.core.logs_when_durable = 4
    life.write(3)
    life.turns.pop()
    life.driver.on_turn_end()
    assert life.acknowledged == [1, 2, 3] and not life.driver.idle
    life.settle()
    assert life.acknowledged == [1, 2, 3, 4] and life.driver.idle


def test_sync_time_excludes_the_time_in_the_queue() -> None:
    life = quick_life()
    life.driver.stats.count_groups()
    life.write(3)
    life.clock.advance(1_500)  # the loop was busy
    life.on_turn_end()
    life.driver.stats.count_groups()
    assert life.acknowledged == [1, 2, 3]
    assert (life.driver.stats.fsync_time.max, life.driver.stats.queue_time.max) == (0, 1_500)


def test_exception_in_a_write_stops_the_server(monkeypatch: pytest.MonkeyPatch) -> None:
    life = quick_life()

    def fail(*_: Any) -> None:
        raise MemoryError

    monkeypatch.setattr(life.data.log, "append", fail)
    write(life, 3)
    assert "MemoryError" in life.halted or "cannot be written" in life.halted
    assert life.acknowledged == [1, 2]


def test_disk_thread_reserves_space() -> None:
    """The event loop does not wait for it, and no applied change must be reverted."""
    life = quick_life()
    life.core.deadline = 10_000  # the timer writes the trailer
    log = life.data.log
    allocated = log._allocated
    number = 3
    while log._allocated == allocated:
        write(life, number)
        if life.disk.pending:
            size = group_bytes([bytes(16 + number % 50)])
            assert not log.has_space_for(size), "the thread is used only if space must be reserved"
            assert number not in life.acknowledged
        life.settle()
        assert life.acknowledged[-1] == number
        number += 1
    assert number > 5


@pytest.mark.parametrize("numbers", [[3], [3, 4]], ids=["alone", "a group"])
def test_failed_sync_stops_the_server_without_a_reply(numbers: list[int]) -> None:
    faults = DiskFaults()
    files = new_disk(1, faults)
    life = quick_life(files)
    faults.fail_at_sync = files.sync_count + 1
    write(life, *numbers)
    assert "cannot sync" in life.halted and life.acknowledged == [1, 2]
    assert files.exists(f"/data/{FAILED_SYNC_FILE}")
    write(life, 5)
    assert life.acknowledged == [1, 2]


@pytest.mark.parametrize("numbers", [[3], [3, 4]], ids=["alone", "a group"])
def test_write_to_a_full_disk_fails(numbers: list[int]) -> None:
    faults = DiskFaults()
    files = new_disk(1, faults)
    life = quick_life(files)
    faults.full_at_write = files.write_count + 1
    write(life, *numbers)
    assert life.core.refused == numbers and not life.halted
    write(life, 5)
    life.settle()
    assert life.acknowledged == [1, 2, 5]
