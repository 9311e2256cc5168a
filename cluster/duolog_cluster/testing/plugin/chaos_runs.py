"""The pytest hooks of chaos mode, which runs tests with injected faults.

Faults are injected only during the body of a test, not during its fixtures. If the test fails, the
module `outcomes` completes its reports before they are logged.

Every run of pytest imports this module. To keep that cheap, it imports the other code of chaos mode
only when a test runs in chaos mode.
"""

# pluggy reads the signatures of hooks, and pytest 6.2 lacks types such as `pytest.Config`.
from __future__ import annotations

import os
import sys
from binascii import crc32
from collections.abc import Generator
from contextlib import AbstractContextManager, nullcontext, suppress
from copy import copy
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import pytest
from _pytest import runner

from .. import running
from ..chaos.report import describe_faults, seeds_of
from ..running import RunningCluster
from .flaky_tests import rerun_if_flaky
from .marks import marked
from .seeds import add_repetitions, drop_repetitions, later_seed, with_usual_id
from .unittest_cases import around_method, is_unittest

if TYPE_CHECKING:
    from .baseline import Baseline
    from .run import Run

BASELINE: Final = "duolog-chaos-baseline.toml"
OPTION: Final = "--duolog-chaos"
FIXTURES: Final = ("duolog_cluster", "duolog_module_cluster", "duolog_session_cluster")
CHAOS_ARGUMENTS: Final = ("chaos", "chaos_kinds", "chaos_strict", "chaos_accept")
"""The arguments of the mark that apply to each test, and not to the start of the cluster."""


class ChaosRuns:
    """A plugin with the state of one run of pytest, and the listener of `running`."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self.fixtures: dict[object, tuple[str, dict[str, Any]]] = {}
        """The running clusters of the fixtures, with their names and `CHAOS_ARGUMENTS`."""
        self.has_fakes: bool | None = None
        self.baseline: Baseline | None = None
        self.run: Run | None = None
        """The present run under chaos, whose reports are held back."""
        self._ends_fixtures = False
        self._findings: list[tuple[str, str, bool, str]] = []
        """Those that no report has taken yet: kind, text, whether it is a note, and origin."""
        self._taken: dict[object, set[str]] = {}
        """The texts of the reported findings, for each running cluster that has met chaos."""
        self._with_cluster: set[pytest.Item] = set()
        self._stderr = -1
        with suppress(OSError, ValueError, AttributeError):  # pytest does not capture it now
            self._stderr = os.dup(sys.stderr.fileno())
        running.listeners.append(self)

    def pytest_unconfigure(self) -> None:
        """Stop listening, and release the copy of stderr."""
        running.listeners.remove(self)
        if self._stderr >= 0:
            os.close(self._stderr)

    def setting(self, name: str) -> str:
        """Return an option of chaos, or else the key of the configuration."""
        given = getattr(self._config.option, f"duolog_chaos_{name}")
        return str(self._config.getini(f"duolog_chaos_{name}") if given is None else given)

    def load_baseline(self) -> None:
        """Read the baseline, if there is one or the options need one. Raises UsageError."""
        config, name = self._config, self.setting("baseline")
        path, is_written = config.rootpath / name, config.option.duolog_chaos_write_baseline
        if is_written and self._is_strict:
            advice = f"switch it off for {OPTION}-write-baseline"
            raise pytest.UsageError(f"the strict mode ignores the baseline: {advice}")
        is_named_for_seeds = self._seeds and name != BASELINE
        if is_written or path.exists() or is_named_for_seeds:
            from .baseline import Baseline

            self.baseline = Baseline(path, config.rootpath, is_written=is_written)
            config.pluginmanager.register(self.baseline)

    @property
    def _is_strict(self) -> bool:
        config = self._config
        return bool(config.option.duolog_chaos_strict or config.getini("duolog_chaos_strict"))

    @property
    def _seeds(self) -> range:
        return seeds_of(self._config.option.duolog_chaos or "")

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Generator[None, Any]:
        """Repeat the tests for a range of seeds, once other plugins have selected them."""
        yield
        if len(self._seeds) > 1 and not self._config.option.collectonly:
            add_repetitions(items, self._seeds)

    # ---- clusters ------------------------------------------------------------------------------

    def on_start(self, cluster: RunningCluster) -> None:
        """Give a cluster the seed of the test that is running."""
        run = self.run
        if run is None or not run.is_in_call:
            return
        item, own = run.item, self.fixtures.get(cluster.owner, ("", {}))[1] | marked(run.item)
        seed = own.get("chaos")
        if seed is False or (seed is None and not self._seeds):
            return
        if cluster.call("chaos_seed") is not None:  # the suite has given it a seed
            return
        run.repeat = "the same mark"
        run.arguments |= own
        if seed is None:
            seed = later_seed(item) or self._seeds[0]
            run.repeat = f"{OPTION}={seed}"
            # Tests differ in their faults, so that no seed makes all of them slow.
            seed += crc32((getattr(item, "originalname", None) or item.name).encode()) % 5
        kinds = own.get("chaos_kinds") or ""
        kinds = kinds if isinstance(kinds, str) else ",".join(kinds)
        only = self._config.option.duolog_chaos_only if run.only is None else run.only
        if isinstance(only, str):
            names = only.replace(",", " ").split()
            only = [x for x in names if x.lstrip("[").partition("@")[0] not in run.without]
        run.add(
            cluster,
            seed,
            kinds=",".join([self.setting("kinds"), kinds, *(f"-{each}" for each in run.without)]),
            budget=int(self.setting("budget")),
            only=only,
        )
        self._taken.setdefault(cluster.owner, set())

    def on_stop(self, cluster: RunningCluster) -> None:
        """Take the faults and the findings of a cluster. Mistakes are certain only now."""
        if self.run is not None:
            self.run.remove(cluster)
            self.run.check_unstored(cluster)
        if cluster.owner in self._taken:
            name = self.fixtures.get(cluster.owner, ("",))[0]
            self._take_findings(cluster, f"one with {name}" if name in FIXTURES[1:] else "")
            del self._taken[cluster.owner]

    def _take_findings(self, cluster: RunningCluster, origin: str | None) -> None:
        """Keep the new findings for the next report; with the `origin` None, only the notes.

        An empty `origin` means the test of that report.
        """
        from duolog_protocol.errors import Error

        taken = self._taken[cluster.owner]
        with suppress(Error):  # the process of the cluster has ended
            if origin is not None and cluster.is_blocking:
                found = cluster.call("findings", notes=True)
            else:
                found = cluster.call("_findings_so_far")
            for each in found:
                if each.text not in taken and (each.is_note or origin is not None):
                    taken.add(each.text)
                    self._findings.append((each.kind, str(each), each.is_note, origin or ""))

    # ---- the phases of a test ------------------------------------------------------------------

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, Any]:
        """Let the body of a test meet the faults of its seed. Fixtures meet none."""
        if (run := self.run) is None:
            yield
            return
        run.is_in_call = True
        for cluster in list(running.clusters.values()):
            self.on_start(cluster)
        has_method = is_unittest(item)
        if not has_method:
            run.begin_body()
        with self._watching(run), around_method(item, run.body) if has_method else nullcontext():
            outcome = yield
        run.is_in_call = False
        run.end_body(outcome.excinfo and outcome.excinfo[1])
        for cluster in run.clusters:
            if cluster.owner in self._taken:
                self._take_findings(cluster, None)

    @pytest.hookimpl(hookwrapper=True, trylast=True)
    def pytest_runtest_teardown(self, item: Any, nextitem: Any) -> Generator[None, Any]:
        """End a fixture that hangs after a fault, and tear down the remaining ones."""
        if (run := self.run) is None or not (run.faults or run.watchdog.first):
            yield
            return
        state, run.watchdog.first = vars(item.session._setupstate), None
        before = {name: copy(each) for name, each in state.items()}
        with self._watching(run):
            error = (outcome := (yield)).excinfo and outcome.excinfo[1]
        # At a BaseException, pytest drops the remaining finalizers. `before` still has them.
        resume = partial(runner.pytest_runtest_teardown, item, nextitem)
        while error and run.watchdog.first and not isinstance(error, Exception | KeyboardInterrupt):
            state |= {name: copy(each) for name, each in before.items()}
            with self._watching(run):
                failed = runner.CallInfo.from_call(resume, "teardown", KeyboardInterrupt).excinfo
            if error := failed and failed.value:
                outcome.excinfo[1].add_note(f"A later fixture has failed too: {error!r}")

    def pytest_enter_pdb(self) -> None:
        """A test at a breakpoint does not hang."""
        if self.run is not None:
            self.run.was_debugged = True

    def _watching(self, run: Run) -> AbstractContextManager[None]:
        # pydevd is the debugger of PyCharm and VS Code.
        has_debugger = getattr(self._config.option, "usepdb", False) or "pydevd" in sys.modules
        if not run.timeout_s or has_debugger:
            return nullcontext()
        return run.watchdog.watching(lambda: self._say(run, "hangs and cannot be ended"))

    def _say(self, run: Run, event: str) -> None:
        """Print the faults at once, because the process may be killed."""
        if self._stderr >= 0:
            faults = describe_faults(run.faults_so_far(), run.repeat)
            os.write(self._stderr, f"\nduolog: {run.item.nodeid} {event}; {faults}\n".encode())

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self, call: Any) -> Generator[None, Any]:
        """Take an exception outside the body, such as one of a teardown."""
        yield
        if self.run is not None and self.run.clusters and call.excinfo is not None:
            self.run.note_failure(call.when, call.excinfo.value)

    def add_to(self, report: pytest.TestReport) -> None:
        """Add the faults and the findings to a report.

        An attribute of a report also reaches the main process of pytest-xdist.
        """
        run = self.run
        if self._findings:
            vars(report)["duolog_findings"], self._findings = self._findings, []
        if run is None or not run.clusters:
            return
        if run.is_in_call:  # the report of a subtest
            run.has_failed_subtest |= report.failed
        elif report.when == "call":
            if run.has_failed_subtest and report.passed:  # pytest misses an id with a seed
                report.outcome, report.longrepr = "failed", "contains a failed subtest"
            vars(report)["duolog_counts"] = len(run.faults), run.requests_count
            is_repeated = isinstance(run.item, pytest.Function)
            vars(report)["duolog_lacks_seeds"] = len(self._seeds) > 1 and not is_repeated
        if report.failed:
            faults = describe_faults(run.faults_so_far(), run.repeat)
            report.sections.append(("duolog chaos", faults))

    # ---- the runs of a test --------------------------------------------------------------------

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, Any]:
        """Find the cause of a failure, before its reports are logged.

        The further runs go through this hook too, so that each has its own timeout.
        """
        if self.run is not None or not self._may_meet_chaos(item):
            yield
            return
        from .run import Run

        first = self.run = Run(item, None, int(self.setting("timeout")))
        # All fixtures start anew for each seed.
        is_last = self._ends_fixtures = later_seed(nextitem) != later_seed(item)
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        try:
            with with_usual_id(item):
                outcome = yield
                if outcome.excinfo is not None and first.clusters:
                    self._say(first, "was interrupted")
                elif first.failed_reports and first.faults:
                    self._diagnose(first, nextitem)
        finally:
            self.run = None
            for each in first.reports:
                each.nodeid = item.nodeid
                item.ihook.pytest_runtest_logreport(report=each)
            item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        if first.clusters:
            self._with_cluster.add(item)
        # The workers of pytest-xdist refer to tests by their positions.
        if is_last and later_seed(item) is None and not hasattr(self._config, "workerinput"):
            drop_repetitions(item.session, self._with_cluster)

    def _may_meet_chaos(self, item: pytest.Item) -> bool:
        given = [each.kwargs for each in item.iter_markers("duolog")]
        if isinstance(item, pytest.Function) and FIXTURES[2] in item.fixturenames:
            # Overridden options can have a seed. They are known once the fixture runs.
            options = dict(self.fixtures.values()).get(FIXTURES[2])
            definitions = item._fixtureinfo.name2fixturedefs.get("duolog_session_options", ())
            if options is None and len(definitions) > 1:
                return True
            given.append(options or {})
        seeds = [each.get("chaos") for each in given]
        return bool(self._seeds) or any(x is not None and x is not False for x in seeds)

    def run_unlogged(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Run a test and hold its reports back; None leaves the test to pytest."""
        if (run := self.run) is None:
            return None
        following = None if self._ends_fixtures else nextitem
        run.reports = runner.runtestprotocol(item, log=False, nextitem=following)
        for each in run.clusters:
            run.check_unstored(each)
        is_first_run = run.only is None and not run.without
        if is_first_run and run.failed_reports and not run.faults:
            self.run = None
            if rerun_if_flaky(item, following, run.reports):
                run.reports = []
        return True

    def _diagnose(self, first: Run, nextitem: pytest.Item | None) -> None:
        from .diagnosis import Investigation
        from .outcomes import conclude

        def rerun(run: Run, ends_fixtures: bool) -> Run:
            self.run = run
            self._ends_fixtures |= ends_fixtures
            run.item.ihook.pytest_runtest_protocol(item=run.item, nextitem=nextitem)
            return run

        if (is_strict := first.arguments.get("chaos_strict")) is None:
            is_strict = self._is_strict
        baseline = None if is_strict else self.baseline
        seconds, writes = int(self.setting("shrink")), baseline is not None and baseline.is_written
        conclude(first, baseline, lambda x: Investigation(x, rerun, seconds, must_repeat=writes))
