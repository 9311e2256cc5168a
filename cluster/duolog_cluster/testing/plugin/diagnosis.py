"""Finds the cause of a test's failure in chaos mode, by running the test again.

The test runs once without faults, and then with subsets of the injected faults. From the results,
the module `chaos.verdicts` decides whether the tested program has a bug.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_runtime.clocks import RealClock

from ..chaos.kinds import chosen_kinds
from ..chaos.verdicts import ACCEPTED, UNKNOWN, ChaosVerdict, judge
from .run import Run
from .shrinking import describe_cause, shrink

if TYPE_CHECKING:
    from ..chaos.plan import Injected

_HANG_SECONDS: Final = 12.0
"""With the usual time of a test, the limit for repeating its hang."""
_PATIENCE: Final = 5
"""A run without faults gets this multiple of the timeout: the test may be slow, and not hang."""
NOT_CHAOS: Final = "not caused by chaos"

Rerun = Callable[[Sequence[str], float, bool], Run]
"""Runs the test with named faults and a timeout; the flag also ends its shared fixtures."""


class Diagnosis(NamedTuple):
    """The cause of a failure, for the test's report."""

    verdict: ChaosVerdict
    details: str


class Investigation:
    """The further runs of one failed test."""

    def __init__(self, first: Run, rerun: Rerun, seconds: float) -> None:
        """`seconds` is the time for shrinking."""
        self._first = self._smallest = first
        self._rerun = rerun
        self._seconds = seconds
        self._clock = RealClock()
        self._end_ms = self._clock.now_ms() + 1000 * seconds
        self._timeout_s = first.timeout_s and _PATIENCE * first.timeout_s + _duration_s(first)
        self._ends_fixtures = False
        self._is_cut_short = False
        self._usual_ends: set[tuple[str, str]] = set()
        """Errors and places with which threads also end without faults."""

    def diagnose(self, accepted: Mapping[str, str], *, is_strict: bool) -> Diagnosis:
        """Return the verdict. `accepted` maps kinds of faults to the reasons of the test's mark."""
        first = self._first
        is_certain = not first.ends and not self._verdict(accepted).is_excuse
        if not self._seconds and (is_strict or is_certain):
            return Diagnosis(self._verdict(accepted), "")  # only an excuse needs a passed run
        plain = self._run([])
        if plain.failed_reports and {*first.clusters} & {*plain.clusters}:
            self._ends_fixtures = True  # a shared cluster has the data of the first run
            self._run([])
            plain = self._run([])
        if plain.failed_reports:
            return Diagnosis(ChaosVerdict(NOT_CHAOS, "the test also fails without faults"), "")
        self._usual_ends = {(each.error, each.place) for each in plain.ends}
        if first.failure is not None and first.failure.form == "hang" and first.timeout_s:
            self._timeout_s = _HANG_SECONDS + 2 * _duration_s(plain)
            is_slow = _duration_s(plain) > first.timeout_s / 2
            if is_slow and not self._run(first.faults).failed_reports:
                cause = "the test is slow, and passes with more time; raise --duolog-chaos-timeout"
                return Diagnosis(ChaosVerdict(ACCEPTED, cause), "")
        needed = shrink(first.faults, self._fails_with, self._has_time)
        # Among many runs, a flaky test fails with some fault.
        if needed and self._clock.now_ms() < self._end_ms and self._run([]).failed_reports:
            return Diagnosis(
                ChaosVerdict(NOT_CHAOS, "the test also fails in some runs without faults"), ""
            )
        return Diagnosis(self._verdict(accepted), self._details(needed))

    def _run(self, faults: Sequence[Injected]) -> Run:
        return self._rerun([each.name for each in faults], self._timeout_s, self._ends_fixtures)

    def _fails_with(self, faults: Sequence[Injected]) -> bool:
        run, wanted = self._run(faults), self._first.failure
        # Another failure has another cause.
        if not (run.faults and run.failed_reports and run.failure and wanted):
            return False
        if run.failure[:3] != wanted[:3] and not run.failure.form == wanted.form == "hang":
            return False
        self._smallest = run
        return True

    def _has_time(self) -> bool:
        self._is_cut_short = self._clock.now_ms() >= self._end_ms
        return not self._is_cut_short

    def _verdict(self, accepted: Mapping[str, str]) -> ChaosVerdict:
        run = self._smallest
        for kind, reason in accepted.items():
            if chosen_kinds(kind) & {each.kind for each in run.faults}:
                return ChaosVerdict(ACCEPTED, f"{reason} ({kind})")
        if run.failure is None:
            return ChaosVerdict(UNKNOWN, "the test has failed without an exception")
        # The end of the program is the cause, and the test's failure only its consequence.
        ends = [each for each in run.ends if (each.error, each.place) not in self._usual_ends]
        return judge(ends[0] if ends else run.failure, run.faults, run.effects)

    def _details(self, needed: Sequence[Injected] | None) -> str:
        first = self._first
        more_time = f"shrinking ended after {self._seconds:g} s; raise --duolog-chaos-shrink"
        if needed:
            found = describe_cause(needed, len(first.faults), first.repeat)
            return found + (
                f"\nfewer faults may suffice: {more_time}" if self._is_cut_short else ""
            )
        if self._is_cut_short:
            return f"the test passes without faults, but was not shrunk: {more_time}"
        return "the failure did not repeat with these faults: it also depends on timing"


def _duration_s(run: Run) -> float:
    return sum(each.duration for each in run.reports if each.when == "call")
