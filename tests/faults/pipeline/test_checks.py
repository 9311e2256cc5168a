"""The check of the pipeline accepts only an output that has each input exactly once."""

import random

import pytest

from tests.sim.violation import Violation

from .checks import Output, check, missed, planted_faults


def outputs(partition: int, *squares: int) -> list[Output]:
    return [Output(partition, offset, each, "java-0") for offset, each in enumerate(squares)]


@pytest.mark.parametrize(
    ("squares", "problem"),
    [((0, 1, 1, 4), "duplicate"), ((0, 4), "lost"), ((0, 1, 5), "corrupt"), ((0, 1), "count")],
)
def test_a_violation_names_its_kind(squares: tuple[int, ...], problem: str) -> None:
    with pytest.raises(Violation, match=f"^{problem}"):
        check(outputs(0, *squares), {0: 3})


def test_only_the_output_without_a_planted_fault_passes() -> None:
    correct = outputs(0, 0, 1, 4) + outputs(1, 0, 1)
    for seed in range(20):
        candidates = planted_faults(correct, random.Random(seed)) | {"correct": correct}
        assert missed(candidates, {0: 3, 1: 2}) == ["correct"]
