"""Chooses the background clusters that `duolog down`, `status` and `logs` work on."""

import argparse
import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from duolog_protocol.addresses import split_address
from duolog_runtime.daemon.config import is_loopback
from duolog_runtime.settings.problems import UsageError
from duolog_runtime.system import IS_WINDOWS

from .detached_state import DetachedCluster, listed_clusters, state_directory
from .projects import known_folders, last_directory_of, remember_folder, work_tree_of

_VARIABLE: Final = "DUOLOG_BOOTSTRAP_SERVERS"


class ClusterSelection(NamedTuple):
    """The clusters that a command means, running or crashed, and all others."""

    chosen: list[DetachedCluster]
    others: list[DetachedCluster]

    def running(self, *, allows_several: bool = False) -> list[DetachedCluster]:
        """Return the chosen clusters that run. Raises UsageError if the user must pick one."""
        running = [cluster for cluster in self.chosen if cluster.is_running]
        if len(running) > 1 and not allows_several:
            lines = "".join(f"\n  {cluster.record}" for cluster in running)
            rule = f"{len(running)} clusters are running; choose one with --port or --data:{lines}"
            raise UsageError("--port", None, rule)
        return running

    def absence(self) -> str:
        """Return the message for a command that has found no running cluster."""
        lines = "".join(f"\n  {cluster.record}" for cluster in self.others if cluster.is_running)
        if not lines:
            return "no cluster is running in the background"
        address = f" and at {_VARIABLE}" if os.environ.get(_VARIABLE) else ""
        return (
            "no such cluster is running in the background. Without --port or --data, only the "
            f"nearest one of this project{address} counts. These are running:{lines}"
        )


def add_selection(to: argparse.ArgumentParser) -> None:
    """Add --port and --data."""
    to.add_argument("--port", type=int, help="choose the cluster with a broker on this port")
    to.add_argument("--data", metavar="DIR", help="choose the cluster with this data directory")


def select(
    port: int | None, data: str | None, *, is_all: bool = False, is_down: bool = False
) -> ClusterSelection:
    """Return the clusters that the options name, or else the nearest ones. Raises Error."""
    if IS_WINDOWS:
        rule = "Windows has no clusters in the background: stop `duolog up` with Ctrl-C"
        raise UsageError("--detach", "", rule)
    with listed_clusters() as clusters:
        chosen = clusters
        for cluster in clusters:
            if cluster.is_running and os.path.isdir(cluster.record.directory):
                with suppress(OSError):  # a renamed folder must stay known after its `down`
                    remember_folder(state_directory(), cluster.record.directory)

    if port is not None:
        chosen = [cluster for cluster in chosen if port in cluster.record.ports]
    if data is not None:
        chosen = [cluster for cluster in chosen if os.path.realpath(data) == cluster.record.data]
    if port is None and data is None and not is_all:
        chosen = list(filter(_agrees_with_variable, nearest(clusters, is_down=is_down)))
    return ClusterSelection(chosen, [cluster for cluster in clusters if cluster not in chosen])


def nearest(clusters: list[DetachedCluster], *, is_down: bool = False) -> list[DetachedCluster]:
    """Return the clusters, running or crashed, that a command in the working directory means.

    These were started in this folder, or else in the nearest enclosing one, or else elsewhere in
    the project. A folder that has run `duolog up -d` never means the cluster of a neighbour.

    An ended cluster hides those further away only until `duolog down` has dismissed it. At the top
    of a work tree, it hides none from `duolog down`.
    """
    try:
        directory = os.getcwd()
    except FileNotFoundError:
        return _of_deleted_directory(clusters)
    tree = work_tree_of(directory)
    owners = {cluster.record.directory for cluster in clusters}
    owners.update(known_folders(state_directory()))
    enclosing = [str(folder) for folder in (Path(directory), *Path(directory).parents)]
    home = next((folder for folder in enclosing if folder in owners or folder == tree), None)

    # A folder outside all projects cannot mean a cluster of its own.
    if home is None:
        return [cluster for cluster in clusters if cluster.is_running]

    chosen = []
    stops_tree = is_down and home == tree
    for folder in enclosing[: enclosing.index(tree or home) + 1]:
        chosen += [cluster for cluster in clusters if cluster.record.directory == folder]
        has_new_end = not all(cluster.record.is_dismissed for cluster in chosen)
        has_running = any(cluster.is_running for cluster in chosen)
        if has_running or (has_new_end and not stops_tree):
            return chosen

    # Without git, a subfolder may as well be the top of a project that was started further down.
    if tree is None and directory == home:
        return chosen
    top = home if tree else directory
    below = []
    for cluster in clusters:
        folder = cluster.record.directory
        if Path(folder).is_relative_to(top) and work_tree_of(folder) == tree:
            below.append(cluster)
    if below or home in owners:
        return [cluster for cluster in clusters if cluster in chosen or cluster in below]
    return []


def _of_deleted_directory(clusters: list[DetachedCluster]) -> list[DetachedCluster]:
    """The directory may have been a work tree, so the projects around it do not count."""
    try:
        directory = last_directory_of(os.getpid())
    except OSError:
        directory = os.path.realpath(os.environ.get("PWD", "/"))
        if os.path.exists(directory):  # no shell has kept the variable up to date
            return []
    return [
        cluster
        for cluster in clusters
        if directory in (cluster.record.project, cluster.record.directory)
    ]


def _agrees_with_variable(cluster: DetachedCluster) -> bool:
    exported = os.environ.get(_VARIABLE)
    if not exported or not cluster.is_running:
        return True
    record = cluster.record
    for address in exported.split(","):
        host, port = split_address(address.rpartition("://")[2])
        has_port = port in map(str, [*record.ports, *record.listener_ports])
        if has_port and (host in record.hosts or _is_this_machine(host)):
            return True
    return False


def _is_this_machine(host: str) -> bool:
    """Return whether a host is this machine, without waiting for a name server."""
    with suppress(OSError, UnicodeError):
        family, *_, address = socket.getaddrinfo(host, 0, flags=socket.AI_NUMERICHOST)[0]
        with socket.socket(family) as probe:
            probe.bind(address)
        return True
    return is_loopback(host) or host == socket.gethostname()
