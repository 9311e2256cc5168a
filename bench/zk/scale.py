"""Claim: a zkserver with a million znodes, or with ten thousand sessions and watchers, stays small.

    python -m bench.zk.scale --zookeeper-classpath CLASSPATH

With 1,000,000 znodes of 100 bytes, the server uses at most 700 MB of resident memory, after their
creation and after a restart. The restart takes at most 1.7 × the time of Apache ZooKeeper until the
first reply. A snapshot under load (reads and writes, 8 × 8 outstanding) delays no reply by more
than 100 ms and needs at most 20 % more memory. 10,000 idle sessions need at most 150 MB. A change
that 10,000 sessions watch reaches all of them in at most the time of Apache ZooKeeper. Every
reply is checked.
"""

import argparse
import statistics
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final, Self

from tests.harness.originals import ApacheZooKeeper, measured_zookeeper
from tests.harness.processes import Daemon, zkserver

from ..common.session import Figures, Pairs, Session, Wanted, claim, parser
from . import generator, sessions
from .generator import GeneratorError
from .plan import Jute, encode_tree

NAMES: Final = ["zookeeper_classpath"]
OUTSTANDING: Final = 512
IDLE_S: Final = 5
WATCH_ROUNDS: Final = 10
FLAGS: Final = (
    "--max-connections-per-address",
    "0",
    "--max-connections",
    "0",
    "--max-unknown-connections",
    "1024",
    "--http-port",
    "0",
    "--admin-snapshot",
    "--admin-snapshot-interval-ms",
    "0",
)
Server = Daemon | ApacheZooKeeper
Start = Callable[[Path], Server]


class Scale:
    """One kind of server under each of the loads, always with a new directory."""

    def __init__(
        self,
        arguments: argparse.Namespace,
        directory: Path,
        start: Start,
        plans: tuple[bytes, bytes],
    ) -> None:
        self._creates, self._reads = plans
        self._arguments = arguments
        self._directory = directory
        self._start = start

    def measure(self) -> Figures:
        """Measure all figures that both servers have."""
        found = self._million()
        with self._start(self._directory / "sessions") as server:
            found |= self._sessions(server)
        return found

    def _million(self) -> Figures:
        count, data = self._arguments.znodes, self._directory / "million"
        found: Figures = {}
        with self._start(data) as server:
            sessions.first_reply_at(server.port)
            found["empty_mb"] = server.rss_mb()
            created = generator.run_plan(server.port, self._creates, OUTSTANDING)
            found["creates"] = count / created["setup_s"]
            found["created_mb"] = server.rss_mb()
            if isinstance(server, Daemon):
                found |= self._snapshot_under_load(server)
            server.kill()
        begun = time.monotonic()
        with self._start(data) as server:
            found["restart_s"] = sessions.first_reply_at(server.port) - begun
            found["restarted_mb"] = server.rss_mb()
            read = generator.run_plan(server.port, self._reads, OUTSTANDING)
            found["reads"] = count / read["verify_s"]
            found["read_mb"] = server.rss_mb()
        return found

    def _snapshot_under_load(self, server: Daemon) -> Figures:
        """Take a snapshot during a load, and measure the slowest reply."""
        load = partial(generator.run, server.port, Jute(), generator.MIXED, outstanding=8)
        # A snapshot that the creates have caused could outlast both measurements.
        server.wait_for(lambda: not is_taking_snapshot(server), sessions.PATIENCE_S)
        quiet = load(seconds=4)
        before_mb = server.rss_mb()
        with Snapshot(server) as snapshot:
            loaded = load(seconds=10)
        return {
            "quiet_max_ms": quiet["max_us"] / 1000,
            "loaded_max_ms": loaded["max_us"] / 1000,
            "snapshot_memory": snapshot.peak_mb / before_mb,
        }

    def _sessions(self, server: Server) -> Figures:
        sessions.first_reply_at(server.port)
        before_mb, begun = server.rss_mb(), time.monotonic()
        with sessions.many_sessions(server.port, self._arguments.sessions) as links:
            found = {"connect_s": time.monotonic() - begun}
            time.sleep(IDLE_S)
            found["sessions_mb"] = server.rss_mb() - before_mb
            times = [sessions.notified_s(server.port, links) for _ in range(WATCH_ROUNDS)]
        return found | {"watch_ms": 1000 * statistics.median(times)}


def is_taking_snapshot(server: Daemon) -> bool:
    """Return whether the server's log has a snapshot that has not ended."""
    log = server.log.read_text()
    return log.rfind("snapshot_begun") > log.rfind("snapshot_taken")


class Snapshot:
    """Requests a snapshot after two seconds, and measures the server's memory meanwhile."""

    def __init__(self, server: Daemon) -> None:
        self._server = server
        self._done = threading.Event()
        self._failure: OSError | None = None
        self.peak_mb = 0.0
        """Maximum resident memory of the server."""
        self._threads = [threading.Thread(target=each) for each in (self._ask, self._look)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._done.set()
        for thread in self._threads:
            thread.join()
        if self._failure is not None:
            raise GeneratorError(f"no snapshot was taken: {self._failure}")

    def _ask(self) -> None:
        time.sleep(2)
        port = self._server.address["http_port"]
        url = f"http://127.0.0.1:{port}/commands/snapshot"
        request = urllib.request.Request(url, method="POST")
        self._failure = TimeoutError("the server was always taking another one")
        while not self._done.is_set():
            try:
                urllib.request.urlopen(request, timeout=60).close()
            except urllib.error.HTTPError as error:
                if error.code != HTTPStatus.CONFLICT:
                    self._failure = error
                    return
                self._done.wait(0.1)  # the server is taking a snapshot itself
            except OSError as error:
                self._failure = error
                return
            else:
                self._failure = None
                return

    def _look(self) -> None:
        while not self._done.wait(0.02):
            self.peak_mb = max(self.peak_mb, self._server.rss_mb())


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""

    def ours(data: Path) -> Server:
        return zkserver(data, *FLAGS)

    def theirs(data: Path) -> Server:
        server = measured_zookeeper(arguments, data)
        server.settings["maxSessionTimeout"] = sessions.IDLE_TIMEOUT_MS
        return server.start()

    sessions.allow_many_files()
    plans = encode_tree(Jute(), arguments.znodes)
    runs = 0

    def on(start: Start) -> Callable[[], Figures]:
        def measure() -> Figures:
            nonlocal runs
            runs += 1
            directory = session.directory / f"run-{runs}"
            directory.mkdir()
            return Scale(arguments, directory, start, plans).measure()

        return measure

    pairs = session.alternate("scale", on(ours), None if session.missing else on(theirs))
    alone = Pairs(pairs.ours, [])
    session.add(
        pairs.row("resident, empty", "MB", "empty_mb"),
        pairs.row("creates", "/s", "creates"),
        pairs.row("resident, created", "MB", "created_mb"),
        alone.row("resident, created", "MB", "created_mb", Wanted(700, True, True)),
        alone.row("resident after a restart", "MB", "restarted_mb", Wanted(700, True, True)),
        pairs.row("kill -9 to the first answer", "s", "restart_s", Wanted(1.7, True)),
        pairs.row("resident after reading all znodes", "MB", "read_mb"),
        alone.row("slowest reply, no snapshot", "ms", "quiet_max_ms"),
        alone.row("slowest reply, snapshot", "ms", "loaded_max_ms", Wanted(100, True, True)),
        alone.row("memory of a snapshot", "×", "snapshot_memory", Wanted(1.2, True, True)),
        pairs.row("idle sessions, in total", "MB", "sessions_mb"),
        alone.row("idle sessions, in total", "MB", "sessions_mb", Wanted(150, True, True)),
        pairs.row("a set reaches its watchers", "ms", "watch_ms", Wanted(1, True)),
    )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--znodes", type=int, default=1_000_000, help="number of znodes (default %(default)s)"
    )
    options.add_argument(
        "--sessions", type=int, default=10_000, help="number of sessions (default %(default)s)"
    )
    options.set_defaults(pairs=1)
    arguments = options.parse_args(arguments_given)
    return claim("zkserver and Apache ZooKeeper, scale", arguments, NAMES, run)


if __name__ == "__main__":
    sys.exit(main())
