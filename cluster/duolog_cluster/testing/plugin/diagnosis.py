"""Finds the faults that a failure under chaos needs, by running the test again.

The test runs without faults, with subsets of the injected faults, and without faults once more.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_runtime.clocks import RealClock

from .. import running
from ..chaos.evidence import Harm
from .run import PATIENCE, Run
from .shrinking import describe_cause, shrink

if TYPE_CHECKING:
    from ..chaos.plan import Injected

_HANG_SECONDS: Final = 12.0
"""With the usual time of a test, the limit for repeating its hang."""

Rerun = Callable[[Run, bool], Run]
"""Executes and returns a further run of the test; the flag also ends its shared fixtures."""


class Diagnosis(NamedTuple):
    """The cause of a failure."""

    text: str
    smallest: Run | None = None
    """A run that has repeated the failure, between two runs that have passed without faults."""


class Investigation:
    """The further runs of one failed test."""

    def __init__(self, first: Run, rerun: Rerun, seconds: float, *, must_repeat: bool) -> None:
        """`seconds` is the time for shrinking; `must_repeat` adds one attempt after that time."""
        self._first = self._smallest = first
        self._rerun = rerun
        self._seconds = seconds
        self._must_repeat = must_repeat
        self._clock = RealClock()
        self._end_ms = 0.0
        self._timeout_s = first.timeout_s and PATIENCE * first.timeout_s + _duration_s(first)
        self._ends_fixtures = False
        self._is_cut_short = False

    def diagnose(self) -> Diagnosis:
        """Return the cause. Shared fixtures are ended only if the first search has no result."""
        if self._first.has_failed_subtest:  # pytest would log the subtests of each further run
            return Diagnosis("not shrunk: to shrink or accept a subtest, make it a test of its own")
        if self._first.was_debugged or not (self._seconds or self._must_repeat):
            return Diagnosis("not shrunk")
        diagnosis = self._search()
        if diagnosis.smallest is None and self._cluster_survives():
            self._ends_fixtures = True
            self._run([])
            if self._cluster_survives():
                cause = "a shared cluster keeps the data of each run; start it in a fixture"
                return Diagnosis(f"not shrunk: {cause}")
            diagnosis = self._search()
        if diagnosis.smallest is None and self._first.has_used_cluster:
            cause = "the test may need the data of earlier tests in its shared cluster"
            return Diagnosis(f"not shrunk: {cause}\nalone on a new cluster: {diagnosis.text}")
        return diagnosis

    def repeat(self, without: frozenset[str], *, is_fresh: bool = False) -> Run:
        """Run the test with its seed, but without some kinds; `is_fresh`: on a new cluster."""
        if is_fresh and self._cluster_survives():
            self._ends_fixtures = True
            self._run([])
        run = Run(self._first.item, None, self._first.timeout_s)
        run.without = without
        return self._rerun(run, self._ends_fixtures)

    def is_repeatable(self) -> bool:
        """Return whether the test passes in a further run without faults."""
        return not self._run([]).failed_reports

    def _cluster_survives(self) -> bool:
        return any(each.owner in running.clusters for each in self._first.clusters)

    def _search(self) -> Diagnosis:
        first = self._first
        self._end_ms = self._clock.now_ms() + 1000 * self._seconds
        if (plain := self._run([])).failed_reports:
            return Diagnosis("not caused by chaos: the test also fails without faults")
        if first.has_hung:
            self._timeout_s = _HANG_SECONDS + 2 * _duration_s(plain)
            is_slow = _duration_s(plain) > first.timeout_s / 2
            if is_slow and not self._run(first.faults).failed_reports:
                return Diagnosis("the test passes with more time; raise --duolog-chaos-timeout")
        needed = shrink(first.faults, self._fails_with, self._has_time)
        more_time = f"shrinking ended after {self._seconds:g} s; raise --duolog-chaos-shrink"
        if not (needed or self._is_cut_short):
            return Diagnosis("the failure did not repeat with these faults")
        if not (needed or (self._must_repeat and self._fails_with(first.faults))):
            return Diagnosis(f"the test passes without faults, but was not shrunk: {more_time}")
        if self._run([]).failed_reports:  # among many runs, a flaky test fails with some fault
            return Diagnosis("not caused by chaos: the test also fails in some runs without faults")
        text = describe_cause(needed or first.faults, len(first.faults), first.repeat)
        if self._is_cut_short:
            text += f"\nfewer faults may suffice: {more_time}"
        return Diagnosis(text, self._smallest)

    def _run(self, faults: Sequence[Injected]) -> Run:
        run = Run(self._first.item, [each.name for each in faults], self._timeout_s)
        return self._rerun(run, self._ends_fixtures)

    def _fails_with(self, faults: Sequence[Injected]) -> bool:
        run, first = self._run(faults), self._first
        # Another failure has another cause.
        is_as_bad = first.harm < Harm.LOSS or run.harm is Harm.LOSS
        if not (run.faults and run.failures >= first.failures and is_as_bad):
            return False
        self._smallest = run
        return True

    def _has_time(self) -> bool:
        self._is_cut_short = self._clock.now_ms() >= self._end_ms
        return not self._is_cut_short


def _duration_s(run: Run) -> float:
    return sum(each.duration for each in run.reports if each.when == "call")
