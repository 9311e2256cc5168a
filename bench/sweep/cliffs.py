"""Claim: no load is a cliff, at which our ratio to the peer is below a third of the usual one.

    python -m bench.sweep.cliffs [--only PATTERN ...] [--forms PATTERN ...] [--plot]

The peers are confluent-kafka and kazoo, on the same kbroker and zkserver. The broker has
`durability=replicated`. Both producers must also keep 70 % of their usual rate at 100 partitions,
and a third at 1,000.
"""

import argparse
import shutil
import statistics
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from fnmatch import fnmatch
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from ..common.session import RESULTS, Row, Session, Wanted, claim, parser
from . import kafka_forms as kafka
from . import zk_forms as zk
from .plot import CLIFF_SHARE, Ratios, draw
from .points import KAFKA_AXES, USUAL, ZK_AXES, Point, points

PLOT: Final = RESULTS / "sweep.svg"
KEPT_SHARES: Final = {"partitions=100": 0.7, "partitions=1000": 1 / 3}
Rate = Callable[[Any], float]


class Job(NamedTuple):
    """The forms of our client that do the same work as the peer."""

    peer: Rate
    forms: dict[str, Rate]
    prepare: Callable[[Any], object] = bool


class Subject(NamedTuple):
    """One server with its loads and jobs."""

    title: str
    axes: dict[str, tuple[Any, ...]]
    load_of: Callable[[Point, Path, float], AbstractContextManager[Any]]
    jobs: list[Job]


def _sending(name: str, *, waits: bool) -> Job:
    forms: dict[str, Rate] = {
        f"asyncio {name}": partial(kafka.asyncio_send, waits=waits),
        f"blocking {name}": partial(kafka.blocking_send, waits=waits),
    }
    return Job(partial(kafka.their_send, waits=waits), forms)


def _reading() -> Job:
    forms: dict[str, Rate] = {}
    for form in ("for", "getmany", "run"):
        forms[f"asyncio {form}"] = partial(kafka.asyncio_read, form=form)
    for form in ("for", "run", "batches"):
        forms[f"blocking {form}"] = partial(kafka.blocking_read, form=form)
    return Job(kafka.their_read, forms, kafka.fill)


def _requesting(job: str) -> Job:
    forms: dict[str, Rate] = {
        f"asyncio {job}": partial(zk.asyncio_rate, job=job),
        f"blocking {job}": partial(zk.blocking_rate, job=job),
    }
    return Job(partial(zk.their_rate, job=job), forms)


SUBJECTS: Final = (
    Subject(
        "Producers and consumers, as multiples of confluent-kafka's rate",
        KAFKA_AXES,
        kafka.load_of,
        [_sending("send", waits=False), _sending("send_and_wait", waits=True), _reading()],
    ),
    Subject(
        "ZkClient, as multiples of kazoo's rate",
        ZK_AXES,
        zk.load_of,
        [_requesting(each) for each in ("get", "set", "get_children")],
    ),
)


def _is_chosen(name: str, patterns: list[str]) -> bool:
    return any(fnmatch(name, each) for each in patterns)


def _chosen_jobs(subject: Subject, patterns: list[str]) -> list[Job]:
    jobs = []
    for job in subject.jobs:
        forms = {name: rate for name, rate in job.forms.items() if _is_chosen(name, patterns)}
        if forms:
            jobs.append(job._replace(forms=forms))
    return jobs


def _measure(job: Job, load: object, pair_count: int) -> dict[str, Row]:
    """The peer and the forms take turns, and their order changes after each round."""
    job.prepare(load)
    sides = {"peer": job.peer, **job.forms}
    rates: dict[str, list[float]] = {name: [] for name in sides}
    for number in range(pair_count):
        for name in reversed(sides) if number % 2 else sides:
            rates[name].append(sides[name](load))
    return {form: Row(form, "/s", rates[form], rates["peer"]) for form in job.forms}


def _add_rows(session: Session, name: str, rows: dict[str, Row], usual: dict[str, Row]) -> None:
    for form, row in rows.items():
        bound = round(CLIFF_SHARE * statistics.median(usual[form].ratios()), 3)
        wanted = None if name == USUAL else Wanted(bound)
        session.add(row._replace(what=f"{name}: {form}", wanted=wanted))
        if name in KEPT_SHARES and form.endswith(" send"):
            kept = Wanted(round(KEPT_SHARES[name], 3))
            session.add(Row("  to its usual rate", "/s", row.ours, usual[form].ours, kept))


def _sweep(session: Session, subject: Subject, jobs: list[Job]) -> Ratios:
    arguments = session.arguments
    ratios: Ratios = {}
    usual: dict[str, Row] = {}
    for name, point in points(subject.axes):
        if name != USUAL and not _is_chosen(name, arguments.only):
            continue
        rows: dict[str, Row] = {}
        (directory := session.directory / "point").mkdir()
        with subject.load_of(point, directory, arguments.seconds) as load:
            for job in jobs:
                rows |= _measure(job, load, arguments.pairs)
        shutil.rmtree(directory)
        usual = usual or rows
        _add_rows(session, name, rows, usual)
        ratios[name] = {form: statistics.median(row.ratios()) for form, row in rows.items()}
        print(f"{name:16}", *[f"{each:6.2f}" for each in ratios[name].values()], flush=True)
    return ratios


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    grids = {}
    for subject in SUBJECTS:
        if jobs := _chosen_jobs(subject, arguments.forms):
            print(", ".join(form for job in jobs for form in job.forms), flush=True)
            grids[subject.title] = _sweep(session, subject, jobs)
    if arguments.plot:
        RESULTS.mkdir(exist_ok=True)
        PLOT.write_text(draw(grids))


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument("--only", nargs="+", default=["*"], help="loads, such as 'partitions=*'")
    options.add_argument("--forms", nargs="+", default=["*"], help="forms, such as 'blocking *'")
    options.add_argument("--seconds", type=float, default=0.5, help="duration of a measurement")
    options.add_argument("--plot", action="store_true", help=f"draw {PLOT}")
    return claim("The sweep", options.parse_args(arguments_given), [], run)


if __name__ == "__main__":
    sys.exit(main())
