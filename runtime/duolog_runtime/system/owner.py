"""Notices the end of the *owner*: the process that has started this one."""

import asyncio
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

if sys.platform == "win32":
    from .windows import processes as windows

STDIN_VARIABLE: Final = "DUOLOG_STOP_WITH_STDIN"
"""A launcher on Windows sets this. Other daemons ignore stdin: systemd and Docker give none."""
ORPHAN_SECONDS: Final = 5.0
"""Maximum duration of the stop of a daemon whose owner has ended."""
_POLL_SECONDS: Final = 0.05


def stop_with_owner(stop: Callable[[], object]) -> None:
    """Call `stop` on the running event loop when the launcher writes to stdin, or ends.

    Does nothing unless the launcher has set STDIN_VARIABLE.
    """
    if not os.environ.pop(STDIN_VARIABLE, ""):
        return
    loop = asyncio.get_running_loop()

    def watch() -> None:
        has_owner = True
        while has_owner:
            has_owner = bool(read_stdin())
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(stop)
        time.sleep(ORPHAN_SECONDS)
        os._exit(1)

    threading.Thread(target=watch, name="owner", daemon=True).start()


def read_stdin() -> bytes:
    """Wait for input; empty at its end."""
    if sys.platform == "win32":
        while windows.peek_stdin() == 0:
            time.sleep(_POLL_SECONDS)
    try:
        return os.read(0, 64)
    except OSError:
        return b""


def is_stdin_closed() -> bool:
    """Return whether the writer of stdin has ended. Leaves the data to other readers."""
    if sys.platform == "win32":
        return windows.peek_stdin() is None
    import select

    events = select.poll()
    events.register(0, select.POLLHUP)
    return bool(events.poll(0))


def parent_pid() -> int:
    """Return the id of the parent process, for `has_parent`."""
    if sys.platform == "win32":
        return windows.parent_pid()
    return os.getppid()


def has_parent(pid: int, *, is_indirect: bool = False) -> bool:
    """Return whether the parent process with this id still runs.

    A process in the background asks `is_indirect` about the parent of the command that started it.
    """
    if sys.platform == "win32":
        return windows.is_running(pid)
    if not is_indirect:
        return os.getppid() == pid
    try:
        os.kill(pid, 0)  # only checks
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True
