"""The claim about the cost of the pytest fixture.

    python -m bench.fixture

- A test after the first costs at most 50 ms with the servers in its process, and at most 100 ms
  with `isolated=True`.

The cost is that of pytest's setup and teardown of `duolog_cluster`, without and with a topic: the
median of the tests of a run, except the first.
"""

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
TESTS: Final = """
import pytest

@pytest.mark.duolog(topics={topics})
@pytest.mark.parametrize("number", range({count}))
def test_nothing(duolog_cluster, number):
    assert duolog_cluster.bootstrap_servers
"""
REPORTER: Final = """
def pytest_runtest_logreport(report):
    print(f"\\nCOST {report.nodeid} {report.duration}")
"""


def costs_ms(directory: Path, topics: list[str], count: int, is_isolated: bool) -> list[float]:
    """Run pytest once, and return the cost of each test."""
    directory.mkdir(exist_ok=True)
    (directory / "conftest.py").write_text(REPORTER)
    (directory / "pytest.ini").write_text(f"[pytest]\n{'duolog_isolated=true' * is_isolated}")
    (directory / "test_cost.py").write_text(TESTS.format(topics=topics, count=count))
    command = [sys.executable, "-m", "pytest", "-qs"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoFigureError(f"pytest has failed: {done.stdout[-500:]}")
    costs_us: Counter[str] = Counter()
    for name, seconds in re.findall(r"COST (\S+) (\S+)", done.stdout):
        costs_us[name] += round(float(seconds) * 1e6)
    return [each / 1e3 for each in costs_us.values()]


def measure(directory: Path, topics: list[str], is_isolated: bool) -> Figures:
    """Return the costs of the first and of the later tests."""
    first, *others = costs_ms(directory, topics, COUNT, is_isolated)
    return {"first": first, "later": statistics.median(others)}


def run(session: Session, _arguments: object) -> None:
    """Measure and fill the table."""
    for name, bound in ("in the process", 50), ("isolated", 100):
        for topics in ([], ["orders:1"]):
            once = partial(measure, session.directory, topics, bound > 50)
            runs = session.alternate(name, once, None)
            what = f"test {name}{', with a topic' if topics else ''}"
            wanted = Wanted(bound, at_most=True, absolute=True)
            session.add(runs.row(f"first {what}", "ms", "first"))
            session.add(runs.row(f"later {what}", "ms", "later", wanted))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    return claim("The cost of the fixture", parser(__doc__).parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
