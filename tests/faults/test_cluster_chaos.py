"""Tests of the parts of `cluster_chaos`."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from duolog_protocol.batches.records import BatchBuilder
from tests.harness.clusters import Kbroker
from tests.harness.ensembles import Place

from .broker_files import BrokerFiles
from .cluster_replicas import differences, read_replica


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
    broker = Kbroker(Place(1, 0, 0, 0, False), (), tmp_path)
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
