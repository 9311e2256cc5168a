"""The list of the clusters that `duolog up --detach` has started for this user.

Each cluster has a folder with its record, its log and a control socket. The cluster's process locks
that folder, and the guards of its servers inherit the lock. So a free lock proves that the whole
cluster has ended, also after SIGKILL or a reboot, and no command has to trust a process id.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from duolog_protocol.errors import Error
from duolog_runtime.system import lock_file
from duolog_runtime.system.background import is_own, loopback_id, make_private_directory
from duolog_runtime.system.private_sockets import connect_privately

POLL_SECONDS: Final = 0.02
WAIT_SECONDS: Final = 60.0
"""Maximum wait for a cluster that stops or does not answer. Its servers are killed before that."""
STATUS: Final = b"status\n"
STOP: Final = b"stop\n"
TEMPORARY_FILE: Final = "delete-after-stop"
"""Permits the deletion of the data directory that contains it."""


class ClusterRecord(NamedTuple):
    """What other commands need to know about a cluster."""

    options: dict[str, Any]
    ports: list[int]
    """Of the brokers. Free ports are unknown until the cluster is ready."""
    data: str
    loopback_id: str = ""
    pid: int = 0
    """Only for messages."""

    def __str__(self) -> str:
        port = self.ports[0] if self.ports else "unknown"
        return f"port {port}, data in {self.data or 'a temporary directory'}"


class DetachedCluster:
    """The folder of one cluster. It stays open until this process exits."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.log_path = f"{folder}/log"
        self.socket_path = f"{folder}/control"
        self.record = ClusterRecord({}, [], "")
        with suppress(FileNotFoundError, ValueError):  # a crash can leave it missing or empty
            self.record = ClusterRecord(**json.loads(Path(folder, "record.json").read_bytes()))
        self._probe = os.open(folder, os.O_RDONLY)
        self._log = os.open(self.log_path, os.O_RDONLY | os.O_CREAT, 0o600)
        self._unfinished_line = b""

    def update(self, **fields: Any) -> None:
        """Change the record. Only the holder of the folder's lock may do that."""
        self.record = self.record._replace(**fields)

        # Syncs would delay the start, and a power failure ends the cluster anyway.
        new = Path(self.folder, "record.new")
        new.write_text(json.dumps(self.record._asdict()))
        new.replace(f"{self.folder}/record.json")

    def has_ended(self) -> bool:
        """Return whether all processes of the cluster have exited."""
        return _try_lock(self._probe, is_shared=True)

    def ask(self, request: bytes) -> bytes | None:
        """Return the cluster's answer, which is empty unless it is ready; None without one."""
        with suppress(OSError), closing(connect_privately(self.socket_path)) as link:
            link.settimeout(WAIT_SECONDS)
            link.sendall(request)
            return b"".join(iter(lambda: link.recv(65536), b""))
        return None

    def stuck_error(self) -> Error:
        """Return the error for a cluster that has neither answered nor ended in time."""
        return Error(
            f"the cluster ({self.record}) has not responded for {WAIT_SECONDS:g} s: read "
            f"{self.log_path}, end its process {self.record.pid}, and run `duolog down`"
        )

    def read_log(self) -> list[str]:
        """Return the complete lines of the log that this object has not returned yet."""
        pieces = iter(lambda: os.read(self._log, 65536), b"")
        *lines, self._unfinished_line = b"".join([self._unfinished_line, *pieces]).split(b"\n")
        return [line.decode(errors="replace") for line in lines]

    def skip_log(self) -> None:
        """Let `read_log` continue at the end of the log."""
        os.lseek(self._log, 0, os.SEEK_END)

    def remove(self) -> None:
        """Delete the folder and the temporary data of a cluster whose servers have ended."""
        if self.record.data and is_own(f"{self.record.data}/{TEMPORARY_FILE}"):
            shutil.rmtree(self.record.data, ignore_errors=True)
        shutil.rmtree(self.folder, ignore_errors=True)


@contextmanager
def listed_clusters() -> Iterator[list[DetachedCluster]]:
    """Yield the clusters that have not ended, and keep other commands from changing that list."""
    root = _state_directory()
    lock = os.open(root, os.O_RDONLY)
    try:
        deadline = time.monotonic() + WAIT_SECONDS
        while not _try_lock(lock):
            if time.monotonic() > deadline:
                raise Error(f"{root} stays locked: end the suspended `duolog up` or `duolog down`")
            time.sleep(POLL_SECONDS)

        running = []
        for folder in sorted(Path(root).glob("cluster-*")):
            with suppress(FileNotFoundError):  # a cluster that stops removes its own folder
                cluster = DetachedCluster(str(folder))
                if cluster.has_ended():
                    cluster.remove()
                elif cluster.record.loopback_id == loopback_id():  # containers can share a home
                    running.append(cluster)
        yield running
    finally:
        os.close(lock)


def add_cluster(record: ClusterRecord) -> tuple[DetachedCluster, int]:
    """Create a cluster's folder inside `listed_clusters`. Also return its lock."""
    folder = tempfile.mkdtemp(prefix="cluster-", dir=_state_directory())
    lock = os.open(folder, os.O_RDONLY)
    lock_file(lock)
    cluster = DetachedCluster(folder)
    cluster.update(**record._replace(loopback_id=loopback_id())._asdict())
    return cluster, lock


def _try_lock(descriptor: int, *, is_shared: bool = False) -> bool:
    try:
        lock_file(descriptor, is_shared=is_shared)
    except BlockingIOError:
        return False
    return True


def _state_directory() -> str:
    """TMPDIR and XDG_RUNTIME_DIR would not do: they vary between shells, or vanish at logout."""
    base = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    path = os.path.abspath(f"{base}/duolog")
    try:
        make_private_directory(path)
    except OSError as error:
        raise Error(
            f"cannot keep the list of clusters in {path}: {error.strerror or error}; set "
            "XDG_STATE_HOME to a directory of your own"
        ) from error
    return path
