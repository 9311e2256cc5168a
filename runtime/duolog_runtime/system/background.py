"""Moves a process into the background, where it outlives its terminal. Windows cannot do that."""

import gc
import os
import sys
from contextlib import suppress

from duolog_protocol.errors import Error

from . import machine_boot_id


def open_standard_streams() -> None:
    """Replace a closed stdin, stdout or stderr, whose number the next file would otherwise get."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    for number, name in ((1, "stdout"), (2, "stderr")):
        if getattr(sys, name) is None:
            setattr(sys, name, os.fdopen(number, "w", buffering=1, closefd=False))


def fork_into_background(log: int, *, keeps_stdin: bool) -> int:
    """Return the id of a new child process, and 0 in that child, which writes to the file `log`.

    A fork saves the imports of a new interpreter. Call this before any thread or event loop starts.
    """
    if sys.platform == "win32":
        raise Error("Windows cannot move a process into the background")
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()

    # A collection would make both processes copy their shared pages, which delays the exit.
    gc.freeze()
    if child := os.fork():
        return child

    os.setsid()
    os.dup2(log, 1)
    os.dup2(log, 2)
    if not keeps_stdin:
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)

    # The caller may wait for the end of any pipe that it has passed on, as make and bats do.
    # Python's own descriptors are never inheritable.
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if descriptor > 2 and os.get_inheritable(descriptor):
                os.close(descriptor)
    return 0


def make_private_directory(path: str) -> None:
    """Create a directory that only this user can enter. Raises OSError if another one owns it."""
    os.makedirs(path, 0o700, exist_ok=True)
    if not is_own(path):
        raise PermissionError(f"{path} belongs to another user")
    os.chmod(path, 0o700)


def is_own(path: str) -> bool:
    """Return whether a file exists and belongs to this user."""
    with suppress(OSError):
        return sys.platform == "win32" or os.stat(path).st_uid == os.geteuid()
    return False


def working_directory_of(pid: int) -> str:
    """Return the working directory of a process. Raises OSError, always so outside Linux."""
    return os.readlink(f"/proc/{pid}/cwd")


def loopback_id() -> str:
    """Return a word that differs between machines or containers with their own 127.0.0.1."""
    with suppress(OSError):
        namespace = os.stat("/proc/self/ns/net").st_ino
        return f"{machine_boot_id()}-{namespace}"
    return ""
