"""Judges a run of a program, by comparing what its client reported with what a reader gets."""

from collections import Counter
from collections.abc import Sequence
from enum import Enum
from typing import NamedTuple

from .clients import Event
from .programs import INPUTS_COUNT, ROUNDS, outputs_of


class Harm(Enum):
    LOST = "lost"
    REORDERED = "reordered"
    DUPLICATED = "duplicated"
    WRONG_OFFSET = "wrong offset"
    OPEN_TRANSACTION = "open transaction"
    FAILED = "failed"
    HUNG = "hung"


class Violation(NamedTuple):
    harm: Harm
    text: str

    def __str__(self) -> str:
        return f"{self.harm.value}: {self.text}"


class StoredRecord(NamedTuple):
    number: int
    offset: int
    partition: int


def judge(program: str, events: Sequence[Event], stored: Sequence[StoredRecord]) -> list[Violation]:
    """Return the violations of a run. `stored` has its committed records, in the log's order."""
    errors = dict.fromkeys(event.text for event in events if event.kind == "error")
    violations = [Violation(Harm.FAILED, text) for text in errors]
    is_complete = not errors and Event("end") in events

    if program == "consume":
        return violations + _judge_reads(events, is_complete)
    return violations + _judge_writes(program, events, stored, is_complete)


def _judge_writes(
    program: str, events: Sequence[Event], stored: Sequence[StoredRecord], is_complete: bool
) -> list[Violation]:
    sent = [tuple(map(int, text.split())) for kind, text in events if kind == "sent"]
    numbers = [record.number for record in stored]
    violations = []

    # A program that ends without an error has stored everything, and a transaction is atomic.
    promised = {number for number, _ in sent}
    units = map(outputs_of, range(INPUTS_COUNT)) if program == "transform" else ROUNDS
    for unit in units:
        is_begun = program != "produce" and not promised.union(numbers).isdisjoint(unit)
        if is_complete or is_begun:
            promised.update(unit)
    if missing := sorted(promised.difference(numbers)):
        violations.append(Violation(Harm.LOST, f"{missing} are missing from {numbers}"))

    if repeated := [number for number, count in Counter(numbers).items() if count > 1]:
        violations.append(Violation(Harm.DUPLICATED, f"{repeated} occur twice in {numbers}"))

    for partition in sorted({record.partition for record in stored}):
        first_copies = list(dict.fromkeys(x.number for x in stored if x.partition == partition))
        if first_copies != sorted(first_copies):
            violations.append(Violation(Harm.REORDERED, f"the log has {first_copies}"))

    places = {(record.number, record.offset) for record in stored}
    for number, offset in sent:
        if offset >= 0 and number in numbers and (number, offset) not in places:
            text = f"record {number} is not at offset {offset}"
            violations.append(Violation(Harm.WRONG_OFFSET, text))
    return violations


def _judge_reads(events: Sequence[Event], is_complete: bool) -> list[Violation]:
    violations = []
    read = [int(text) for kind, text in events if kind == "read"]
    first_reads = list(dict.fromkeys(read))
    if first_reads != list(range(INPUTS_COUNT if is_complete else len(first_reads))):
        violations.append(Violation(Harm.LOST, f"the program has read {read}"))

    last_committed = -1
    for kind, text in events:
        if kind == "committed":
            last_committed = int(text)
        elif kind == "read" and int(text) <= last_committed:
            violations.append(Violation(Harm.DUPLICATED, f"{text} was read after its commit"))
    return violations
