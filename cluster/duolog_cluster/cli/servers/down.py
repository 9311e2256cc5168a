"""`duolog down`: stop a cluster that `duolog up --detach` has started.

It asks through the cluster's private socket and sends no signal, so it cannot hit another process.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Sequence

from duolog_runtime.problems import UsageError
from duolog_runtime.system import IS_WINDOWS

from ..common import parser
from .detached_state import POLL_SECONDS, STOP, WAIT_SECONDS, DetachedCluster, listed_clusters


def run(words: Sequence[str]) -> int:
    """Stop the cluster that the arguments select, and wait until it has ended."""
    given = _parser().parse_args(words)
    if IS_WINDOWS:
        rule = "Windows has no clusters in the background: stop `duolog up` with Ctrl-C"
        raise UsageError("down", "", rule)

    with listed_clusters() as clusters:
        chosen = clusters
    if given.port is not None:
        chosen = [each for each in chosen if given.port in each.record.ports]
    if given.data is not None:
        chosen = [each for each in chosen if os.path.realpath(given.data) == each.record.data]

    if len(chosen) > 1:
        lines = "".join(f"\n  {cluster.record}" for cluster in chosen)
        rule = f"{len(chosen)} clusters are running; choose one with --port or --data:{lines}"
        raise UsageError("--port", given.port, rule)
    if not chosen:
        print(f"no {'such ' if clusters else ''}cluster is running in the background")
        return 0
    _stop(chosen[0])
    print("stopped")
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "down",
        "Stop a cluster that was started with `duolog up --detach`, and wait until it has ended.\n"
        "This deletes its log and its temporary data, but never a --data directory.",
    )
    command.add_argument("--port", type=int, help="stop the cluster with a broker on this port")
    command.add_argument("--data", metavar="DIR", help="stop the cluster with this data directory")
    return command


def _stop(cluster: DetachedCluster) -> None:
    cluster.skip_log()
    deadline = time.monotonic() + WAIT_SECONDS
    is_asked = False
    while not cluster.has_ended():
        if time.monotonic() > deadline:
            raise cluster.stuck_error()
        is_asked = is_asked or cluster.ask(STOP) is not None  # a new cluster has no socket yet
        time.sleep(POLL_SECONDS)

    # With --chaos, the cluster reports its faults and findings at the stop.
    for line in cluster.read_log():
        if not line.startswith("{"):
            print(line, file=sys.stderr)
    with listed_clusters():  # this removes what a killed cluster has left
        pass
