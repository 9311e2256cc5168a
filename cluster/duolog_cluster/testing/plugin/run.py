"""The state of one run of a test in chaos mode: its clusters, the injected faults, its outcome."""

from __future__ import annotations

import threading
from _thread import allocate_lock
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from math import inf
from typing import TYPE_CHECKING, Any, Final

import pytest

from duolog_protocol.errors import Error

from ..chaos.verdicts import Effects, Failure
from ..running import RunningCluster
from .comparisons import lacks_records
from .failures import describe_end, describe_failure, errors_of_tasks
from .hangs import Watchdog

if TYPE_CHECKING:
    from ..chaos.plan import Injected

_NOTICE_SECONDS: Final = 0.1
"""Time for the brokers to notice the connections that a failed test has closed."""


class Run:
    """Only the body of the test meets faults."""

    def __init__(self, item: pytest.Item, only: Sequence[str] | None, timeout_s: float) -> None:
        """`only` replaces the faults of the seed. A `timeout_s` of 0 means none."""
        self.item = item
        self.only = only
        self.timeout_s = timeout_s
        self.repeat = ""
        """The option that repeats the run."""
        self.clusters: list[RunningCluster] = []
        """All that have had a seed."""
        self._seeded: list[RunningCluster] = []
        self.is_in_call = False
        self.is_in_body = False
        self.watchdog: Watchdog | None = None
        self.faults: list[Injected] = []
        self.effects = Effects()
        self.failure: Failure | None = None
        self.ends: list[Failure] = []
        """The exceptions that have ended threads and tasks of the program."""
        self.compared_lacks = False
        """Whether one side of the last failed comparison was a part of the other."""
        self.reports: list[pytest.TestReport] = []

    @property
    def failed_reports(self) -> list[pytest.TestReport]:
        """The reports of the phases that have failed."""
        return [each for each in self.reports if each.failed]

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
            self.note_failure(error)
            if self._seeded:
                (pause := allocate_lock()).acquire()
                pause.acquire(timeout=_NOTICE_SECONDS)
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

    @contextmanager
    def watching_threads(self) -> Iterator[None]:
        """Keep the exceptions that end threads during a block."""
        former = threading.excepthook

        def on_end(event: threading.ExceptHookArgs) -> None:
            if self.is_in_body and event.exc_value is not None:
                self._note_end(event.exc_value)
            former(event)

        threading.excepthook = on_end
        try:
            yield
        finally:
            if threading.excepthook is on_end:
                threading.excepthook = former

    def _note_end(self, error: BaseException) -> None:
        if (found := describe_end(error, self.item)) is not None:
            self.ends.append(found)

    def remove(self, cluster: RunningCluster) -> None:
        """End chaos in a cluster, and keep its faults and their effects. Idempotent."""
        if cluster not in self._seeded:
            return
        self._seeded.remove(cluster)
        with suppress(Error):  # the process of the cluster has ended
            self.effects = self.effects.joined(cluster.call("_chaos_effects"))
            if cluster.call("worker_failures"):
                self.effects = self.effects.joined(Effects(frozenset({"worker_ended"})))
            cluster.call("pause_chaos" if cluster.is_blocking else "_suspend_chaos")
            self.faults += cluster.call("chaos_log")
            cluster.call("set_chaos", None)

    def note_failure(self, error: BaseException) -> None:
        """Keep the first exception. A hang comes before the exceptions of its cleanup."""
        if self.failure is None:
            hang = self.watchdog and self.watchdog.first
            found = describe_failure(hang or error, self.item)
            self.failure = found._replace(lacks_records=lacks_records(error, self.compared_lacks))
            for each in errors_of_tasks(error):
                self._note_end(each)

    def faults_so_far(self) -> list[Injected]:
        """Return the faults, from any thread."""
        return self.faults + [x for each in list(self._seeded) for x in each.call("chaos_log")]

    def fault_age_s(self) -> float:
        """Return the time since the last fault, from any thread, which has waited for the timeout.

        It is infinite for a first run without a fault: chaos has no part in its duration.
        """
        age_s = inf
        with suppress(Error):
            ages = [each.call("_chaos_effects").fault_age_s for each in list(self._seeded)]
            age_s = min(ages, default=inf)
        return self.timeout_s if age_s == inf and (self.faults or self.only is not None) else age_s
