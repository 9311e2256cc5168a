"""Taking a snapshot while a snapshot from the leader replaces the whole state."""

import random
from collections.abc import Iterator
from contextlib import closing
from unittest import mock

import pytest

from duolog_runtime.logs import RecordingLogger
from zkserver.server.snapshot_taker import SLICE_BYTES, SnapshotTaker
from zkserver.server.stats import DiskStats
from zkserver.zab.peer_events import Logged, SnapshotInstalled

from .peer_disk_support import Ends, append, learner, receive, zxid


class View:
    """The state at zxid 2."""

    zxid = zxid(2)

    def chunks(self, max_bytes: int) -> Iterator[bytes]:
        yield b"one"
        yield b"other"

    def close(self) -> None:
        """Do nothing."""


class Clock:
    def now_ms(self) -> int:
        return 0

    def wall_ms(self) -> int:
        return 0


def snapshot_taker(world: Ends, log: RecordingLogger, halts: list[str], **options) -> SnapshotTaker:
    return SnapshotTaker(
        world.data,
        world.executor,
        random.Random(1),
        log,
        Clock(),
        DiskStats(),
        halt=lambda reason, _: halts.append(reason),
        snap_count=10,
        retain_count=3,
        **{"begin": View, **options},
    )


@pytest.mark.parametrize("jobs", range(5))
def test_installation_of_a_received_snapshot_cancels_the_running_one(jobs: int) -> None:
    """It deletes the new snapshot file before it is verified, which must not be an error."""
    world, log, halts = learner(), RecordingLogger(), []
    ours = snapshot_taker(world, log, halts)
    world.told.clear()
    world.put(*receive())
    for _ in range(jobs):
        world.executor.run_work()
        world.executor.deliver()
    assert ours.begin() == zxid(2)  # from here on both use the disk alternately
    world.executor.run_pending()
    assert (SnapshotInstalled, 0, None, zxid(5)) in world.told
    assert halts == [] and not ours.active
    assert log.events[-1] in ("snapshot_taken", "snapshot_abandoned")
    assert world.do(append(6, 6)) == [(Logged, zxid(6))]
    assert world.data.snapshot_to_send()[0] == zxid(5)
    assert world.reopened().snapshot_zxid == zxid(5)


def test_missing_snapshot_file_stops_the_server() -> None:
    world, log, halts = learner(), RecordingLogger(), []
    ours = snapshot_taker(world, log, halts)
    ours.begin()
    name = f"/zk/snapshot.{zxid(2):016x}"
    while not world.files.exists(name):
        world.executor.run_work()
        world.executor.deliver()
    world.files.unlink(name)
    world.executor.run_pending()
    assert len(halts) == 1


def test_nothing_is_purged_if_the_last_part_of_the_snapshot_is_damaged(monkeypatch) -> None:
    monkeypatch.setattr("zkserver.server.snapshot_taker.VERIFY_BYTES", 1)
    world, halts, purge = learner(), [], mock.Mock(return_value=[])
    monkeypatch.setattr(world.data, "purge", purge)
    snapshot_taker(world, RecordingLogger(), halts).begin()
    name = f"/zk/snapshot.{zxid(2):016x}"
    while not world.files.exists(name):
        world.executor.run_work()
        world.executor.deliver()
    with closing(world.files.open(name)) as file:
        file.pwrite(b"OTHER", file.pread(file.size(), 0).index(b"other"))
    world.executor.run_pending()
    assert (len(halts), purge.call_count) == (1, 0)
    assert world.data.snapshot_to_send()[0] == 0


@pytest.mark.parametrize(("may_purge", "purge_count"), [(True, 1), (False, 0)])
def test_old_files_stay_while_a_leader_reads_them(monkeypatch, may_purge, purge_count) -> None:
    world, log, purge = learner(), RecordingLogger(), mock.Mock(return_value=[])
    monkeypatch.setattr(world.data, "purge", purge)
    snapshot_taker(world, log, [], may_purge=lambda: may_purge).begin()
    world.executor.run_pending()
    assert (log.events[-1], purge.call_count) == ("snapshot_taken", purge_count)


@pytest.mark.parametrize("jobs", range(6))
def test_closing_lets_the_disk_finish_its_job_before_the_file_is_closed(jobs: int) -> None:
    world, log, halts = learner(), RecordingLogger(), []
    open_before = world.open_files()
    ours = snapshot_taker(world, log, halts)
    ours.begin()
    for _ in range(jobs):
        world.executor.run_work()
        world.executor.deliver()
    open_at_close = world.open_files()
    ours.close()
    assert world.open_files() == open_at_close
    world.executor.run_pending()
    assert world.open_files() == open_before
    assert not [name for name in world.files.list("/zk") if name.endswith(".tmp")]
    assert halts == [] and not ours.active


def test_snapshot_can_be_abandoned_after_the_disk_thread_is_closed() -> None:
    world, log, halts = learner(), RecordingLogger(), []
    ours = snapshot_taker(world, log, halts)
    ours.begin()
    world.executor.run_work()
    world.executor.deliver()
    world.faults.full_at_write = world.files.write_count + 1
    world.executor.run_work()
    world.executor.close()
    assert log.events[-1] == "snapshot_abandoned"
    assert halts == [] and not ours.active


@pytest.mark.parametrize(
    ("limit_bytes", "state_bytes", "logged_bytes", "is_due"),
    [
        (1000, 0, 499, False),
        (1000, 0, 1000, True),
        (1000, 5000, 4999, False),
        (1000, 5000, 5000, True),
        (0, 0, 1 << 40, False),
    ],
)
def test_a_snapshot_is_due_by_size_once_the_log_has_outgrown_the_tree(
    limit_bytes, state_bytes, logged_bytes, is_due
) -> None:
    options = {"snap_log_bytes": limit_bytes, "state_bytes": lambda: state_bytes}
    ours = snapshot_taker(learner(), RecordingLogger(), [], **options)
    ours.count(1, logged_bytes)
    ours.maybe_begin()
    assert ours.active == is_due


def test_a_snapshot_keeps_pace_with_the_log() -> None:
    left = [bytes(SLICE_BYTES)] * 9

    class Large(View):
        def chunks(self, max_bytes: int) -> Iterator[bytes]:
            while left:
                yield left.pop()

    world = learner()
    ours = snapshot_taker(world, RecordingLogger(), [], begin=Large)
    ours.begin()
    for logged_bytes, left_count in ((100, 8), (5 * SLICE_BYTES, 3), (0, 2)):
        ours.count(1, logged_bytes)
        world.executor.run_work()
        world.executor.deliver()
        assert len(left) == left_count
