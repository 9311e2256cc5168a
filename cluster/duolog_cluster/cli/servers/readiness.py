"""Checks that a background cluster serves, beyond having processes that are alive.

The commands run these checks, so they cost an idle cluster nothing. They never signal a server.
"""

import os
import socket
import sys
import zlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from importlib.util import find_spec
from typing import Final

from duolog_protocol.addresses import parse_address

from ...launch.zk_members import MEMBERS_FILE
from ..common.detached_state import ClusterRecord
from .announcement import Announcement

ANSWER_SECONDS: Final = 10.0
"""Time in which a server must respond to count as ready."""
GLANCE_SECONDS: Final = 0.5
"""The same for a cluster that `duolog status` only lists, and that must not delay its result."""
_WITNESSES: Final = ("duolog_runtime.version", "msgpack")
"""Modules that stand for duolog and for its dependencies, which may be installed elsewhere."""


def pin_data(data: str, stack: AsyncExitStack) -> dict[str, int]:
    """Return the inodes of a data directory and of the entries that outlast each server's restart.

    They stay open until `stack` closes, so that no replacement can get the same inode.
    """
    inodes = {}
    for path in (data, f"{data}/zkserver", f"{data}/kbroker", f"{data}/{MEMBERS_FILE}"):
        with suppress(OSError):
            descriptor = os.open(path, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            inodes[path] = os.fstat(descriptor).st_ino
    return inodes


def installation_checksums() -> dict[str, int]:
    """Return the checksums of some files that change with this installation."""
    # `uv run --with` deletes the link to the interpreter, but keeps all that a server imports.
    paths = [os.path.realpath(sys.executable)]
    paths += [spec.origin for spec in map(find_spec, _WITNESSES) if spec and spec.origin]
    return {path: _checksum(path) for path in paths if os.access(path, os.R_OK)}


def _checksum(path: str) -> int:
    """An interpreter can be large, but its headers differ between builds."""
    with open(path, "rb") as file:
        return zlib.crc32(file.read(1 << 16))


def lost_files(record: ClusterRecord, announcement: Announcement) -> str:
    """Return which files a running cluster has lost, and what to run; else an empty text."""
    # A dead broker may get an empty directory, so only the running ones must have their files.
    running = [name for name in announcement.summary["pids"] if announcement.servers[name]]
    locks = [f"{record.data}/{name}/.lock" for name in running if name.startswith("kbroker")]
    has_same_inodes = _are_unchanged(record.data_inodes, lambda path: os.stat(path).st_ino)
    if not (has_same_inodes and all(map(os.path.exists, [record.data, *locks]))):
        lost = f"its data directory {record.data}"
    elif not _are_unchanged(record.installation_checksums, _checksum):
        lost = "the installation of duolog or Python that started it"
    else:
        return ""
    return f"{lost} has been removed or replaced; to recover, {_start_over(record)}"


def silent_servers(
    record: ClusterRecord, announcement: Announcement, *, is_selected: bool = True
) -> str:
    """Return which servers don't respond, and what to run; else an empty text.

    Servers without a process of their own, as with --faults and --chaos, may be paused on purpose,
    and are not asked.
    """
    summary = announcement.summary
    if not (pids := summary["pids"]):
        return ""
    addresses = f"{summary['zookeeper']},{summary['bootstrap_servers']}".split(",")
    seconds = ANSWER_SECONDS if is_selected else GLANCE_SECONDS
    with ThreadPoolExecutor(len(addresses)) as threads:
        responses = {
            name: threads.submit(_responds, address, seconds)
            for name, address in zip(pids, addresses, strict=True)
            if announcement.servers[name]
        }

    silent = [name for name, response in responses.items() if not response.result()]
    if not silent:
        return ""
    resume = " ".join(["kill -CONT", *(str(pids[name]) for name in silent)])
    return (
        f"no response from {', '.join(silent)}; try again later, "
        f"resume a paused server with `{resume}`, or {_start_over(record)}"
    )


def _responds(address: str, seconds: float) -> bool:
    """Return whether a server closes a connection on which the client has nothing to send.

    The kernel accepts connections for a frozen server, but only its event loop closes them. Unlike
    a request, this needs no certificate or login, whatever the listener's settings are.
    """
    try:
        with socket.create_connection(parse_address(address), seconds) as link:
            link.shutdown(socket.SHUT_WR)
            link.recv(1)
    except OSError as error:
        return isinstance(error, ConnectionResetError)
    return True


def _are_unchanged(recorded: Mapping[str, int], read: Callable[[str], int]) -> bool:
    try:
        return all(read(path) == value for path, value in recorded.items())
    except OSError:
        return False


def _start_over(record: ClusterRecord) -> str:
    loss = "" if record.options.get("--data") else ", which deletes its temporary records"
    restart = record.restart_advice or "start it again"
    return f"run `duolog down --port {record.ports[0]}`{loss}, and then {restart}"
