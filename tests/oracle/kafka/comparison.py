"""Run programs on kbroker and on Kafka, judge the results, and shrink a program that fails."""

import asyncio
import time
from collections import Counter
from dataclasses import dataclass, field

from .known import rule_for
from .normal import Difference, differences
from .programs import OUTAGE, Program
from .side import Side
from .steps import READ

READ_ONLY = ("Describe", "List", "Fetch", "OffsetF", "Find", "Metadata", "Api", "Heartbeat", "Sasl")
"""Prefixes of the APIs that change nothing. The comparison continues after their differences."""
SLOW_PAUSES = (0.002, 0.02)


@dataclass
class Verdict:
    """The result of one program, or the sum of many."""

    compared: Counter = field(default_factory=Counter)
    """By API and version."""
    refused: Counter = field(default_factory=Counter)
    """Responses of Kafka with any error, by API."""
    listed: Counter = field(default_factory=Counter)
    """Requests by row of the guide."""
    unlisted: dict[str, tuple[Program, Difference]] = field(default_factory=dict)
    """By kind: a program that ends with such a difference."""

    def add(self, other: Verdict) -> None:
        self.compared += other.compared
        self.refused += other.refused
        self.listed += other.listed
        self.unlisted = other.unlisted | self.unlisted


def _has_error(result: dict) -> bool:
    return bool(result.get("error_code") or result.get("partition_error_code")) or any(
        _has_error(each) for each in result.values() if type(each) is dict
    )


def judge(program: Program, theirs: list[dict], ours: list[dict]) -> Verdict:
    """Compare responses in the order of their arrival, until the states of the brokers differ."""
    verdict = Verdict()
    arrivals = [min(their["at"], our["at"]) for their, our in zip(theirs, ours, strict=True)]
    for at in sorted(range(len(arrivals)), key=lambda at: (arrivals[at], -at)):
        step, their, our = program.steps[at], theirs[at], ours[at]
        counts = program.counts(step)
        if counts and step.is_compared and their["outcome"] != "not sent":
            verdict.compared[step.api, step.version] += 1
            verdict.refused[step.api] += _has_error(their)
        if their == our:
            continue
        is_over, rows = "no response" in (their["outcome"], our["outcome"]), set()
        for difference in differences(step, their, our):
            if rule := rule_for(difference):
                rows.add(rule.subject)
                is_over |= rule.ends_program
                continue
            is_over |= _splits_states(difference) and program.subject != "story"
            if counts:
                shorter = program._replace(steps=program.steps[: arrivals[at] + 1])
                verdict.unlisted.setdefault(difference.kind, (shorter, difference))
        verdict.listed.update(rows if counts else ())
        if is_over and program.subject != OUTAGE:
            break
    return verdict


def _splits_states(d: Difference) -> bool:
    if d.step.api.startswith((*READ_ONLY, READ)) or d.step.fields.get("validate_only"):
        return False
    if d.field.endswith("error_code"):
        return not (d.theirs and d.ours)
    return not d.their_entry.get("error_code") and "configs" not in d.path


class Comparison:
    def __init__(self, ours: Side, current: Side, old: Side) -> None:
        self._ours, self._kafkas = ours, (current, old)
        self._confirmed: set[str] = set()
        self.repeated: Counter = Counter()
        """Kinds of differences that disappeared when Kafka ran the program again."""

    async def run(self, program: Program, *, repeats: bool = True) -> Verdict:
        """Compare one program.

        After a difference, Kafka runs the program again more slowly, because its threads can
        overtake each other. kbroker gets no second attempt.
        """
        kafka = self._kafkas[program.is_old]
        theirs, ours = await asyncio.gather(kafka.run(program.steps), self._ours.run(program.steps))
        verdict = judge(program, theirs, ours)
        for pause in SLOW_PAUSES:
            kinds = verdict.unlisted.keys() - self._confirmed
            if not (kinds and repeats):
                break
            verdict = judge(program, await kafka.run(program.steps, pause), ours)
            self.repeated.update(kinds - verdict.unlisted.keys())
        self._confirmed.update(verdict.unlisted)
        return verdict

    async def shrink(
        self, program: Program, difference: Difference, seconds: float
    ) -> tuple[Program, Difference]:
        """Omit halves of the steps, then quarters, and so on, while the difference remains."""
        deadline, size = time.monotonic() + seconds, len(program.steps) // 2
        while size:
            end = len(program.steps) - 1
            while end > 0 and time.monotonic() < deadline:
                start = max(end - size, 0)
                steps = program.steps[:start] + program.steps[end:]
                found = (await self.run(program._replace(steps=steps))).unlisted
                program, difference = found.get(difference.kind, (program, difference))
                end = min(start, len(program.steps) - 1)
            size //= 2
        return program, difference
