"""A log that is compacted early stays near the size of its state."""

from pathlib import Path

import pytest

from duolog import TopicPartition
from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT, iter_headers
from duolog_protocol.batches.markers import Marker, encode_marker
from kbroker.coordinator.pure.replay import Replay
from kbroker.replication.replica import ACKS_ALL, Origin
from tests.unit.kbroker.storage.compaction_support import keyed
from tests.unit.kbroker.storage.manager.cleaner_support import CleanedHost
from tests.unit.kbroker.storage_support import content

KEY = TopicPartition("t", 0)
KIB = bytes(1024)
MANY = 30
"""Number of transactions whose markers, of 78 bytes each, exceed the `small_minimum` twice."""


@pytest.fixture
def small_minimum(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("storage.compaction.compaction_plan", "storage.manager.log_cleaner"):
        monkeypatch.setattr(f"kbroker.{module}.EARLY_MIN_BYTES", 1000)


class EarlyCleanedHost(CleanedHost):
    @classmethod
    async def open(cls, directory: Path, **configs: str) -> EarlyCleanedHost:
        world = cls(directory)
        await world.lead(0, cleanup_policy="compact", durability="replicated", **configs)
        world.partition = world.logs.logs[KEY]
        return world

    def run_round(self) -> int:
        """Return the number of compactions so far."""
        self.cleaner.compact_early([KEY])
        self.cleaner.start()
        self.run_cleaner()
        return self.cleaner.finished_count

    def write(self, keys: list[int]) -> None:
        self.put(*[(b"%d" % key, KIB) for key in keys])

    def transact(self, count: int, *, is_committed: bool = True) -> None:
        for number in range(count):
            fields = {"attributes": TRANSACTIONAL_BIT, "producer_id": 7, "producer_epoch": 0}
            marker = encode_marker(Marker(7, 0, is_committed, 0), 1000)
            for batch in (keyed(0, [(b"offset", b"%d" % number)], **fields), marker):
                done = self.replicas.append_to(KEY, batch, ACKS_ALL, Origin.COORDINATOR)
                assert done.error_code == 0, done

    def markers(self) -> list[int]:
        return [x.base_offset for _, x in iter_headers(content(self.partition)) if x.is_control]


async def test_a_log_with_few_keys_is_compacted_after_32_kib(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.write([1] * 31)
    assert (world.run_round(), world.partition.segment_count) == (0, 1)
    world.write([1] * 2)
    assert (world.run_round(), world.read()) == (1, [KIB])


async def test_a_large_log_is_compacted_again_only_after_it_has_doubled(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path, min_cleanable_dirty_ratio="0.01")
    world.write(list(range(100, 200)))
    assert world.run_round() == 1
    world.write([100] * 98)
    assert (world.run_round(), world.partition.segment_count) == (1, 2)
    world.write([100] * 3)
    assert (world.run_round(), len(world.read())) == (2, 100)


async def test_early_compaction_respects_a_higher_min_cleanable_dirty_ratio(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path, min_cleanable_dirty_ratio="0.75")
    world.write(list(range(10, 50)))
    assert world.run_round() == 1
    world.write([10] * 118)
    assert (world.run_round(), world.partition.segment_count) == (1, 2)
    world.write([10] * 3)
    assert world.run_round() == 2


async def test_a_log_is_not_rolled_again_while_min_compaction_lag_delays_its_compaction(
    tmp_path: Path,
) -> None:
    world = await EarlyCleanedHost.open(tmp_path, min_compaction_lag_ms=str(2**62))
    for _ in range(3):
        world.write([1] * 40)
        assert (world.run_round(), world.partition.segment_count) == (0, 2)


async def test_a_log_that_keeps_growing_is_rolled_only_once_per_round_of_the_cleaner(
    tmp_path: Path,
) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.write([1] * 40)
    world.cleaner.compact_early([KEY])
    world.write([1] * 40)
    world.run_cleaner()
    assert (world.cleaner.finished_count, len(world.read())) == (1, 41)


async def test_the_cleaner_changes_no_file_of_an_idle_log_that_is_already_compacted(
    tmp_path: Path,
) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.write(list(range(40)))
    assert world.run_round() == 1
    before = {each: each.stat().st_mtime_ns for each in tmp_path.rglob("*")}
    assert world.run_round() == 1
    assert {each: each.stat().st_mtime_ns for each in tmp_path.rglob("*")} == before


@pytest.mark.usefixtures("small_minimum")
async def test_commit_markers_are_removed_once_their_records_are_gone(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.transact(MANY)
    assert (world.run_round(), world.markers()) == (2, [2 * MANY - 1])
    assert world.run_round() == 2


@pytest.mark.usefixtures("small_minimum")
async def test_commit_markers_wait_for_the_other_replicas(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    purge = world.partition.compactor.purge
    purge.on_assigned([1, 2])
    world.transact(MANY)
    assert (world.run_round(), len(world.markers())) == (1, MANY)
    purge.lead(20, compacted_offset=2 * MANY)
    purge.saving()()
    assert (world.run_round(), world.markers()) == (2, list(range(21, 2 * MANY, 2)))
    assert world.run_round() == 2


async def test_a_custom_delete_retention_ms_keeps_the_commit_markers(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path, delete_retention_ms="1000")
    world.transact(3)
    for count in (1, 2):
        world.write([1] * 40)
        assert (world.run_round(), world.markers()) == (count, [1, 3, 5])


async def test_abort_markers_and_tombstones_are_not_removed_early(tmp_path: Path) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.transact(2, is_committed=False)
    world.put((b"deleted", None))
    for count in (1, 2, 3):
        world.write([1] * 40)
        assert (world.run_round(), world.markers()) == (count, [1, 3])
    assert b"deleted" in content(world.partition)


async def test_a_coordinator_load_completes_if_compaction_removes_a_marker_meanwhile(
    tmp_path: Path,
) -> None:
    world = await EarlyCleanedHost.open(tmp_path)
    world.transact(1)
    loaded = []
    replay = Replay(loaded.append, lambda key, value: (key, value))
    log = content(world.partition)
    replay.add(log[: next(iter_headers(log))[1].size_bytes])
    world.put((b"offset", b"newer"))
    world.partition.producers.load([])  # the producer expires, so its last marker can go
    for _ in range(2):
        world.write([1] * 40)
        world.run_round()
    assert world.markers() == []
    replay.add(content(world.partition))
    assert replay.apply_some(100)
    assert sorted(loaded) == [(b"1", KIB), (b"offset", b"newer")]
