"""Counts the seeds in which two mechanisms have met, because that is where most bugs are."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import combinations
from typing import Final

PREFIX: Final = "pair: "
SEEDS_FOR_ALL: Final = 500
"""A run with this many seeds must reach each pair."""


def _mark(first: str, second: str) -> str:
    return PREFIX + " + ".join(sorted([first, second]))


def marks_of(mechanisms: Iterable[str]) -> list[str]:
    """Return one mark for each pair of the mechanisms."""
    return [_mark(first, second) for first, second in combinations(mechanisms, 2)]


def missing(mechanisms: Iterable[str], marks: Counter[str]) -> list[str]:
    return [each.removeprefix(PREFIX) for each in marks_of(mechanisms) if not marks[each]]


def table(mechanisms: Sequence[str], marks: Counter[str]) -> str:
    """Return a triangle with the number of seeds for each pair."""
    numbers = "".join(f"{each:>5}" for each in range(1, len(mechanisms)))
    lines = [f"  {'seeds with both':<27}{numbers}"]
    for index, name in enumerate(mechanisms):
        counts = "".join(f"{marks[_mark(name, other)]:>5}" for other in mechanisms[:index])
        lines.append(f"  {index + 1:>2} {name:<24}{counts}")
    return "\n".join(lines)
