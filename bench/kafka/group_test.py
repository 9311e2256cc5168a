"""The claim about a whole test: start a cluster, produce, consume in a group, commit, stop.

    python -m bench.kafka.group_test --checkout DIRECTORY

- The servers' share is at most half of that in release 0.2.0, of which DIRECTORY is a checkout
  with its `.venv`.

The share is the sum of the start, the stop, and the time in which the broker has a request other
than a fetch. The first test of each process imports the modules and is not counted.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import Final

from tests.harness.processes import NoFigureError

from ..common.session import Figures, Measure, Session, Wanted, claim, parser

DRIVER: Final = Path(__file__).with_name("group_test_driver.py")


@contextmanager
def driver(python: str, library: str) -> Iterator[Measure]:
    """Start a process, and yield a function that runs one test in it."""
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [python, "-P", DRIVER, library], stdin=pipe, stdout=pipe, text=True
    ) as process:

        def measure() -> Figures:
            assert process.stdout is not None
            print(file=process.stdin, flush=True)
            if line := process.stdout.readline():
                return dict(json.loads(line))
            raise NoFigureError(f"the test with {library} has failed in {python}")

        measure()
        yield measure


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    other = f"{arguments.checkout}/.venv/bin/python"
    for library in ("aiokafka", "confluent-kafka"):
        with (
            driver(sys.executable, library) as ours,
            driver(other, library) if arguments.checkout else nullcontext() as theirs,
        ):
            runs = session.alternate(library, ours, theirs)
        session.add(
            runs.row(f"whole test with {library}", "ms", "whole"),
            runs.row("  the servers' share", "ms", "servers", Wanted(0.5, at_most=True)),
            *[runs.row(f"    {name}", "ms", name) for name in ("start", "requests", "stop")],
            runs.row("  CPU time of the servers", "ms", "cpu"),
        )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("--checkout", help="directory of the release to compare with")
    options.set_defaults(pairs=9)
    return claim("A test that uses a group", options.parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
