"""The list of the clusters that `duolog up --detach` has started for this user.

Each cluster has a folder with its record, its log and a control socket. The cluster's process locks
that folder, and the guards of its servers inherit the lock. So a free lock proves that the whole
cluster has ended, also after SIGKILL or a reboot, and no command has to trust a process id. A
cluster that is told to stop removes its folder, so an unlocked folder is the evidence of a crash or
of the machine's shutdown.
"""

import json
import os
import shutil
import socket
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from duolog_protocol.errors import Error
from duolog_runtime.system import lock_file, machine_boot_id
from duolog_runtime.system.background import is_own, loopback_id, make_private_directory
from duolog_runtime.system.private_sockets import connect_privately

from .profiles import state_path
from .projects import current_directory_of, project_of

POLL_SECONDS: Final = 0.01
WAIT_SECONDS: Final = 60.0
"""Maximum wait for a cluster that stops or does not answer. Its servers are killed before that."""
STATUS: Final = b"status\n"
STOP: Final = b"stop\n"
RESTART: Final = b"restart\n"
"""Like STATUS, but first starts the servers that have died."""
TEMPORARY_FILE: Final = "delete-after-stop"
"""Permits the deletion of the data directory that contains it."""
MAX_LOG_BYTES: Final = 8 << 20
"""Size at which a log moves to `log.1`, and replaces the previous part."""
MAX_ENDED_CLUSTERS: Final = 20
"""Number of crashed clusters whose logs and temporary data are kept: for each directory that has
started clusters, and for all deleted directories together."""
_PREFIX: Final = "project-"


class ClusterRecord(NamedTuple):
    """What other commands need to know about a cluster."""

    options: dict[str, Any]
    ports: list[int]
    """Of the brokers. Free ports are unknown until the cluster is ready."""
    data: str
    loopback_id: str = ""
    pid: int = 0
    """Only for messages."""
    project: str = ""
    """Empty if it is unknown, because a crash has left no record."""
    directory: str = ""
    """Where the user has started the cluster."""
    other_ports: Sequence[int] = ()
    """Of the zkservers, the registry and the console."""
    listener_ports: Sequence[int] = ()
    """Of all listeners that the user has chosen for the brokers, opened or advertised."""
    hosts: Sequence[str] = ()
    """The names and addresses under which clients reach the brokers."""
    restart_advice: str = ""
    host_name: str = ""
    boot_id: str = ""
    device: int = 0
    """Of the cluster's folder. With `boot_id`, it tells which processes see the folder's lock."""
    error: str = ""
    """Why the cluster has ended; empty if it runs or was killed."""
    directory_id: str = ""
    data_inodes: Mapping[str, int] = {}
    installation_checksums: Mapping[str, int] = {}
    """This and `data_inodes` reveal files that have been replaced; see the module `readiness`."""
    is_dismissed: bool = False
    """Whether `duolog down` has run after the cluster's end."""
    is_resumed: bool = False
    """Whether the cluster has taken over the temporary data of one that ended by itself."""
    words: Sequence[str] = ()
    """The options of `duolog up` that describe the cluster, as the user has typed them."""
    service_ports: Mapping[str, Sequence[int]] = {}
    """The ports of each service when this cluster, or the one that it resumes, was last ready."""

    @property
    def has_served(self) -> bool:
        """False during a first start, and after its failure."""
        return bool(self.hosts) or self.is_resumed

    def moved_to(self, directory: str) -> ClusterRecord:
        """Return the record for the present name of the folder that has started the cluster."""
        if directory == self.directory:
            return self
        advice = (
            self.restart_advice and self.restart_advice.removesuffix(self.directory) + directory
        )
        project = project_of(directory)
        return self._replace(directory=directory, project=project, restart_advice=advice)

    def __str__(self) -> str:
        port = f"port {self.ports[0]}, " if self.ports else ""
        owner = self.directory or "an unknown project"
        return f"the cluster of {owner} ({port}data in {self.data or 'a temporary directory'})"


class DetachedCluster:
    """The folder of one cluster. If that is running, it stays open until this process exits."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.log_path = f"{folder}/log"
        self.socket_path = f"{folder}/control"
        self._probe = os.open(folder, os.O_RDONLY)
        self._device = os.fstat(self._probe).st_dev
        self.is_running = not _try_lock(self._probe, is_shared=True)
        """At the time of the listing."""

        self.record = ClusterRecord({}, [], "")
        self.reload()

        # A running cluster deletes its log when it stops, so that must be open by then. There can
        # be more ended clusters than file descriptors.
        self._log: int | None = None
        self._unfinished_line = b""
        if self.is_running:
            self._open_log()
        else:
            os.close(self._probe)

    def _open_log(self) -> int | None:
        if self._log is None:
            with suppress(FileNotFoundError):
                self._log = os.open(self.log_path, os.O_RDONLY)
        return self._log

    def reload(self) -> None:
        """Read the record, which a cluster completes during its start."""
        with suppress(FileNotFoundError, ValueError):  # a crash can leave it missing or empty
            stored = json.loads(Path(self.folder, "record.json").read_bytes())
            known = {name: stored[name] for name in ClusterRecord._fields if name in stored}
            self.record = ClusterRecord(**known)

        # After a cluster's end, a new folder may get the id of a deleted one.
        record = self.record
        if self.is_running and record.directory_id:
            directory = current_directory_of(record.pid, record.directory_id)
            self.record = record.moved_to(directory or record.directory)

    def update(self, **fields: Any) -> None:
        """Change the record. This needs the folder's lock, or after the end that of the list."""
        self.record = self.record._replace(**fields)

        # Syncs would delay the start, and a power failure ends the cluster anyway.
        new = Path(self.folder, "record.new")
        new.write_text(json.dumps(self.record._asdict()))
        new.replace(f"{self.folder}/record.json")

    def has_ended(self) -> bool:
        """Return whether all processes of the cluster have exited."""
        return not self.is_running or _try_lock(self._probe, is_shared=True)

    def is_local(self) -> bool:
        """Return False for a cluster of another machine or container that shares the home."""
        record = self.record
        if self.is_running or not record.boot_id:
            return record.loopback_id in (loopback_id(), "")

        # A lock that looks free may be held on another machine.
        if record.boot_id != machine_boot_id():
            return record.host_name == socket.gethostname()
        return record.device == self._device

    def has_temporary_records(self) -> bool:
        """Return whether an ended cluster has left temporary data that a start can resume."""
        record = self.record
        # Temporary data isn't synced, so it can't be trusted after a reboot.
        is_same_boot = record.boot_id == machine_boot_id()
        return record.has_served and is_same_boot and is_own(f"{record.data}/{TEMPORARY_FILE}")

    def crash_report(self) -> str:
        """Return what has happened to a cluster that ended by itself."""
        reason = self.record.error or "its process was killed, or the machine has restarted"
        return f"{self.record} has ended: {reason}; its log is {self.log_path}"

    def ask(self, request: bytes, seconds: float = WAIT_SECONDS) -> bytes | None:
        """Return the cluster's answer, which is empty unless it is ready; None without one."""
        with suppress(OSError), closing(connect_privately(self.socket_path)) as link:
            link.settimeout(seconds)
            link.sendall(request)
            return b"".join(iter(lambda: link.recv(65536), b""))
        return None

    def stuck_error(self) -> Error:
        """Return the error for a cluster that has neither answered nor ended in time."""
        return Error(
            f"{self.record} has not responded for {WAIT_SECONDS:g} s: read "
            f"{self.log_path}, end its process {self.record.pid}, and run `duolog down`"
        )

    def read_log(self) -> list[str]:
        """Return the complete lines of the log that this object has not returned yet."""
        if (log := self._open_log()) is None:
            return []
        text = self._unfinished_line
        position = os.lseek(log, 0, os.SEEK_CUR)
        if os.fstat(log).st_size < position:  # `rotate_log` has moved the rest
            text += self.read_older_log()[position:]
            os.lseek(log, 0, os.SEEK_SET)

        text += b"".join(iter(lambda: os.read(log, 65536), b""))
        *lines, self._unfinished_line = text.split(b"\n")
        return [line.decode(errors="replace") for line in lines]

    def read_older_log(self) -> bytes:
        """Return the part of the log that `rotate_log` has moved last."""
        with suppress(FileNotFoundError):
            return Path(f"{self.log_path}.1").read_bytes()
        return b""

    def skip_log(self) -> None:
        """Let `read_log` continue at the end of the log."""
        if self._log is not None:
            os.lseek(self._log, 0, os.SEEK_END)

    def rotate_log(self) -> None:
        """Move a full log to `log.1`. Workers have the file open, so it cannot be renamed."""
        with suppress(OSError):
            if os.path.getsize(self.log_path) > MAX_LOG_BYTES:
                try:
                    shutil.copyfile(self.log_path, f"{self.log_path}.1")
                finally:
                    os.truncate(self.log_path, 0)

    def remove_temporary_data(self) -> None:
        """Delete the data of a cluster whose servers have ended, unless --data has named it."""
        if self.record.data and is_own(f"{self.record.data}/{TEMPORARY_FILE}"):
            shutil.rmtree(self.record.data, ignore_errors=True)

    def remove(self) -> None:
        """Delete the folder and the temporary data of a cluster whose servers have ended."""
        self.remove_temporary_data()
        self.remove_folder()

    def remove_folder(self) -> None:
        """Delete the record and the log of a cluster whose servers have ended."""
        shutil.rmtree(self.folder, ignore_errors=True)


@contextmanager
def listed_clusters(*, prunes: bool = True) -> Iterator[list[DetachedCluster]]:
    """Yield the running and the crashed clusters, oldest first, and lock that list."""
    root = state_directory()
    lock = os.open(root, os.O_RDONLY)
    try:
        deadline = time.monotonic() + WAIT_SECONDS
        while not _try_lock(lock):
            if time.monotonic() > deadline:
                raise Error(f"{root} stays locked: end the suspended `duolog up` or `duolog down`")
            time.sleep(POLL_SECONDS)

        clusters = []
        for folder in list(Path(root).glob(f"{_PREFIX}*")):
            with suppress(FileNotFoundError):  # a cluster that stops removes its own folder
                clusters.append((folder.stat().st_mtime, DetachedCluster(str(folder))))
        clusters.sort(key=lambda pair: pair[0])
        local = [cluster for _, cluster in clusters if cluster.is_local()]
        yield _prune(local) if prunes else local
    finally:
        os.close(lock)


def _prune(clusters: list[DetachedCluster]) -> list[DetachedCluster]:
    """Remove the ended clusters that are ownerless or over the limit, and return the others."""
    removed = []
    by_directory: dict[str | None, list[DetachedCluster]] = {}
    for cluster in clusters:
        if cluster.is_running:
            continue
        if not cluster.record.project:
            removed.append(cluster)
        elif os.path.isdir(cluster.record.directory):
            by_directory.setdefault(cluster.record.directory, []).append(cluster)
        else:
            by_directory.setdefault(None, []).append(cluster)
            if not cluster.has_temporary_records():
                cluster.remove_temporary_data()

    for ended in by_directory.values():
        removed += ended[:-MAX_ENDED_CLUSTERS]
    for cluster in removed:
        cluster.remove()
    return [cluster for cluster in clusters if cluster not in removed]


def add_cluster(record: ClusterRecord) -> tuple[DetachedCluster, int]:
    """Create a cluster's folder inside `listed_clusters`. Also return its lock."""
    folder = tempfile.mkdtemp(prefix=_PREFIX, dir=state_directory())
    lock = os.open(folder, os.O_RDONLY)
    lock_file(lock)
    Path(folder, "log").touch(0o600)

    record = record._replace(
        loopback_id=loopback_id(),
        host_name=socket.gethostname(),
        boot_id=machine_boot_id(),
        device=os.fstat(lock).st_dev,
    )
    cluster = DetachedCluster(folder)
    cluster.update(**record._asdict())
    return cluster, lock


def _try_lock(descriptor: int, *, is_shared: bool = False) -> bool:
    try:
        lock_file(descriptor, is_shared=is_shared)
    except BlockingIOError:
        return False
    return True


def state_directory() -> str:
    """Return the directory of the clusters' folders, and create it if necessary."""
    path = state_path()
    try:
        make_private_directory(path)
    except OSError as error:
        raise Error(
            f"cannot keep the list of clusters in {path}: {error.strerror or error}; set "
            "XDG_STATE_HOME to a directory of your own"
        ) from error
    return path
