"""Disk work of an ensemble member: order, groups, a full disk, and history for learners."""

from itertools import pairwise
from typing import Any

import pytest

from duolog_protocol.errors import StorageError
from zkserver.server import learner_history
from zkserver.server.peer_disk import RETRY_MS
from zkserver.zab.peer_events import (
    AcceptEpoch,
    AdoptEpoch,
    EpochAccepted,
    EpochAdopted,
    HistorySent,
    Logged,
    LogRefused,
    SendHistory,
    Truncated,
    TruncateLog,
)

from .peer_disk_support import LINK, OTHER, SteppedDisk, append, record, zxid


def history(after: int, link: object = LINK) -> SendHistory:
    return SendHistory(link, zxid(after))


def open_epoch(**options: int) -> SteppedDisk:
    """Return a disk on which epoch 1 is accepted and adopted."""
    world = SteppedDisk(**options)
    assert world.do(AcceptEpoch(1), AdoptEpoch(1)) == [(EpochAccepted, 1), (EpochAdopted, 1)]
    return world


def test_work_is_done_and_reported_in_order() -> None:
    world = SteppedDisk()
    told = world.do(
        AcceptEpoch(1),
        append(0, 2),
        AdoptEpoch(1),
        append(3, 3),
        TruncateLog(zxid(1)),
        append(2, 2),
    )
    assert told == [
        (EpochAccepted, 1),
        (Logged, zxid(2)),
        (EpochAdopted, 1),
        (Logged, zxid(3)),
        (Truncated, zxid(1)),
        (Logged, zxid(2)),
    ]
    assert world.records() == [record(0), record(1), record(2)] and world.disk.idle


def test_consecutive_appends_share_a_sync_up_to_the_size_of_a_group() -> None:
    world = open_epoch(max_group_bytes=60)
    before = world.files.sync_count
    told = world.do(append(0, 0), append(1, 1), append(2, 3), append(4, 4), append(5, 9))
    assert told == [(Logged, zxid(0)), (Logged, zxid(3)), (Logged, zxid(4)), (Logged, zxid(9))], (
        "the first starts immediately; the last alone exceeds the size of a group"
    )
    assert world.files.sync_count >= before + 4
    assert len(world.records()) == 10


def test_events_follow_the_completed_work() -> None:
    world = open_epoch()
    world.told.clear()
    world.put(append(0, 0), AcceptEpoch(2))
    assert world.executor.run_work() and world.told == []
    assert world.data.log.durable_zxid == zxid(0) and world.data.epochs.accepted_epoch == 1
    assert world.executor.deliver() and world.told == [(Logged, zxid(0))]
    assert world.executor.run_work() and world.data.epochs.accepted_epoch == 2


def test_full_disk_fails_all_queued_appends_with_one_event() -> None:
    world = open_epoch()
    world.do(append(0, 1))
    world.faults.full_at_write, world.faults.full_for_writes = world.files.write_count + 1, 2
    world.asks = [append(2, 2)]  # the peer appends again after the end of the log
    told = world.do(append(2, 3), append(4, 4), AdoptEpoch(1), append(5, 5), history(0))
    assert told == [(LogRefused, zxid(2)), (HistorySent, LINK, zxid(1)), (Logged, zxid(2))]
    assert world.parts == [(LINK, 1, 1)], "reading must continue"
    assert world.records() == [record(0), record(1), record(2)] and not world.failures


def test_epoch_is_retried_until_there_is_space() -> None:
    world = open_epoch()
    world.told.clear()
    for attempt in range(3):
        world.faults.full_at_write = world.files.write_count + 1
        if attempt:
            world.disk.retry()
        else:
            world.put(AcceptEpoch(2), append(0, 0))
        world.executor.run_pending()
        assert world.told == [] and world.retries == [RETRY_MS] * (attempt + 1)
    world.disk.retry()
    world.disk.retry()
    world.executor.run_pending()
    assert world.told == [(EpochAccepted, 2), (Logged, zxid(0))]


@pytest.mark.parametrize(
    "effect", [append(2, 2), AcceptEpoch(2), TruncateLog(zxid(0))], ids=lambda each: str(type(each))
)
def test_other_failures_stop_the_server_without_an_event(effect: Any) -> None:
    world = open_epoch()
    world.do(append(0, 1))
    world.faults.fail_at_sync = world.files.sync_count + 1
    assert world.do(effect, append(3, 3), history(0)) == []
    assert len(world.failures) == 1 and isinstance(world.failures[0], OSError | StorageError)
    assert world.do(AdoptEpoch(1)) == [] and world.parts == []
    world.disk.continue_history(LINK, zxid(1))
    assert world.executor.pending == 0


def test_work_rejected_by_the_executor_stops_the_server() -> None:
    world = open_epoch()
    world.executor._max_pending = 0
    world.put(append(0, 0))
    assert len(world.failures) == 1 and world.told[-1][0] is EpochAdopted


def test_closing_the_executor_is_not_a_failure() -> None:
    world = open_epoch()
    world.told.clear()
    world.put(append(0, 0), append(1, 1))
    world.executor.close()
    assert world.told == [] and world.failures == []


def test_parts_of_several_histories_alternate() -> None:
    world = open_epoch(part_bytes=40)
    world.do(append(0, 6))
    world.told.clear()
    world.put(history(0), history(4, OTHER), append(7, 7))
    world.executor.run_pending()
    assert world.parts == [(LINK, 1, 2), (OTHER, 5, 6), (LINK, 3, 4)]
    assert world.told == [(HistorySent, OTHER, zxid(6)), (Logged, zxid(7))]
    world.disk.continue_history(LINK, zxid(2))
    world.executor.run_pending()
    world.disk.continue_history(LINK, zxid(4))
    world.disk.continue_history(OTHER, zxid(6))  # this history is complete
    world.executor.run_pending()
    assert world.parts[3:] == [(LINK, 5, 6), (LINK, 7, 7)], "it ends with the last durable record"
    assert world.told[-1] == (HistorySent, LINK, zxid(7))
    assert world.disk.idle and not world.disk.sends_history
    world.put(history(6))
    world.executor.run_pending()
    assert world.parts[-1] == (LINK, 7, 7), "the same link can request history again"


def test_at_most_two_parts_are_sent_before_the_learner_has_stored_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """New records are read from the log later and need no memory."""
    monkeypatch.setattr(learner_history, "MAX_PART_BYTES", 100)
    world = open_epoch(part_bytes=40)
    world.do(append(0, 6))
    world.do(history(0))
    for counter in range(7, 60):
        world.do(append(counter, counter))
    assert world.parts == [(LINK, 1, 2), (LINK, 3, 4)]
    for stored in (0, 1, 1):  # not a complete part
        world.disk.continue_history(LINK, zxid(stored))
        world.disk.continue_history(LINK, None)
        world.executor.run_pending()
    assert len(world.parts) == 2
    world.disk.continue_history(LINK, zxid(2))
    world.disk.continue_history(LINK, zxid(2))
    world.executor.run_pending()
    assert world.parts[2:] == [(LINK, 5, 9)], "the part is larger because many records were written"
    assert world.disk.sends_history, "the log must not be purged"


@pytest.mark.parametrize("group", [3, 12])
def test_history_ends_although_the_leader_continues_to_write(group: int) -> None:
    """Parts become larger if many records are written, until one part has all missing records."""
    world = open_epoch(part_bytes=100)
    world.do(append(0, 59))
    world.do(history(0))
    counter, sent = 60, 0
    while not (told := [each for each in world.told if each[0] is HistorySent]):
        world.do(append(counter, counter + group - 1))  # a part normally has five records
        counter += group
        sent = world.parts[-1][2]
        world.disk.continue_history(LINK, zxid(sent))
        world.executor.run_pending()
        assert counter < 300
    assert told == [(HistorySent, LINK, zxid(counter - 1))]
    pieces = [(first, last) for _, first, last in world.parts]
    assert pieces[0][0] == 1 and pieces[-1][1] == counter - 1
    assert all(one[1] + 1 == other[0] for one, other in pairwise(pieces)), (
        "every record must be sent once and in order"
    )


def test_log_is_purged_if_a_learner_falls_further_and_further_behind(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise the leader's disk would fill up. The learner reconnects and gets a snapshot."""
    monkeypatch.setattr(learner_history, "MAX_LOST_BYTES", 400)
    monkeypatch.setattr(learner_history, "MAX_PART_BYTES", 40)
    world = open_epoch(part_bytes=40)
    world.do(append(0, 9))
    world.do(history(0))
    for counter in range(10, 60):  # as fast as the learner stores them
        world.do(append(counter, counter))
        if counter % 2:
            world.disk.continue_history(LINK, zxid(world.parts[-2][2]))
            world.executor.run_pending()
        assert world.disk.sends_history
    for counter in range(60, 90):  # faster
        world.do(append(counter, counter))
    assert not world.disk.sends_history
    world.data.log.roll()
    assert world.data.log.purge(zxid(89))
    for _ in range(9):
        world.disk.continue_history(LINK, zxid(89))
        world.executor.run_pending()
    assert len(world.gone) == 1 and world.failures == []


def test_history_continues_in_new_log_files() -> None:
    world = open_epoch(part_bytes=40)
    world.do(append(0, 6))
    world.do(history(0))
    for counter in range(7, 12):
        if counter % 3 == 0:
            world.data.log.roll()
        world.do(append(counter, counter))
    for _ in range(4):
        world.disk.continue_history(LINK, zxid(world.parts[-1][2]))
        world.executor.run_pending()
    assert world.told[-1] == (HistorySent, LINK, zxid(11))
    assert [each for _, first, last in world.parts for each in range(first, last + 1)] == [
        *range(1, 12)
    ]
    assert world.open_files() == 2, "the lock, and the log's last file"


def test_unreadable_log_only_ends_the_link() -> None:
    """The server continues if a part of the log was deleted or is damaged."""
    world = open_epoch(part_bytes=40)
    world.do(append(0, 3))
    world.data.log.roll()
    world.do(append(4, 9))
    assert world.data.log.purge(zxid(3))
    world.do(history(0))
    assert len(world.gone) == 1 and "missing the records between" in world.gone[0]
    path = next(each for each in world.files.contents() if "log." in each)
    file = world.files.open(path)
    file.pwrite(b"?", file.size() // 4)
    file.close()
    world.do(history(3))
    assert len(world.gone) == 2 and "damaged" in world.gone[1]
    assert not world.disk.sends_history and not world.failures
    assert world.do(append(10, 10)) == [(Logged, zxid(10))] and world.open_files() == 2


@pytest.mark.parametrize("moment", ["queued", "begun", "read", "told"])
def test_cancelled_history_does_not_block_other_work(moment: str) -> None:
    world = open_epoch(part_bytes=40)
    world.do(append(0, 6))
    if moment == "queued":
        world.put(append(7, 7))
    world.put(history(0))
    if moment == "told":
        world.executor.run_pending()
    elif moment == "read":
        world.executor.run_work()
    world.disk.forget(LINK)
    world.disk.forget(LINK)
    world.put(TruncateLog(zxid(3)))
    world.executor.run_pending()
    world.disk.continue_history(LINK, zxid(2))
    assert len(world.parts) == 2 * (moment == "told")
    assert world.told[-1] == (Truncated, zxid(3)) and world.disk.idle
    assert world.open_files() == 2, "the lock, and the log's last file"
