"""Sending a leader's snapshot, and installing it completely or not at all on a learner."""

import contextlib
from typing import Any

import pytest

from duolog_cluster.sim.disk import PowerLoss
from zkserver.wire.quorum_messages import SnapshotBegin, SnapshotChunk, SnapshotEnd
from zkserver.zab.peer_events import (
    ChunkWritten,
    DropSnapshot,
    HistorySent,
    Logged,
    SendSnapshot,
    SnapshotBegun,
    SnapshotInstalled,
    SnapshotRefused,
)

from ..storage_support import take_snapshot
from .peer_disk_support import (
    CHUNKS,
    CRC,
    LINK,
    OTHER,
    Ends,
    append,
    learner,
    receive,
    record,
    zxid,
)


def leader() -> Ends:
    """Return a leader with a snapshot at record 5 and a log with the records 6 to 9."""
    world = Ends()
    world.start()
    world.do(append(0, 5))
    world.data.log.roll()
    take_snapshot(world.data, zxid(5), CHUNKS)
    world.do(append(6, 9))
    assert world.data.purge(1) and world.data.log.first_zxid_before == zxid(5)
    world.data.verified.add(zxid(5))
    return world


# --- Leader ---------------------------------------------------------------------------------------


def test_each_chunk_is_sent_after_the_previous_one_is_stored() -> None:
    world = leader()
    world.do(SendSnapshot(LINK))
    assert world.messages == [SnapshotBegin(zxid(5)), SnapshotChunk(CHUNKS[0])]
    for chunk in CHUNKS[1:]:
        world.disk.continue_history(LINK, None)
        world.executor.run_pending()
        assert world.messages[-1] == SnapshotChunk(chunk) and world.parts == []
    world.disk.continue_history(LINK, None)
    world.executor.run_pending()
    assert world.messages[-1] == SnapshotEnd(zxid(5), 3, CRC)
    assert world.parts == [(LINK, 6, 9)] and world.told[-1] == (HistorySent, LINK, zxid(9))
    assert world.open_files() == leader().open_files()


def test_snapshot_can_be_purged_while_it_is_sent() -> None:
    world = leader()
    world.do(SendSnapshot(LINK))
    take_snapshot(world.data, zxid(9), [b"newer"])
    assert "snapshot." + f"{zxid(5):016x}" in world.data.purge(1)
    for _ in CHUNKS:
        world.disk.continue_history(LINK, None)
        world.executor.run_pending()
    assert world.messages[-1] == SnapshotEnd(zxid(5), 3, CRC)


def test_repeated_confirmation_of_a_chunk_is_ignored() -> None:
    """A faulty learner must not stop the leader."""
    world = leader()
    world.do(SendSnapshot(LINK))
    for _ in range(3):
        world.disk.continue_history(LINK, None)
    world.executor.run_pending()
    assert world.messages[1:] == [SnapshotChunk(CHUNKS[0]), SnapshotChunk(CHUNKS[1])]


def damage(world: Ends, counter: int, position: int) -> None:
    file = world.files.open(f"/zk/snapshot.{zxid(counter):016x}")
    byte = file.pread(1, position)
    file.pwrite(bytes([byte[0] ^ 1]), position)
    file.close()


def test_damaged_snapshot_ends_the_link_and_the_next_learner_gets_an_older_one() -> None:
    """The leader does not verify the whole snapshot first, because this would block its log."""
    world = leader()
    take_snapshot(world.data, zxid(9), CHUNKS)
    world.data.verified.add(zxid(9))
    end = world.files.open(f"/zk/snapshot.{zxid(9):016x}").size()
    damage(world, 9, end - 40)  # in the last chunk
    world.do(SendSnapshot(LINK))
    for _ in CHUNKS:
        world.disk.continue_history(LINK, None)
        world.executor.run_pending()
    assert world.messages[0] == SnapshotBegin(zxid(9)) and len(world.messages) == 3
    assert len(world.gone) == 1 and "checksum" in world.gone[0]
    assert world.failures == [] and not world.disk.sends_history
    world.do(SendSnapshot(OTHER))
    assert world.messages[3:] == [SnapshotBegin(zxid(5)), SnapshotChunk(CHUNKS[0])]
    damage(world, 5, end - 40)
    for link in (OTHER, LINK):
        world.disk.forget(OTHER)
        world.do(SendSnapshot(link))
        for _ in CHUNKS:
            world.disk.continue_history(link, None)
            world.executor.run_pending()
    assert len(world.gone) == 3 and world.gone[2] == "no readable snapshot is available"
    assert world.do(append(10, 10)) == [(Logged, zxid(10))] and world.failures == []


def test_unverified_snapshot_is_not_sent() -> None:
    world = leader()
    take_snapshot(world.data, zxid(9), [b"newer"])
    world.do(SendSnapshot(LINK))
    assert world.messages[0] == SnapshotBegin(zxid(5))
    world.data.verified.add(zxid(9))
    world.do(SendSnapshot(OTHER))
    assert world.messages[2] == SnapshotBegin(zxid(9))


def test_end_of_the_link_closes_the_snapshot_file() -> None:
    world = leader()
    before = world.open_files()
    world.do(SendSnapshot(LINK))
    assert world.open_files() == before + 1
    world.disk.forget(LINK)
    assert world.open_files() == before
    world.disk.continue_history(LINK, None)
    assert world.disk.idle


# --- Learner --------------------------------------------------------------------------------------


def test_received_snapshot_replaces_the_whole_state() -> None:
    world = learner()
    told = world.do(*receive(), append(6, 7))
    assert told == [
        (SnapshotBegun,),
        *([(ChunkWritten,)] * 3),
        (SnapshotInstalled, 0, None, zxid(5)),
        (Logged, zxid(7)),
    ]
    assert world.built == CHUNKS
    assert world.names() == {f"snapshot.{zxid(5):016x}", f"log.{zxid(5):016x}"}
    data = world.reopened()
    assert data.snapshot_zxid == zxid(5) and world.snapshot == CHUNKS
    assert world.behind == [record(6), record(7)]


@pytest.mark.parametrize(
    ("work", "is_built"),
    [
        (receive(count=4), False),
        (receive(crc=CRC ^ 1), False),
        (receive(), True),
    ],
)
def test_incomplete_or_invalid_snapshot_changes_nothing(work: list[Any], is_built: bool) -> None:
    world = learner()
    world.is_refused = True
    told = world.do(*work, append(6, 7))
    assert told[4][0] is SnapshotRefused and len(told) == 5, "later appends must fail, too"
    assert (world.built == CHUNKS) is is_built
    assert world.names() == {f"log.{0:016x}"} and world.disk.idle
    assert not [name for name in world.files.list("/zk") if name.endswith(".tmp")]
    assert world.do(append(3, 3)) == [(Logged, zxid(3))]


def test_full_disk_rejects_a_snapshot_and_leaves_no_files() -> None:
    for write in range(1, 7):
        world = learner()
        world.faults.full_at_write = world.files.write_count + write
        world.faults.full_for_writes = 1
        told = world.do(*receive())
        assert told[-1][0] in (SnapshotRefused, SnapshotInstalled) or world.failures, write
        if told[-1][0] is SnapshotRefused:
            assert world.names() == {f"log.{0:016x}"}
            assert world.do(append(3, 3)) == [(Logged, zxid(3))]


def test_cancelled_snapshot_has_no_effect() -> None:
    world = learner()
    told = world.do(*receive()[:3], DropSnapshot(), append(3, 3))
    assert told == [(SnapshotBegun,), *[(ChunkWritten,)] * 2, (Logged, zxid(3))]
    world.reopened()
    assert world.snapshot == [] and world.behind == [record(each) for each in range(4)]


def test_second_beginning_discards_the_received_chunks() -> None:
    world = learner()
    assert world.do(*receive()[:3], *receive())[-1] == (SnapshotInstalled, 0, None, zxid(5))
    assert world.built == CHUNKS


def crash_at(world: Ends, point: int) -> int:
    """Cut the power at the given sync or rename of an installation; return their number."""
    seen = 0

    def count(when: str, kind: str, path: str) -> None:
        nonlocal seen
        seen += 1
        if seen == point:
            raise PowerLoss

    world.files.crash_points = count
    world.put(*receive())
    with contextlib.suppress(PowerLoss):
        world.executor.run_pending()
    world.files.crash_points = None
    return seen


@pytest.mark.parametrize("kept", [0.0, 0.5, 1.0])
def test_power_loss_leaves_the_old_state_or_the_snapshot(
    kept: float,
) -> None:
    found = []
    for point in range(1, 100):
        world = learner()
        world.faults.name_drop_rate = world.faults.drop_rate = 1.0 - kept
        if crash_at(world, point) < point:
            break
        data = world.reopened()
        found.append(data.snapshot_zxid)
        if data.snapshot_zxid:
            assert world.snapshot == CHUNKS and world.behind == []
            assert data.log.last_zxid == zxid(5)
        else:
            assert world.snapshot == [] and world.behind == [record(each) for each in range(3)]
    assert found == sorted(found) and len(found) > 8 and found[-1] == zxid(5)
    assert kept == 1.0 or found[0] == 0


def test_failure_after_the_rename_stops_the_server_and_the_next_start_continues() -> None:
    """The running server cannot determine which state is on the disk."""
    world = learner()

    def fail(zxid: int) -> None:
        raise OSError(5, "input/output error")

    world.data.log.restart_at = fail  # type: ignore[method-assign]
    told = world.do(*receive())
    assert told == [(SnapshotBegun,), *[(ChunkWritten,)] * 3] and len(world.failures) == 1
    assert world.reopened().snapshot_zxid == zxid(5) and world.snapshot == CHUNKS
