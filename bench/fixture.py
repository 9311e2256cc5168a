"""The claim about the cost of the pytest fixture.

    python -m bench.fixture

- A test after the first costs at most 50 ms with the servers in its process, and at most 100 ms
  with `isolated=True`.

The cost is that of pytest's setup and teardown of `duolog_cluster`, without and with a topic: the
median of the tests of a run, except the first.
"""

from __future__ import annotations

import re
import statistics
import subprocess
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Final

from tests.harness.processes import NoFigureError

from .common.session import Figures, Session, Wanted, claim, parser

COUNT: Final = 30
TESTS: Final = f"""
import pytest

@pytest.mark.duolog(topics=TOPICS)
@pytest.mark.parametrize("number", range({COUNT}))
def test_nothing(duolog_cluster, number):
    assert duolog_cluster.bootstrap_servers
"""
REPORTER: Final = """
def pytest_runtest_logreport(report):
    print(f"\\nCOST {report.nodeid} {report.duration}")
"""


def measure(directory: Path, is_isolated: bool) -> Figures:
    """Run pytest once."""
    command = [sys.executable, "-m", "pytest", "-qs", "-o", f"duolog_isolated={is_isolated}"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoFigureError(f"pytest has failed: {done.stdout[-500:]}")
    costs_us: Counter[str] = Counter()
    for name, seconds in re.findall(r"COST (\S+) (\S+)", done.stdout):
        costs_us[name] += round(float(seconds) * 1e6)
    _, *others = costs_us.values()
    return {"later": statistics.median(others) / 1e3}


def run(session: Session, _arguments: object) -> None:
    """Measure and fill the table."""
    (session.directory / "conftest.py").write_text(REPORTER)
    (session.directory / "pytest.ini").touch()
    for name, bound in ("in the process", 50), ("isolated", 100):
        for topics in ([], ["orders:1"]):
            (session.directory / "test_cost.py").write_text(TESTS.replace("TOPICS", str(topics)))
            runs = session.alternate(name, partial(measure, session.directory, bound > 50), None)
            what = f"a test {name}{', with a topic' if topics else ''}"
            session.add(runs.row(what, "ms", "later", Wanted(bound, at_most=True, absolute=True)))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    return claim("The cost of the fixture", parser(__doc__).parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
