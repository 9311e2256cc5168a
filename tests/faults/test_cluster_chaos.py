"""Tests of the parts of `cluster_chaos`."""

from __future__ import annotations

from pathlib import Path

import pytest

from duolog_protocol.batches.records import BatchBuilder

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
