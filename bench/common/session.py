"""One run of a benchmark: options, alternating measurements, the table, and stored results.

Both systems are measured alternately (A B B A A B ...), and the result is the median of the ratios
of these pairs. Figures from different runs are never compared.
"""

import argparse
import json
import math
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, Self

from tests.harness import originals
from tests.harness.processes import NoFigureError

from . import machine
from .slow_disk import REAL, SlowDisk, parse_disk

HERE: Final = Path(__file__).resolve().parents[1]
RESULTS: Final = HERE / "results"
MIN_WARM_S: Final = 60
"""Kafka's rate can stay level for 20 s and then double, when its compiler has caught up."""
Figures = dict[str, float]
"""The results of one measurement by name."""
Measure = Callable[[], Figures]


class Wanted(NamedTuple):
    """The bound of a claim: a ratio to the original system, or an absolute value."""

    bound: float
    at_most: bool = False
    absolute: bool = False

    def __str__(self) -> str:
        return f"{'≤' if self.at_most else '≥'} {self.bound:g}{'' if self.absolute else ' ×'}"

    def holds(self, value: float) -> bool:
        """Whether a value meets the bound."""
        return value <= self.bound if self.at_most else value >= self.bound


class Row(NamedTuple):
    """One row of the table."""

    what: str
    unit: str
    ours: list[float]
    theirs: list[float]
    """Empty without a comparison; otherwise in the same order as `ours`."""
    wanted: Wanted | None = None

    def ratios(self) -> list[float]:
        """Return the ratio of each pair."""
        if not self.theirs:
            return []
        return [a / b if b else math.inf for a, b in zip(self.ours, self.theirs, strict=True)]

    def reached(self) -> bool | None:
        """Whether the claim is met; None if there is no claim or no comparison."""
        if self.wanted is None:
            return None
        if self.wanted.absolute:
            return self.wanted.holds(statistics.median(self.ours))
        return self.wanted.holds(statistics.median(self.ratios())) if self.theirs else None


class Pairs(NamedTuple):
    """Measurements of both systems, in pairs."""

    ours: list[Figures]
    theirs: list[Figures]

    def row(
        self,
        what: str,
        unit: str,
        name: str,
        wanted: Wanted | None = None,
        *,
        theirs_name: str | None = None,
    ) -> Row:
        """Create the table row of one figure, which can have another name for the original."""
        theirs = [figures[theirs_name or name] for figures in self.theirs]
        return Row(what, unit, [figures[name] for figures in self.ours], theirs, wanted)


class WarmUp(NamedTuple):
    """The load that a JVM has had before a measurement."""

    what: str
    seconds: float
    is_steady: bool


class Session:
    """A run of one script with a scratch directory, which is deleted after success."""

    def __init__(self, title: str, arguments: argparse.Namespace, names: list[str]) -> None:
        self.title = title
        self.arguments = arguments
        self.missing = originals.missing(arguments, names)
        self.rows: list[Row] = []
        self.notes: list[str] = []
        """Remarks below the table."""
        self._warm_ups: list[WarmUp] = []
        base = Path(arguments.scratch)
        base.mkdir(parents=True, exist_ok=True)
        self.directory = Path(tempfile.mkdtemp(prefix="run-", dir=base))
        self.disk = SlowDisk(self.directory)
        self._before = machine.worth(self.directory)
        self._stamp = {
            "script": sys.argv[0].rpartition("/")[2],
            "at": time.strftime("%Y-%m-%dT%H:%M:%S%z"),
            "commit": describe_commit(),
            "disk": str(arguments.disk or REAL),
            "machine": self._before._asdict(),
        }
        print(f"# {title}\nmachine: {self._before}", flush=True)
        for each in self.missing:
            print(f"{each}; measuring only duolog", flush=True)

    def __enter__(self) -> Self:
        # Exit normally on SIGTERM, so that daemons and JVMs are stopped.
        signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if exc is None:
            shutil.rmtree(self.directory, ignore_errors=True)
        else:
            print(f"the logs remain in {self.directory}", file=sys.stderr)

    def alternate(self, what: str, ours: Measure, theirs: Measure | None, pairs: int = 0) -> Pairs:
        """Measure both systems alternately, and swap their order after each pair."""
        found = Pairs([], [])
        for number in range(pairs or self.arguments.pairs):
            sides = [("ours", ours, found.ours)]
            if theirs is not None:
                sides.append(("theirs", theirs, found.theirs))
            for side, measure, figures in sides if number % 2 == 0 else reversed(sides):
                figures.append(measure())
                self._keep({"what": what, "side": side, "pair": number, **figures[-1]})
        return found

    def warm(
        self, what: str, measure: Measure, rates: Sequence[str], jvms: int = 1, loaded_s: float = 0
    ) -> float:
        """Repeat a measurement until the figures `rates` have stopped rising, and add a note.

        Several JVMs share the cores with their compilers, so each adds to the time. `loaded_s` is
        the time for which they have had this load before. Returns the duration of the warm-up.
        """
        start, runs = time.monotonic(), list[Figures]()
        while True:
            with self.disk.behaving_as(REAL):  # a JVM that mostly waits would stay cold
                runs.append(measure())
            took_s = time.monotonic() - start
            steady = took_s >= max(MIN_WARM_S, MIN_WARM_S * jvms - loaded_s) and all(
                is_steady([each[name] for each in runs]) for name in rates
            )
            if steady or took_s >= self.arguments.max_warm * jvms:
                break
        note = f"{what} was {'steady' if steady else 'NOT STEADY'} after {took_s:.0f} s"
        for name in rates if len(runs) >= 3 else ():
            medians = _thirds([each[name] for each in runs])
            note += f"; {name} by thirds: " + " → ".join(f"{each:,.0f}" for each in medians)
        self.notes.append(note)
        self._warm_ups.append(WarmUp(what, took_s, steady))
        return took_s

    def add(self, *rows: Row) -> None:
        """Add rows to the table."""
        self.rows += rows

    def report(self) -> int:
        """Print and store the table. Return the exit status, which is 1 if a claim is not met."""
        after = machine.worth(self.directory)
        print("\n" + table(self.rows))
        for note in self.notes:
            print(f"- {note}")
        print(f"machine before: {self._before}\nmachine after:  {after}", flush=True)
        for row in self.rows:
            self._keep(
                {
                    "row": row.what,
                    "unit": row.unit,
                    "ours": statistics.median(row.ours),
                    "theirs": statistics.median(row.theirs) if row.theirs else None,
                    "ratio": statistics.median(row.ratios()) if row.theirs else None,
                    "wanted": str(row.wanted) if row.wanted else None,
                    "reached": row.reached(),
                }
            )
        if self.arguments.save:
            self._save(self.arguments.save, after)
        is_short = any(row.reached() is False for row in self.rows)
        return int(is_short and not self.arguments.no_claims)

    def _save(self, path: Path, after: machine.Worth) -> None:
        saved = {
            "at": self._stamp["at"],
            "commit": self._stamp["commit"],
            "machine": [self._before._asdict(), after._asdict()],
            "warm_ups": [each._asdict() for each in self._warm_ups],
            "rows": [
                {"what": row.what, "unit": row.unit, "ours": row.ours, "theirs": row.theirs}
                for row in self.rows
            ],
        }
        path.write_text(json.dumps(saved) + "\n")

    def _keep(self, line: dict[str, object]) -> None:
        RESULTS.mkdir(exist_ok=True)
        with (RESULTS / "results.jsonl").open("a") as file:
            file.write(json.dumps(self._stamp | line) + "\n")


def is_steady(rates: Sequence[float]) -> bool:
    """Whether the last third of the runs is at most 3 % faster than the third before it."""
    return len(rates) >= 6 and (medians := _thirds(rates))[2] <= 1.03 * medians[1]


def _thirds(rates: Sequence[float]) -> list[float]:
    count = len(rates) // 3
    parts = rates[: -2 * count], rates[-2 * count : -count], rates[-count:]
    return [statistics.median(each) for each in parts]


def claim(
    title: str,
    arguments: argparse.Namespace,
    names: list[str],
    run: Callable[[Session, argparse.Namespace], int | None],
    needed: Sequence[str] = (),
) -> int:
    """Run a script. The exit status is 0 if all claims are met, 1 if not, 2 without a result.

    `names` contains the original systems to compare with, and `needed` those that are required.
    `run` fills the table, or returns the exit status itself.
    """
    try:
        with Session(title, arguments, names) as session:
            if originals.missing(arguments, needed):
                return 2
            with ExitStack() as stack:
                if arguments.disk:
                    session.notes.append(f"an imitated disk delays each sync: {arguments.disk}")
                    stack.enter_context(session.disk.preloaded())
                    stack.enter_context(session.disk.behaving_as(arguments.disk))
                status = run(session, arguments)
            return session.report() if status is None else status
    except (NoFigureError, OSError) as error:
        print(f"no result: {error}", file=sys.stderr)
        return 2


def parser(doc: str | None) -> argparse.ArgumentParser:
    """Create a parser with the options of all scripts."""
    made = argparse.ArgumentParser(
        description=doc, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    made.add_argument(
        "--pairs", type=int, default=3, help="number of measured pairs (default %(default)s)"
    )
    made.add_argument(
        "--scratch",
        default=str(HERE / "build" / "scratch"),
        help="directory for data, on a real disk instead of tmpfs (default %(default)s)",
    )
    made.add_argument(
        "--max-warm",
        type=float,
        default=150,
        help="maximum warm-up of each JVM for one load, in s (default %(default)s)",
    )
    made.add_argument(
        "--disk",
        type=parse_disk,
        metavar="MS[-serial]",
        help="add this time to each sync of the servers' processes; serial syncs take turns",
    )
    made.add_argument("--no-claims", action="store_true", help="succeed if a claim is not met")
    made.add_argument(
        "--save", type=Path, metavar="FILE", help="write the pairs of each row to a JSON file"
    )
    originals.add_options(made)
    return made


def table(rows: list[Row]) -> str:
    """Format the table as Markdown with aligned columns."""
    cells: list[tuple[str, ...]] = [("", "unit", "ours", "theirs", "ratio (range)", "wanted", "")]
    cells += [_cells(row) for row in rows]
    widths = [max(len(line[column]) for line in cells) for column in range(len(cells[0]))]
    lines = [_line(line, widths) for line in cells]
    lines.insert(1, _line(tuple("-" * width for width in widths), widths))
    return "\n".join(lines)


def _line(cells: tuple[str, ...], widths: list[int]) -> str:
    padded = [cell.ljust(width) for cell, width in zip(cells, widths, strict=True)]
    return f"| {' | '.join(padded)} |"


def _cells(row: Row) -> tuple[str, ...]:
    ratios = row.ratios()
    spread = (
        f"{statistics.median(ratios):.2f} ({min(ratios):.2f}–{max(ratios):.2f})" if ratios else "–"
    )
    verdict = {None: "", True: "reached", False: "SHORT"}[row.reached()]
    return (
        row.what,
        row.unit,
        _number(statistics.median(row.ours)),
        _number(statistics.median(row.theirs)) if row.theirs else "–",
        spread,
        str(row.wanted) if row.wanted else "",
        verdict,
    )


def _number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def describe_commit(directory: Path = HERE) -> str:
    """Name the measured commit, with "-dirty" if a tracked file differs from it.

    The output of `publish` doesn't count, or each script would make the next one's commit dirty.
    """

    def git(*words: str) -> str:
        command = ["git", *words]
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        return done.stdout.strip()

    commit = git("describe", "--always") or "unknown"
    without_output = [":/", ":!published", ":!README.md", ":!ratios.svg"]
    changes = git("status", "--porcelain", "--untracked-files=no", "--", *without_output)
    return f"{commit}-dirty" if changes else commit
