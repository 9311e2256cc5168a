"""Runs the sweep. The exit status is 1 after harm to data, or a failure or hang that recurs.

The brokers are those of the Python that runs this module, so the `.venv` of another checkout tests
that release.
"""

import argparse
import logging
import re
import shlex
import sys
import time
from collections import Counter
from typing import Final

import uvloop

from duolog_cluster.testing.faults import exchange, interceptor
from duolog_cluster.testing.observation import partitions

from .cases import Result, Sweep
from .clients import CLIENTS
from .injection import Case

_PROGRAMS: Final = ("produce", "transform", "consume")
_SWEPT: Final = [name for name, client in CLIENTS.items() if not client.loses_retried_records]
_SHOWN_LINES: Final = 600
_MAX_MISSED_SHARE: Final = 0.05
_TOLERATED_MISSES: Final = 10
"""Number of further misses, because a short sweep on a busy machine can exceed that share."""


class _Report:
    """Prints the violations as they occur, and counts the cases."""

    def __init__(self, title: str, *, shows_traces: bool) -> None:
        self._title = title
        self._shows_traces = shows_traces
        self.counts: Counter[str] = Counter(cases=0, missed=0, known=0, rare=0, violations=0)

    def add(self, result: Result) -> None:
        if result.case is not None:
            self.counts["cases" if result.has_hit else "missed"] += 1

        case = str(result.case or "without a fault")
        bugs = [result.run.known_bug(violation) for violation in result.violations]
        kind = "rare" if result.is_rare else "violations"
        unknown = "rare (did not recur)" if result.is_rare else "VIOLATION"
        for bug, violation in zip(bugs, result.violations, strict=True):
            verdict = f"known ({bug.name})" if bug else unknown
            print(f"{verdict} {self._title} {case}: {violation}", flush=True)
        if bugs:
            self.counts["known" if all(bugs) else kind] += 1
        if not all(bugs) and result.case is not None:
            client, program = self._title.split()
            only = shlex.quote(f"^{re.escape(case)}$")
            print(f"  repeat with: python -m {__package__} --clients {client}", end=" ")
            print(f"--programs {program} --only {only} --repeat 5")
        if self._shows_traces or not all(bugs):
            print("", *result.run.trace[:_SHOWN_LINES], sep="\n    ", flush=True)


def _summary(counts: Counter[str]) -> str:
    return (
        f"{counts['cases']} cases, {counts['violations']} with violations, {counts['known']} with "
        f"known bugs, {counts['rare']} with rare failures; {counts['missed']} more missed their "
        "position or were too slow"
    )


def has_failed(counts: Counter[str]) -> bool:
    """Return whether a sweep has found a violation, or has tested too little."""
    missed_limit = _TOLERATED_MISSES + _MAX_MISSED_SHARE * counts["cases"]
    return counts["violations"] > 0 or counts["cases"] == 0 or counts["missed"] > missed_limit


async def _sweep(client: str, options: argparse.Namespace) -> Counter[str]:
    def select(cases: list[Case]) -> list[Case]:
        pattern = "|".join(options.only)
        return [case for case in cases if re.search(pattern, str(case))] * options.repeat

    total: Counter[str] = Counter()
    sweep = Sweep(CLIENTS[client], options.jobs)
    async with sweep.started():
        for program in options.programs:
            if not CLIENTS[client].runs(program):
                continue

            title = f"{client} {program}"
            report = _Report(title, shows_traces=options.trace)
            started_s = time.monotonic()
            await sweep.run_program(program, select, report.add)
            seconds = time.monotonic() - started_s
            print(f"== {title}: {_summary(report.counts)}; {seconds:.0f} s", flush=True)
            total.update(report.counts)
    return total


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", nargs="+", choices=_SWEPT, default=_SWEPT)
    parser.add_argument("--programs", nargs="+", choices=_PROGRAMS, default=_PROGRAMS)
    parser.add_argument("--only", nargs="+", default=[], help="regular expressions for cases")
    parser.add_argument("--repeat", type=int, default=1, help="runs of each case")
    parser.add_argument("--jobs", type=int, default=16, help="cases at a time")
    parser.add_argument(
        "--trace", action="store_true", help="print the requests of clean cases too"
    )
    options = parser.parse_args()
    logging.disable()

    # Many cases wait at once, so the test kit's quick polls would take most of the CPU time.
    exchange.POLL_SECONDS = interceptor.POLL_SECONDS = partitions.POLL_SECONDS = 0.1

    total: Counter[str] = Counter()
    for client in options.clients:
        total.update(uvloop.run(_sweep(client, options)))
    print(f"== in all: {_summary(total)}")
    return int(has_failed(total))


if __name__ == "__main__":
    sys.exit(main())
