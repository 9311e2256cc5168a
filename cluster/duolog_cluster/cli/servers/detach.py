"""`duolog up --detach`: start a cluster in the background, or find the one that already runs.

The command forks, and the child does the work of an ordinary `duolog up`. The command asks it for
its addresses until it is ready, exactly as a repeated command does. Only a ready cluster replaces
the project's crashed one, so a failed start leaves nothing but its log.
"""

import asyncio
import json
import os
import re
import shlex
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Final

from duolog_protocol.addresses import split_address
from duolog_protocol.errors import Error
from duolog_runtime.settings.problems import UsageError
from duolog_runtime.system.background import fork_into_background, open_standard_streams
from duolog_runtime.system.private_sockets import serve_privately
from duolog_runtime.system.processes import share_lock_with_guards

from ...launch.data_check import BROKER_FOLDERS, ZK_FOLDERS, files_in, require_whole_directory
from ...launch.processes import METADATA_LOST
from ..common.detached_selection import nearest
from ..common.detached_state import (
    POLL_SECONDS,
    RESTART,
    STATUS,
    WAIT_SECONDS,
    ClusterRecord,
    DetachedCluster,
    add_cluster,
    listed_clusters,
    state_directory,
)
from ..common.projects import (
    folder_id,
    forget_folder,
    last_data_directory,
    project_of,
    remember_data_directory,
    remember_folder,
)
from ..interrupts import on_interrupt
from ..output import error_text
from .announcement import Announcement
from .launch_options import LaunchOptions
from .launcher import say
from .readiness import lost_files, silent_servers
from .resuming import cluster_words, own_clusters

_ROTATION_SECONDS: Final = 1.0


def register_folder() -> str:
    """Return the working directory, and remember that this command has run there. Raises Error."""
    open_standard_streams()
    directory = os.getcwd()
    with listed_clusters(prunes=False):  # --data may be about to rescue temporary data
        remember_folder(state_directory(), directory)
    return directory


def run_detached(
    options: LaunchOptions,
    given: dict[str, Any],
    words: Sequence[str],
    serve: Callable[[DetachedCluster], int],
) -> int:
    """Print the addresses of the cluster with the `given` options, and return the exit status.

    If there is no such cluster, a child process calls `serve`, and returns from here as well.
    """
    wanted = _record_of(options, given, words)
    while True:
        with listed_clusters() as clusters:
            own = own_clusters(clusters)
            cluster = _find(wanted, own, clusters)
            if cluster is None:
                cluster, lock = _add_successor(wanted, own, clusters)
                break
        _require_same_project(wanted, cluster.record, is_own=cluster in own)

        # If that cluster is stopping, or its start fails, this command gets its own turn.
        if announcement := _until_ready(cluster, lambda: None):
            cluster.reload()
            _require_same_cluster(wanted, cluster.record, announcement)
            problem = lost_files(cluster.record, announcement)
            if problem := problem or silent_servers(cluster.record, announcement):
                raise Error(f"{cluster.record} is not ready: {problem}")
            if announcement := _restart_dead_servers(cluster, announcement, options):
                _join(wanted, cluster.record, is_own=cluster in own)
                announcement.show(as_json=options.json)
                return 0

    log = os.open(cluster.log_path, os.O_WRONLY | os.O_APPEND)
    child = fork_into_background(log, keeps_stdin=options.exits_with_stdin)
    if child:
        os.close(lock)
        status = _watch_start(cluster, child, options)
        if status == 0:
            _replace_ended(wanted, own)
        return status
    share_lock_with_guards(lock)
    try:
        status = serve(cluster)
    except Exception as error:
        with suppress(OSError):
            cluster.record = cluster.record.moved_to(os.getcwd())
        with suppress(OSError):
            cluster.update(error=error_text(error, may_have_lines=True))
        raise
    cluster.remove()
    return status


def _record_of(
    options: LaunchOptions, given: dict[str, Any], words: Sequence[str]
) -> ClusterRecord:
    cluster = options.cluster
    zk_ports = range(cluster.zk_port, cluster.zk_port + cluster.zk) if cluster.zk_port else ()

    # The advice ends up in logs.
    command = shlex.join(["duolog", "up", *words])
    has_secret = re.search(r"(?i)password|secret|token|jaas|://\S*@", command)
    repeat = "`duolog up -d` with the same options" if has_secret else f"`{command}`"
    directory = register_folder()
    return ClusterRecord(
        options=given,
        words=cluster_words(words),
        ports=list(range(cluster.port, cluster.port + cluster.brokers)) if cluster.port else [],
        data=os.path.realpath(cluster.data) if cluster.data else "",
        project=project_of(directory),
        directory=directory,
        directory_id=folder_id(directory),
        other_ports=[*zk_ports, *filter(None, options.web_ports.values())],
        restart_advice=f"run {repeat} in {directory}",
    )


def _find(
    wanted: ClusterRecord, own: list[DetachedCluster], clusters: list[DetachedCluster]
) -> DetachedCluster | None:
    """Return a running cluster: an `own` one with these options, or any with this port or data."""
    for cluster in own:
        differs = _differences(wanted, cluster.record) or _commands_not_run(wanted, cluster.record)
        if cluster.is_running and not differs:
            return cluster

    ports = {*wanted.ports, *wanted.other_ports}
    for cluster in clusters:
        has_port = not ports.isdisjoint([*cluster.record.ports, *cluster.record.other_ports])
        has_directory = bool(wanted.data) and wanted.data == cluster.record.data
        if cluster.is_running and (has_port or has_directory):
            return cluster
    return None


def _add_successor(
    wanted: ClusterRecord, own: list[DetachedCluster], clusters: list[DetachedCluster]
) -> tuple[DetachedCluster, int]:
    """Like `add_cluster`. It gets the temporary data of an ended cluster with the same options."""
    ended = [cluster for cluster in own if not cluster.is_running]
    same = [
        x
        for x in ended
        if not (_differences(wanted, x.record) or _commands_not_run(wanted, x.record))
    ]
    resumed = next((cluster for cluster in reversed(same) if cluster.has_temporary_records()), None)
    if resumed is not None:
        wanted = wanted._replace(data=resumed.record.data, is_resumed=True)
    predecessors = [resumed] if resumed else [x for x in same if not x.record.is_dismissed]
    if predecessors:
        wanted = wanted._replace(service_ports=predecessors[-1].record.service_ports)
    if wanted.data:
        require_whole_directory(wanted.data)

    _mention_other_records(wanted, own)
    _mention_crashes(wanted, own)
    _remove_old_logs(wanted, clusters)
    added = add_cluster(wanted)
    if resumed is not None:
        resumed.remove_folder()
    return added


def _mention_other_records(wanted: ClusterRecord, own: list[DetachedCluster]) -> None:
    """Say where the project's records are, if the new cluster doesn't get them."""
    for cluster in own:
        if cluster.is_running:
            names = ", ".join(_differences(wanted, cluster.record)) or "its commands"
            say(f"starting a separate cluster, because {cluster.record} differs in {names}")

    # `duolog down` has removed the record of a cluster, but not its --data.
    data = last_data_directory(state_directory(), wanted.directory)
    is_listed = any(x.record.data == data and not x.record.is_dismissed for x in own)
    if data and data != wanted.data and not is_listed:
        say(
            f"this cluster doesn't use the records in {data}; to resume those, run `duolog down`, "
            f"and start with --data {shlex.quote(data)}"
        )


def _mention_crashes(wanted: ClusterRecord, own: list[DetachedCluster]) -> None:
    """Say what has become of the records of the project's crashed clusters."""
    for cluster in own:
        record = cluster.record
        if not (cluster.is_running or record.is_dismissed):
            fate = _fate_of_records(wanted, cluster)
            say(f"the last cluster of {record.directory} ended without `duolog down`; {fate}")


def _remove_old_logs(wanted: ClusterRecord, clusters: list[DetachedCluster]) -> None:
    """Remove what the project's failed starts and dismissed clusters have left."""
    near = nearest(clusters)
    for cluster in _replaceable(near):
        if not cluster.record.has_served:
            cluster.remove()
    for cluster in clusters:
        is_of_project = cluster in near or cluster.record.project == wanted.project
        if is_of_project and cluster.record.is_dismissed and not cluster.is_running:
            cluster.remove()


def _replace_ended(ready: ClusterRecord, own: list[DetachedCluster]) -> None:
    """Make a cluster that has become ready the successor of the crashed ones among `own`."""
    folders = {cluster.folder for cluster in _replaceable(own)}
    with listed_clusters() as clusters:
        for cluster in clusters:
            if cluster.folder in folders:
                cluster.remove()
        if ready.options.get("--data"):
            remember_data_directory(state_directory(), ready.directory, ready.data)


def _replaceable(own: list[DetachedCluster]) -> list[DetachedCluster]:
    """Return the ended clusters that a new one succeeds."""
    listed = [cluster for cluster in own if not cluster.record.is_dismissed]

    # One cluster cannot succeed several services, so each keeps the notice for its own start.
    if len({cluster.record.directory for cluster in listed}) > 1:
        return []
    return [x for x in listed if not (x.is_running or x.has_temporary_records())]


def _fate_of_records(wanted: ClusterRecord, cluster: DetachedCluster) -> str:
    ended = cluster.record

    # A new broker may have only its hidden lock file, which `rm DIR/*/*` leaves too.
    has_data = all(files_in(ended.data, kind, "*") for kind in (BROKER_FOLDERS, ZK_FOLDERS))
    if ended.data == wanted.data and has_data:
        return f"resuming it from {ended.data}"
    if cluster.has_temporary_records():
        return f"its records stay until `duolog down`; to resume it, {ended.restart_advice}"
    if any(map(ended.options.get, ("--faults", "--chaos", "--iam", "--worker"))):
        return "its records are gone"  # these options exclude --data
    if not ended.options.get("--data"):
        return "its records are gone, and --data DIR would have kept them"
    if not has_data:
        return f"its data directory {ended.data} has been moved, emptied or deleted"
    return f"to resume it with its records, stop this one and {ended.restart_advice}"


def _commands_not_run(wanted: ClusterRecord, running: ClusterRecord) -> list[str]:
    """Return the options whose shell commands may do something else here than for `running`."""
    if running.directory == wanted.directory:
        return []
    is_below = Path(wanted.directory).is_relative_to(running.directory)
    is_near = is_below or running.project == wanted.project
    names = []
    for name in ("--setup", "--worker"):
        for command in wanted.options.get(name, ()):
            if not (is_near and _names_same_files(command, running.directory)):
                names.append(name)
    return names


def _names_same_files(command: str, folder: str) -> bool:
    """Return whether a shell command reads the same files here as in another folder.

    This is false for a command such as `make seed`, because it doesn't name the files it reads.
    """
    words = {*re.split(r"['\"]", command), *re.split(r"[\s'\"<>|&;()=@]", command)}
    paths = filter(os.path.exists, words)
    has_expansion = re.search(r"[`*?]|\$(?!DUOLOG_)", command)
    is_explicit = "duolog" in words or any(map(os.path.isfile, words))
    are_same = all(Path(path).resolve() == Path(folder, path).resolve() for path in paths)
    return is_explicit and are_same and not has_expansion


def _differences(wanted: ClusterRecord, running: ClusterRecord) -> list[str]:
    names = running.options.keys() | wanted.options.keys()
    return sorted(name for name in names if running.options.get(name) != wanted.options.get(name))


def _require_same_cluster(
    wanted: ClusterRecord, running: ClusterRecord, announcement: Announcement
) -> None:
    different = _differences(wanted, running)
    commands = sorted({*_commands_not_run(wanted, running)})
    if different:
        reason = f"differs in {', '.join(different)}"
    elif commands:
        reason = f"has not run the {' and '.join(commands)} of this folder"
    else:
        return
    port = split_address(announcement.summary["bootstrap_servers"].split(",")[-1]).port
    rule = (
        f"{running} is already running, and {reason}: stop it with `duolog down --port {port}`, "
        "or use other ports (--port 0 picks free ones) and another directory"
    )
    raise UsageError("--detach", different or commands, rule)


def _require_same_project(wanted: ClusterRecord, running: ClusterRecord, *, is_own: bool) -> None:
    """Raise UsageError if another project's cluster has the port or the directory."""
    if is_own or running.project == wanted.project:
        return
    which = f"--port {running.ports[0]}" if running.ports else f"--data {shlex.quote(running.data)}"
    rule = (
        f"{running} is already running, and belongs to another project: use other ports (--port 0 "
        f"picks free ones) and another directory, or stop it with `duolog down {which}`"
    )
    raise UsageError("--detach", running.directory, rule)


def _join(wanted: ClusterRecord, running: ClusterRecord, *, is_own: bool) -> None:
    """Say which folder of the project has this cluster, and let this one's commands mean it too."""
    if is_own:
        say("the cluster is already running")
        return
    say(
        f"WARNING: {running} is already running, so you share its data, and that folder can "
        "stop it. For a cluster of your own, use --port 0 and no shared --data"
    )

    with listed_clusters() as clusters:
        own = own_clusters(clusters)
        _mention_crashes(running, own)
        _remove_old_logs(running, clusters)
        forget_folder(state_directory(), wanted.directory)
    _replace_ended(running, own)


def _restart_dead_servers(
    cluster: DetachedCluster, announcement: Announcement, options: LaunchOptions
) -> Announcement | None:
    """Return the addresses once all servers run, or None if the cluster ends. Raises Error."""
    if options.seeds or not announcement.problem():  # chaos restarts the servers that it kills
        return announcement
    say(f"{announcement.problem()}; restarting")
    cluster.ask(RESTART)
    restarted = _until_ready(cluster, lambda: None)
    if restarted and restarted.problem():
        raise Error(
            f"{cluster.record} is not ready: {restarted.problem()}. Read {cluster.log_path}, or "
            "start over with `duolog down`"
        )
    return restarted


def _until_ready(cluster: DetachedCluster, on_poll: Callable[[], None]) -> Announcement | None:
    """Return the cluster's addresses, or None once it has ended. Raises Error if it hangs."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not cluster.has_ended():
        answer = cluster.ask(STATUS)
        on_poll()
        if answer:
            return Announcement.parse(answer)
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
    with listed_clusters() as clusters:
        for listed in clusters:
            if listed.folder == cluster.folder and not listed.has_temporary_records():
                listed.remove_temporary_data()
    if status not in (1, 2):  # these come with a message
        say("the cluster was stopped during its start")
    return status if status > 0 else 1


@asynccontextmanager
async def answering_commands(
    cluster: DetachedCluster,
    status: Callable[[], Announcement | None],
    actions: Mapping[bytes, Callable[[], None]],
) -> AsyncIterator[None]:
    """Serve the control socket, and limit the log. `status` returns None unless it is ready."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError, ValueError):
            if action := actions.get(await reader.readline()):
                action()
            if announcement := status():
                writer.write(json.dumps(announcement._asdict()).encode())

    async def rotate_log() -> None:
        while True:
            await asyncio.sleep(_ROTATION_SECONDS)
            cluster.rotate_log()

    # If asyncio created this task, some releases of Python would log its cancellation as an error.
    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> asyncio.Task[None]:
        task = asyncio.create_task(answer(reader, writer))
        tasks.add(task)
        task.add_done_callback(tasks.discard)
        return task

    tasks = {asyncio.create_task(rotate_log())}
    try:
        with closing(await serve_privately(accept, cluster.socket_path)):
            yield
    finally:
        for task in tasks:
            task.cancel()
