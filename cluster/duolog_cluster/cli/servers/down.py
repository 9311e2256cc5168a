"""`duolog down`: stop a cluster that `duolog up --detach` has started.

It asks through the cluster's private socket and sends no signal, so it cannot hit another process.
"""

import argparse
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

from ..common import parser
from ..common.detached_selection import add_selection, select
from ..common.detached_state import (
    POLL_SECONDS,
    STOP,
    WAIT_SECONDS,
    DetachedCluster,
    listed_clusters,
)


def run(words: Sequence[str]) -> int:
    """Stop the clusters that the arguments select, and wait until they have ended."""
    given = _parser().parse_args(words)
    selection = select(given.port, given.data, is_all=given.all, is_down=True)
    running = selection.running(allows_several=given.all)
    for cluster in running:
        _stop(cluster)

    # A cluster that has crashed, even just now, has left its folder.
    folders = {cluster.folder for cluster in selection.chosen}
    with listed_clusters() as clusters:
        crashed = {cluster.folder: cluster for cluster in clusters if cluster.folder in folders}
        for cluster in crashed.values():
            with suppress(OSError):
                cluster.update(is_dismissed=True)
    emptied = [cluster for cluster in crashed.values() if cluster.has_temporary_records()]
    for cluster in crashed.values():
        cluster.remove_temporary_data()
        print(f"duolog: {cluster.crash_report()}", file=sys.stderr)
    for cluster in emptied:
        print(f"deleted the temporary records of {cluster.record}")

    for cluster in running:
        if cluster.folder not in crashed:
            print(f"stopped {cluster.record}")
    if not running and not emptied:
        print(selection.absence())
    return 0


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "down",
        "Stop the nearest cluster that was started with `duolog up --detach`, and wait until\n"
        "it has ended. This deletes its log and its temporary data, but never a --data directory\n"
        "or the log of a crash.",
    )
    add_selection(command)
    command.add_argument("--all", action="store_true", help="stop the clusters of all projects")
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
