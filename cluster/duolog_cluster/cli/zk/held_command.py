"""Runs a command while a ZooKeeper lock is held, and ends all its processes if the lock is lost.

The command runs in its own Unix session and process group, so that one signal to that group also
reaches the processes that the command has started. The terminal sends no signals to such a group.
This module therefore forwards the signals for Ctrl-C, for Ctrl-Z, and for a closed terminal.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

GRACE_S: Final = 2.0
"""Time from SIGTERM to SIGKILL.

It is shorter than what remains of a session timeout when the client detects a dead connection, so
the command has ended before another client can get the lock.
"""
_POLL_S: Final = 0.02
_FORWARDED_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGTSTP)
"""SIGTSTP (Ctrl-Z) is included: it must not stop this process, which keeps the session alive, while
the command continues."""


async def run_held(
    command: Sequence[str], environment: dict[str, str], doubt: asyncio.Event
) -> int:
    """Run a command and return its return code; negative if a signal ended it.

    If `doubt` is set, or this coroutine is cancelled, the whole process group gets SIGTERM, and
    SIGKILL after GRACE_S. Raises OSError if the command cannot be started.
    """
    process = await asyncio.create_subprocess_exec(
        *command, env=environment, start_new_session=True
    )
    group = process.pid
    ending = asyncio.ensure_future(process.wait())
    doubting = asyncio.ensure_future(doubt.wait())
    with _signals_forwarded_to(group):
        try:
            await asyncio.wait({ending, doubting}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            doubting.cancel()
            if doubt.is_set() or not ending.done():
                await _stop(group)
        return await ending


async def _stop(group: int) -> None:
    try:
        _signal(group, signal.SIGTERM)
        async with asyncio.timeout(GRACE_S):
            while _signal(group, 0):  # noqa: ASYNC110 - the end of a grandchild is no event
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        return
    finally:
        _signal(group, signal.SIGKILL)


def _signal(group: int, number: int) -> bool:
    """Signal the group and return whether it has a process left. Signal 0 only checks."""
    try:
        os.killpg(group, number)
    except (ProcessLookupError, PermissionError):  # macOS: PermissionError if all have ended
        return False
    return True


@contextmanager
def _signals_forwarded_to(group: int) -> Iterator[None]:
    """Forward signals to the group. Only the main thread can; in others this does nothing."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    loop = asyncio.get_running_loop()
    for number in _FORWARDED_SIGNALS:
        loop.add_signal_handler(number, _signal, group, number)
    try:
        yield
    finally:
        for number in _FORWARDED_SIGNALS:
            loop.remove_signal_handler(number)
