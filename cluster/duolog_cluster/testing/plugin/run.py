"""The state of one run of a test in chaos mode: its clusters, the injected faults, its outcome."""

from _thread import allocate_lock
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from math import inf
from typing import TYPE_CHECKING, Any, Final

import pytest

from duolog_protocol.errors import Error

from .. import running
from ..chaos.evidence import Effect, Harm
from ..running import RunningCluster
from .failures import Failure, SuiteCode
from .hangs import Hang, Watchdog

if TYPE_CHECKING:
    from ..chaos.plan import Injected

_NOTICE_SECONDS: Final = 0.1
"""Time for the brokers to notice the connections that a failed test has closed."""
_RETRY_POLLS_COUNT: Final = 30
PATIENCE: Final = 5
"""A run without faults gets this multiple of the timeout: the test may be slow, and not hang."""


class Run:
    """Only the body of the test meets faults."""

    def __init__(self, item: pytest.Item, only: Sequence[str] | None, timeout_s: float) -> None:
        """`only` replaces the faults of the seed. A `timeout_s` of 0 means none."""
        self.item = item
        self.only = only
        self.without: frozenset[str] = frozenset()
        """The accepted kinds of faults, which this repetition of a run leaves out."""
        self.timeout_s = timeout_s
        self._timeouts_count = 0
        self.repeat = ""
        """The option that repeats the run."""
        self.clusters: list[RunningCluster] = []
        """All that have had a seed."""
        self._seeded: list[RunningCluster] = []
        self._with_unstored: list[RunningCluster] = []
        self._older = list(running.clusters.values())
        self.arguments: dict[str, Any] = {}
        """Those of the test's marks and of its clusters' fixtures."""
        self.was_debugged = False
        self.has_failed_subtest = False
        self.is_in_call = False
        self.is_in_body = False
        self._code = SuiteCode(item)
        self.watchdog = Watchdog(self._code, timeout_s, self.fault_age_s)
        self.faults: list[Injected] = []
        self.effects: set[Effect] = set()
        self.requests_count = 0
        self._failures: dict[str, list[Failure]] = {}
        self.reports: list[pytest.TestReport] = []

    @property
    def failed_reports(self) -> list[pytest.TestReport]:
        """The reports of the phases that have failed."""
        return [each for each in self.reports if each.failed]

    @property
    def failures(self) -> set[Failure]:
        """The failures of all phases. A plugin can fail a phase without an exception."""
        phases = [str(each.when) for each in self.failed_reports]
        return {each for x in phases for each in self._failures.get(x, [Failure(x)])}

    @property
    def kinds(self) -> frozenset[str]:
        """The kinds of the injected faults."""
        return frozenset(each.kind for each in self.faults)

    @property
    def harm(self) -> Harm:
        """The harm of the worst effect."""
        return max((each.harm for each in self.effects), default=Harm.NONE)

    @property
    def has_hung(self) -> bool:
        """Whether the watchdog has interrupted the test."""
        return any(each.exception == Hang.__name__ for each in self.failures)

    @property
    def has_used_cluster(self) -> bool:
        """Whether a cluster of the test was running before the test's setup."""
        return any(each in self._older for each in self.clusters)

    def add(self, cluster: RunningCluster, seed: int, **options: Any) -> None:
        """Start chaos in a cluster; outside the body, it is paused."""
        cluster.call("set_chaos", seed, **options)
        if not self.is_in_body:
            cluster.call("_suspend_chaos")
        self.clusters.append(cluster)
        self._seeded.append(cluster)

    def begin_body(self) -> None:
        """Let the faults begin."""
        self.is_in_body = True
        for each in self._seeded:
            each.call("resume_chaos")

    def end_body(self, error: BaseException | None) -> None:
        """End chaos in all clusters. Idempotent."""
        self.is_in_body = False
        if error is not None and self.clusters:
            self.note_failure("call", error)
            if self._seeded:
                _pause()
        for each in list(self._seeded):
            self.remove(each)

    @contextmanager
    def body(self) -> Iterator[None]:
        """Inject faults during a block."""
        __tracebackhide__ = True
        self.begin_body()
        try:
            yield
        except BaseException as error:
            self.end_body(error)
            raise
        self.end_body(None)

    def remove(self, cluster: RunningCluster) -> None:
        """End chaos in a cluster, and keep its faults and their effects. Idempotent."""
        if cluster not in self._seeded:
            return
        self._seeded.remove(cluster)
        with suppress(Error):  # the process of the cluster has ended
            effects = cluster.call("_chaos_effects")
            self.effects |= effects.seen
            self.requests_count += effects.requests_count
            if Effect.UNSTORED in effects.seen:
                self._with_unstored.append(cluster)
            if cluster.call("worker_failures"):
                self.effects.add(Effect.WORKER_ENDED)
            cluster.call("pause_chaos" if cluster.is_blocking else "_suspend_chaos")
            self.faults += cluster.call("chaos_log")
            cluster.call("set_chaos", None)

    def check_unstored(self, cluster: RunningCluster) -> None:
        """Count records as lost if no retry has stored them by the end of the teardown."""
        if cluster not in self._with_unstored:
            return
        self._with_unstored.remove(cluster)
        with suppress(Error):
            for _ in range(_RETRY_POLLS_COUNT if self._failures else 1):
                if not cluster.call("_chaos_effects").seen & {Effect.UNSTORED, Effect.ABANDONED}:
                    return
                _pause()
        self.effects = self.effects - {Effect.UNSTORED} | {Effect.ABANDONED}

    def note_failure(self, phase: str, error: BaseException) -> None:
        """Keep the first exception of a phase. A hang comes before those of its cleanup."""
        if hang := self.watchdog.first:
            self._failures.setdefault(phase, [hang._replace(phase=phase)])
        elif phase not in self._failures:
            self._failures[phase] = [*self._code.failures(phase, error, [])]

    def faults_so_far(self) -> list[Injected]:
        """Return the faults, from any thread."""
        faults = list(self.faults)
        for each in list(self._seeded):
            with suppress(Error):  # the process of the cluster has ended
                faults += each.call("chaos_log")
        return faults

    def fault_age_s(self) -> float:
        """Return the time since the last fault, from any thread, which has waited for the timeout.

        It is infinite for a first run without a fault: chaos has no part in its duration.
        """
        if self.was_debugged:
            return inf
        age_s = inf
        with suppress(Error):
            ages = [each.call("_chaos_effects").fault_age_s for each in list(self._seeded)]
            age_s = min(ages, default=inf)
        self._timeouts_count += bool(self.without)
        is_limited = self.faults or self.only is not None or self._timeouts_count >= PATIENCE
        return self.timeout_s if age_s == inf and is_limited else age_s


def _pause() -> None:
    (lock := allocate_lock()).acquire()  # the test may have patched `time.sleep`
    lock.acquire(timeout=_NOTICE_SECONDS)
