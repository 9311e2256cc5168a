"""Claim: zkserver is faster than Apache ZooKeeper, with ZooKeeper's protocol and with its own.

    python -m bench.zk.throughput --zookeeper-classpath CLASSPATH

With ZooKeeper's protocol, 8 connections × 64 outstanding requests and znodes of 100 bytes: get
≥ 5 ×, durable set ≥ 1.5 ×, and 80 % get with 20 % set ≥ 3 × the rate of a warm Apache ZooKeeper.
One request at a time, with server and generator on the same core, so that waking a core is not
measured: get ≥ 2.5 ×, durable set ≥ 1.2 ×. The native protocol is at least as fast as ZooKeeper's.

The same generator loads both servers and checks every reply. Both servers sync every write before
its reply. The rates of both in their first seconds are also in the table.
"""

import argparse
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from tests.harness.originals import ApacheZooKeeper, measured_zookeeper
from tests.harness.processes import Daemon, zkserver

from ..common.session import Figures, Pairs, Session, Wanted, claim, parser
from . import generator, sessions
from .plan import Dialect, Jute, Kind, Native

NAMES: Final = ["zookeeper_classpath"]
SIMPLE: Final = {"get": {Kind.GET: 1}, "set": {Kind.SET: 1}}
MIXES: Final = {**SIMPLE, "mixed": generator.MIXED}
COLD_S: Final = 2.0
PINNED: Final = {0}
ONE_BY_ONE_PARTS: Final = 4
NATIVE_PARTS: Final = 10
"""Factor for the number of pairs where the difference is small. Each pair is shorter by the same
factor, because the speed of the machine changes little within a short pair."""
NO_SNAPSHOTS: Final = ("--snap-count", "1000000000")
"""Disables snapshots in the comparison of both protocols. The interval between snapshots is longer
than a measurement, so that a snapshot would affect only one protocol."""

Server = Daemon | ApacheZooKeeper


def rates(
    server: Server,
    mixes: dict[str, dict[Kind, int]],
    seconds: float,
    dialect: Dialect | None = None,
    **options: Any,
) -> Figures:
    """Measure each mix. `options` are those of `generator.run`."""
    found: Figures = {}
    load = partial(generator.run, server.port, dialect or Jute(), seconds=seconds)
    for name, mix in mixes.items():
        before_s = server.cpu_s()
        result = load(mix, **{"warmup_s": seconds / 3, **options})
        found[name] = result["ops_s"]
        found[f"{name}_p50_us"] = result["p50_us"]
        found[f"{name}_p99_us"] = result["p99_us"]
        # The server's CPU time includes the warm-up and the final check: it is an upper bound.
        found[f"{name}_cpu_us"] = (server.cpu_s() - before_s) / max(1, result["ops"]) * 1e6
    return found


def compare(session: Session, arguments: argparse.Namespace, servers: list[Server]) -> None:
    """Measure zkserver, and Apache ZooKeeper if it is the second of the servers."""

    def alternate(what: str, pairs: int, measure: Callable[[Server], Figures]) -> Pairs:
        ours, *theirs = [partial(measure, each) for each in servers]
        return session.alternate(what, ours, theirs[0] if theirs else None, pairs)

    def one_by_one(server: Server) -> Figures:
        seconds = arguments.seconds / ONE_BY_ONE_PARTS
        return rates(server, SIMPLE, seconds, connections=1, outstanding=1, keys=100)

    def all_loads(server: Server) -> Figures:
        singles = {f"single_{name}": value for name, value in one_by_one(server).items()}
        return rates(server, MIXES, arguments.seconds) | singles

    cold = alternate("cold", 1, lambda server: rates(server, SIMPLE, COLD_S, warmup_s=0))
    for server, seconds in zip(servers, (2, arguments.jvm_warmup), strict=False):
        generator.run(server.port, Jute(), generator.MIXED, seconds=seconds, warmup_s=0)
    if arguments.until_steady and not session.missing:
        names = [*MIXES, "single_get", "single_set"]
        session.warm("Apache ZooKeeper", partial(all_loads, servers[1]), names)
    warm = alternate("8 x 64", arguments.pairs, lambda each: rates(each, MIXES, arguments.seconds))
    free = alternate("1 x 1", ONE_BY_ONE_PARTS * arguments.pairs, one_by_one)
    for server in servers:
        server.pin(PINNED)
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, PINNED)  # the generator, a child process, inherits this
    try:
        pinned = alternate("pinned", ONE_BY_ONE_PARTS * arguments.pairs, one_by_one)
    finally:
        os.sched_setaffinity(0, before)
    session.add(
        warm.row("get, 8 × 64", "/s", "get", Wanted(5)),
        warm.row("durable set, 8 × 64", "/s", "set", Wanted(1.5)),
        warm.row("80 % get, 20 % set, 8 × 64", "/s", "mixed", Wanted(3)),
        pinned.row("get, 1 × 1, all on one core", "/s", "get", Wanted(2.5)),
        pinned.row("durable set, 1 × 1, all on one core", "/s", "set", Wanted(1.2)),
        free.row("get, 1 × 1", "/s", "get"),
        free.row("durable set, 1 × 1", "/s", "set"),
    )
    for name in SIMPLE:
        session.add(
            warm.row(f"{name} latency p50, 8 × 64", "µs", f"{name}_p50_us"),
            warm.row(f"{name} latency p99, 8 × 64", "µs", f"{name}_p99_us"),
            warm.row(f"{name} CPU of the server", "µs", f"{name}_cpu_us"),
        )
    session.add(cold.row("get, first 2 s", "/s", "get"), cold.row("set, next 2 s", "/s", "set"))


def run(session: Session, arguments: argparse.Namespace) -> None:
    """Measure and fill the table."""
    directory, unlimited = session.directory, ("--max-connections-per-address", "0")
    with ExitStack() as stack:
        servers: list[Server] = [stack.enter_context(zkserver(directory / "zkserver", *unlimited))]
        if not session.missing:
            apache = measured_zookeeper(arguments, directory / "java")
            servers.append(stack.enter_context(apache.run()))
            sessions.first_reply_at(servers[-1].port)
        compare(session, arguments, servers)
    with zkserver(directory / "both", *unlimited, *NO_SNAPSHOTS) as daemon:
        measure = partial(rates, daemon, SIMPLE, arguments.seconds / NATIVE_PARTS)
        native = session.alternate(
            "native and jute", partial(measure, Native()), measure, NATIVE_PARTS * arguments.pairs
        )
    session.add(
        native.row("zkserver: get, native protocol / jute", "/s", "get", Wanted(1)),
        native.row("zkserver: set, native protocol / jute", "/s", "set", Wanted(1)),
    )


def main(arguments_given: list[str] | None = None) -> int:
    """Run the benchmark and return the exit status."""
    options = parser(__doc__)
    options.add_argument(
        "--seconds",
        type=float,
        default=1,
        help="seconds per measurement; shorter for some figures (default %(default)s)",
    )
    options.add_argument(
        "--jvm-warmup",
        type=float,
        default=20,
        help="seconds of load before Apache ZooKeeper is measured (default %(default)s)",
    )
    options.add_argument(
        "--until-steady",
        action="store_true",
        help="continue that warm-up with all loads until their rates have stopped rising",
    )
    options.set_defaults(pairs=15)
    arguments = options.parse_args(arguments_given)
    return claim("zkserver and Apache ZooKeeper", arguments, NAMES, run)


if __name__ == "__main__":
    sys.exit(main())
