"""Claim: a failed leader interrupts writes for a shorter time than with Apache ZooKeeper.

    python -m bench.zk.outage --zookeeper-classpath CLASSPATH
    python -m bench.zk.outage --no-election 30

Both ensembles have three servers and default settings. One session writes 100 bytes every
millisecond through a follower while the leader is killed (SIGKILL) or suspended (SIGSTOP). The
result is the longest time between two acknowledgements: ≤ 0.3 s after a kill and ≤ 3 s after a
suspension, as medians. No acknowledged write may be lost.

`--no-election MINUTES` loads all servers of a zkserver ensemble while other processes use every
core. The leader must not change.
"""

import argparse
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from functools import partial
from typing import Final

from tests.harness.ensembles import Ensemble, Zkserver
from tests.harness.originals import measured_zookeeper
from tests.harness.processes import Process
from tests.harness.servers import NOT_SERVING, free_places

from ..common.session import Figures, Measure, Session, Wanted, claim, parser
from . import generator, sessions
from .generator import GeneratorError
from .plan import Jute

SERVERS: Final = 3
BEFORE_S: Final = 2
"""Duration of the writes before the signal."""
AFTER_S: Final = {"kill": (4, 4), "stop": (8, 16)}
"""Duration of the writes after the signal, for zkserver and for Apache ZooKeeper."""
SIGNALS: Final = {"kill": signal.SIGKILL, "stop": signal.SIGSTOP}
PART_S: Final = 20
"""Duration of one part of the load with `--no-election`, which ends with a check of all writes."""
LOOK_S: Final = 0.5


def cores() -> int:
    """Return the number of cores that this process can use."""
    return len(os.sched_getaffinity(0))


def outage(ensemble: Ensemble, how: str, seconds_after: float) -> Measure:
    """Measure the outage after a failure of the leader, and restore the server afterwards."""

    def measure() -> Figures:
        leader = ensemble.leader()
        ports = [each.port for each in ensemble.servers if each is not leader]
        fail = partial(leader.send_signal, SIGNALS[how])
        found = sessions.outage(ports, fail, BEFORE_S, seconds_after)
        if how == "kill":
            leader.kill()  # returns when the process has ended
            leader.start()
        else:
            leader.send_signal(signal.SIGCONT)
        ensemble.wait_until_serving()
        return found

    return measure


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    with ExitStack() as stack:
        ours = Ensemble(Zkserver, session.directory / "ours", free_places(SERVERS))
        stack.enter_context(ours)
        theirs = None
        if not session.missing:
            maker = partial(measured_zookeeper, arguments)
            theirs = Ensemble(maker, session.directory / "theirs", free_places(SERVERS))
            stack.enter_context(theirs)
        for how, title, bound in (
            ("kill", "leader killed: no write for", 0.3),
            ("stop", "leader suspended: no write for", 3.0),
        ):
            ours_s, theirs_s = AFTER_S[how]
            found = session.alternate(
                how,
                outage(ours, how, ours_s),
                None if theirs is None else outage(theirs, how, theirs_s),
            )
            session.add(
                found.row(title, "s", "gap_s", Wanted(bound, at_most=True, absolute=True)),
                found.row("  writes with an unknown result", "", "unknown"),
            )


class Watcher(threading.Thread):
    """Polls which server leads."""

    def __init__(self, ensemble: Ensemble) -> None:
        super().__init__(name="watcher", daemon=True)
        self._ensemble = ensemble
        self.ended = threading.Event()
        self.seen: list[tuple[float, int, int]] = []
        """(seconds since the start, leader, epoch) after each change."""
        self.silent = 0
        """Number of polls in which a server did not answer in time or did not serve."""
        self.looks = 0

    def run(self) -> None:
        """Poll until `ended` is set."""
        began = time.monotonic()
        while not self.ended.wait(LOOK_S):
            for each in self._ensemble.servers:
                glance = each.glance()
                self.looks += 1
                self.silent += glance == NOT_SERVING
                if glance.mode == "leader":
                    now = each.server_id, glance.epoch
                    if not self.seen or self.seen[-1][1:] != now:
                        self.seen.append((time.monotonic() - began, *now))


def without_election(session: Session, arguments: argparse.Namespace) -> int:
    """Load all servers for some minutes. The exit status is 1 if there was an election."""
    flags = ("--snap-count", "1000000000") if arguments.no_snapshots else ()
    with ExitStack() as stack:
        ensemble = Ensemble(
            partial(Zkserver, flags=flags), session.directory / "ours", free_places(SERVERS)
        )
        stack.enter_context(ensemble)
        for number in range(arguments.spinning):
            command = [sys.executable, "-c", "while True: pass"]
            stack.enter_context(Process(command, session.directory / f"spinning-{number}"))
        watcher = Watcher(ensemble)
        watcher.start()
        deadline = time.monotonic() + 60 * arguments.no_election
        problem, operations, began = "", 0.0, time.monotonic()
        busy = _cpu_s(ensemble)
        while time.monotonic() < deadline and not problem:
            loads = [_Load(each.port) for each in ensemble.servers]
            for load in loads:
                load.join()
                operations += load.operations
                problem = problem or load.problem
        took = time.monotonic() - began
        watcher.ended.set()
        watcher.join()
        used = (_cpu_s(ensemble) - busy) / took
    elections = len(watcher.seen) - 1
    print(
        f"{took / 60:.1f} minutes, {operations:,.0f} operations, servers on {used:.2f} of "
        f"{cores()} cores: {elections} elections {watcher.seen}; {watcher.silent} of "
        f"{watcher.looks} polls without an answer"
    )
    if problem:
        print(f"the load failed: {problem}")
    return 1 if elections or problem else 0


class _Load(threading.Thread):
    """The part of the load that uses one server."""

    def __init__(self, port: int) -> None:
        super().__init__(name=f"load {port}", daemon=True)
        self._port = port
        self.operations = 0.0
        self.problem = ""
        self.start()

    def run(self) -> None:
        try:
            found = generator.run(
                self._port, Jute(), generator.MIXED, seconds=PART_S, warmup_s=0, patience_s=120
            )
            self.operations = found["ops_s"] * PART_S
        except (GeneratorError, subprocess.SubprocessError) as error:
            self.problem = str(error)


def _cpu_s(ensemble: Ensemble) -> float:
    return sum(each.cpu_s() for each in ensemble.servers)


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--no-election",
        type=float,
        metavar="MINUTES",
        help="load an ensemble of zkservers and all cores for this time",
    )
    options.add_argument("--no-snapshots", action="store_true", help="with --no-election")
    options.add_argument(
        "--spinning",
        type=int,
        default=cores(),
        help="number of processes that use one core each, with --no-election (default %(default)s)",
    )
    options.set_defaults(pairs=10)
    arguments = options.parse_args(arguments_given)
    title = "An ensemble that loses its leader"
    if arguments.no_election:
        return claim(title, arguments, [], without_election)
    names = ["zookeeper_classpath"]
    return claim(title, arguments, names, run)


if __name__ == "__main__":
    sys.exit(main())
