"""Shortens the lists of names in the texts of problems."""

from collections.abc import Collection
from typing import Final

NAMED: Final = 5


def listed(partitions: Collection[tuple[str, int]]) -> str:
    """Return the first names of some partitions."""
    names = [f"{topic}-{number}" for topic, number in sorted(partitions)[:NAMED]]
    return ", ".join(names + ["..."] * (len(partitions) > NAMED))


def one_of_each(choices: Collection[set[int]]) -> str:
    """Name the brokers that satisfy all choices, each of which needs any one of its ids."""
    if sufficient := set.intersection(*choices):
        return "broker " + " or ".join(map(str, sorted(sufficient)))
    return "brokers " + " and ".join(map(str, sorted(set.union(*choices))))
