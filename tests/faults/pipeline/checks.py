"""The check of the output, and faults that it must find.

The inputs of each partition are the numbers 0, 1, 2, ..., so the outputs must be their squares in
this order.
"""

import math
import random
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Self

from tests.sim.violation import Violation


class Output(NamedTuple):
    """A record of the output topic."""

    partition: int
    offset: int
    square: int
    transactional_id: str

    @classmethod
    def parse(cls, partition: int, offset: int, value: bytes) -> Self:
        square, transactional_id = value.decode().split()
        return cls(partition, offset, int(square), transactional_id)


class Checker:
    """Checks outputs in the order in which a reader gets them."""

    def __init__(self) -> None:
        self.counts: Counter[int] = Counter()
        """Number of outputs by partition."""

    def add(self, output: Output) -> None:
        """Check the next output. Raises Violation."""
        expected, number = self.counts[output.partition], math.isqrt(output.square)
        if number**2 != output.square:
            raise Violation(f"corrupt: {output} belongs to no input")
        if number < expected:
            raise Violation(f"duplicate: {output} repeats input {number}; {expected} is next")
        if number > expected:
            raise Violation(f"lost: {output} belongs to input {number}, but {expected} is next")
        self.counts[output.partition] += 1


def check(outputs: Iterable[Output], input_counts: Mapping[int, int]) -> None:
    """Check that a complete output has each input exactly once. Raises Violation."""
    checker = Checker()
    for output in outputs:
        checker.add(output)
    if checker.counts != Counter(input_counts):
        raise Violation(f"count: {dict(checker.counts)} outputs for {dict(input_counts)} inputs")


def planted_faults(outputs: Sequence[Output], rng: random.Random) -> dict[str, list[Output]]:
    """Return copies of a correct output with one fault each, by the name of the fault."""
    at = rng.randrange(len(outputs))
    before, chosen, after, last = outputs[:at], outputs[at], outputs[at + 1 :], outputs[-1]
    return {
        "lost record": [*before, *after],
        "lost end": [*outputs[:-1]],
        "lost partition": [each for each in outputs if each.partition != chosen.partition],
        "duplicate": [*before, chosen, chosen, *after],
        "wrong order": [last, *outputs[:-1]],
        "wrong value": [*before, chosen._replace(square=chosen.square + 2), *after],
        "no input": [*outputs, last._replace(square=(math.isqrt(last.square) + 1) ** 2)],
    }


def missed(faulty: Mapping[str, Sequence[Output]], input_counts: Mapping[int, int]) -> list[str]:
    """Return the names of the outputs that pass the check."""
    names = []
    for name, outputs in faulty.items():
        try:
            check(outputs, input_counts)
        except Violation:
            continue
        names.append(name)
    return names
