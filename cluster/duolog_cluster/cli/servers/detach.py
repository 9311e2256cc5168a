"""`duolog up --detach`: start a cluster in the background, or find the one that already runs.

The command forks, and the child does the work of an ordinary `duolog up`. The command asks it for
its addresses until it is ready, exactly as a repeated command does.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

from duolog_runtime.problems import UsageError
from duolog_runtime.system.background import fork_into_background
from duolog_runtime.system.private_sockets import serve_privately
from duolog_runtime.system.processes import share_lock_with_guards

from ...launch.processes import METADATA_LOST
from ..interrupts import on_interrupt
from .announcement import Announcement
from .detached_state import (
    POLL_SECONDS,
    STATUS,
    STOP,
    WAIT_SECONDS,
    ClusterRecord,
    DetachedCluster,
    add_cluster,
    listed_clusters,
)
from .launch_options import LaunchOptions
from .launcher import say


def run_detached(
    options: LaunchOptions, given: dict[str, Any], serve: Callable[[DetachedCluster], int]
) -> int:
    """Print the addresses of the cluster with the `given` options, and return the exit status.

    If there is no such cluster, a child process calls `serve`, and returns from here as well.
    """
    port, data = options.cluster.port, options.cluster.data
    ports = list(range(port, port + options.cluster.brokers)) if port else []
    wanted = ClusterRecord(given, ports, os.path.realpath(data) if data else "")
    while True:
        with listed_clusters() as clusters:
            cluster = _find(wanted, clusters)
            if cluster is None:
                cluster, lock = add_cluster(wanted)
                break

        # If that cluster is stopping, or its start fails, this command gets its own turn.
        if announcement := _until_ready(cluster, lambda: None):
            _require_same_options(wanted, cluster.record, announcement)
            say("the cluster is already running")
            announcement.show(as_json=options.json)
            return 0

    log = os.open(cluster.log_path, os.O_WRONLY | os.O_APPEND)
    child = fork_into_background(log, keeps_stdin=options.exits_with_stdin)
    if child:
        os.close(lock)
        return _watch_start(cluster, child, options)
    share_lock_with_guards(lock)
    status = serve(cluster)
    cluster.remove()  # after an error, the log stays until the next command
    return status


def _find(wanted: ClusterRecord, clusters: list[DetachedCluster]) -> DetachedCluster | None:
    """Return the cluster with the same options, or else one with the same port or directory."""
    same = [cluster for cluster in clusters if cluster.record.options == wanted.options]
    for cluster in same or clusters:
        has_port = not set(wanted.ports).isdisjoint(cluster.record.ports)
        has_directory = bool(wanted.data) and wanted.data == cluster.record.data
        if same or has_port or has_directory:
            return cluster
    return None


def _require_same_options(
    wanted: ClusterRecord, running: ClusterRecord, announcement: Announcement
) -> None:
    names = running.options.keys() | wanted.options.keys()
    different = sorted(x for x in names if running.options.get(x) != wanted.options.get(x))
    if different:
        port = announcement.summary["bootstrap_servers"].rpartition(":")[2]
        rule = (
            f"a cluster is already running ({running}), and differs in {', '.join(different)}: "
            f"stop it with `duolog down --port {port}`, or use another port and "
            "directory"
        )
        raise UsageError("--detach", different, rule)


def _until_ready(cluster: DetachedCluster, on_poll: Callable[[], None]) -> Announcement | None:
    """Return the cluster's addresses, or None once it has ended. Raises Error if it hangs."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not cluster.has_ended():
        answer = cluster.ask(STATUS)
        on_poll()
        if answer:
            return Announcement(**json.loads(answer))
        if answer is not None:  # the start has its own time limits
            deadline = time.monotonic() + WAIT_SECONDS
        elif time.monotonic() > deadline:
            raise cluster.stuck_error()
        time.sleep(POLL_SECONDS)
    return None


def _watch_start(cluster: DetachedCluster, child: int, options: LaunchOptions) -> int:
    """Print what `duolog up` would print during its start, and return the exit status."""

    def copy_log() -> None:
        for line in cluster.read_log():
            if options.verbose or not line.startswith("{") or METADATA_LOST in line:
                print(line, file=sys.stderr, flush=True)

    # No other process can get the child's id before `waitpid`.
    with on_interrupt(lambda: os.kill(child, signal.SIGTERM)):
        announcement = _until_ready(cluster, copy_log)
    if announcement:
        announcement.show(as_json=options.json)
        return 0

    copy_log()
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    with listed_clusters():  # this removes what the start has left
        pass
    if status not in (1, 2):  # these come with a message
        say("the cluster was stopped during its start")
    return status if status > 0 else 1


@asynccontextmanager
async def answering_commands(
    cluster: DetachedCluster, status: Callable[[], Announcement | None], stop: Callable[[], None]
) -> AsyncIterator[None]:
    """Serve the control socket. `status` returns None unless the cluster is ready."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, ValueError):
            request = await reader.readline()
            if request == STOP:
                stop()
            elif announcement := status():
                writer.write(json.dumps(announcement._asdict()).encode())

    with closing(await serve_privately(answer, cluster.socket_path)):
        yield
