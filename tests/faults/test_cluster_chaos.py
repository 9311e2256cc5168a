"""Tests of the parts of `cluster_chaos`."""

import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from duolog_protocol.batches.records import BatchBuilder
from tests.checkers.broker_history import Commit, Stored
from tests.harness.clusters import Kbroker
from tests.harness.servers import Place

from .broker_files import BrokerFiles
from .cluster_clients import NativeGroup
from .cluster_replicas import differences, read_replica
from .commit_log import CommitLog


def write_replica(directory: Path, values: str) -> Path:
    directory.mkdir()
    for offset, value in enumerate(values):
        builder = BatchBuilder()
        builder.append(0, None, value.encode())
        (directory / f"{offset:020}.log").write_bytes(offset.to_bytes(8) + builder.build()[8:])
    return directory


@pytest.mark.parametrize(
    ("follower", "expected"),
    [
        ("ab", []),
        ("abx", []),
        ("xbc", ["the replicas differ in the batch that ends at 1"]),
        ("a", ["the high watermark is 2, but the replicas end at {1: 2, 2: 1}"]),
        ("", ["the high watermark is 2, but the replicas end at {1: 2, 2: 0}"]),
    ],
)
def test_replicas_may_differ_only_above_the_high_watermark(
    tmp_path: Path, follower: str, expected: list[str]
) -> None:
    replicas = {
        1: read_replica(write_replica(tmp_path / "1", "abc"), 2),
        2: read_replica(write_replica(tmp_path / "2", follower), 2),
    }
    assert differences(replicas, 2) == expected


@pytest.mark.parametrize("is_rewritten", [False, True])
def test_flips_are_undone_unless_the_broker_has_replaced_them(
    tmp_path: Path, is_rewritten: bool
) -> None:
    broker = Kbroker(tmp_path, Place(1, 0, 0, 0, False))
    broker.log_directory.mkdir()
    (segment,) = write_replica(broker.log_directory / "t-0", "a").iterdir()
    expected = segment.read_bytes()
    files, rng = BrokerFiles([broker], lambda: None), random.Random(1)
    assert [files.flip(broker, rng) for _ in range(3)] == [True] * 3
    assert segment.read_bytes() != expected
    if is_rewritten:
        segment.write_bytes(expected := b"x" * len(expected))
    assert files.undo_flips() == (0 if is_rewritten else 3)
    assert segment.read_bytes() == expected


def compacted(*rows):
    batches = []
    for offset, key, value in rows:
        builder = BatchBuilder()
        builder.append(0, key, value)
        batches.append((offset + 1, offset.to_bytes(8) + builder.build()[8:]))
    return batches


def test_compacted_replicas_may_lack_only_replaced_records():
    rows = [(0, b"a", b"1"), (1, b"a", b"2"), (2, b"b", b"3")]

    def differs(*other):
        return differences({1: compacted(*rows), 2: compacted(*other)}, 3, is_compacted=True)

    assert not differs(*rows[1:])
    assert differs(rows[0], rows[2])
    assert differs((0, b"a", b"other"), *rows[1:])


@pytest.mark.parametrize(("last_offset", "lost"), [(1, [20, 40]), (2, [40])])
def test_only_a_gap_before_a_later_commit_excuses_a_commit(last_offset, lost):
    log, key = CommitLog(1), b"\0\1" + b"\0\1g" + b"\0\1t" + bytes(4)
    for offset, committed in [(0, 10), (last_offset, 30)]:
        value = b"\0\3" + committed.to_bytes(8) + bytes(14)
        log.add([SimpleNamespace(partition=0, offset=offset, key=key, value=value)])
    acknowledged = [Commit("g", "t-0", each, 0) for each in (10, 20, 30, 40)]
    assert [each.offset for each in log.lacks(acknowledged)] == lost


def test_a_slow_writer_need_not_reach_the_numbers_of_a_fast_one():
    group = NativeGroup("t", 1)
    group.received[0] = {
        Stored(offset=0, producer="fast", number=901),
        Stored(offset=1, producer="slow", number=11),
    }
    group.floors[0] = 2
    assert group.has_committed_after({"fast": 900, "slow": 10})
    assert not group.has_committed_after({"fast": 900, "slow": 11})
