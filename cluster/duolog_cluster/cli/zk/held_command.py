"""Runs a command while a ZooKeeper lock is held, and ends all its processes if the lock is lost.

The command runs as a `ProcessTree`, so that one signal also reaches the processes that the command
has started. The terminal sends no signals to such a tree.
This module therefore forwards the signals for Ctrl-C, for Ctrl-Z, and for a closed terminal.
"""

import asyncio
import signal
import threading
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Final

from duolog_runtime.system.processes import ProcessTree
from duolog_runtime.system.signals import KILL, on_signals

GRACE_S: Final = 2.0
"""Time from SIGTERM to SIGKILL.

It is shorter than what remains of a session timeout when the client detects a dead connection, so
the command has ended before another client can get the lock.
"""
_POLL_S: Final = 0.02
_FORWARDED_SIGNALS: Final = ("SIGINT", "SIGTERM", "SIGHUP", "SIGTSTP")
"""SIGTSTP (Ctrl-Z) is included: it must not stop this process, which keeps the session alive, while
the command continues."""


async def run_held(
    command: Sequence[str], environment: dict[str, str], doubt: asyncio.Event
) -> int:
    """Run a command and return its return code; negative if a signal ended it.

    If `doubt` is set, or this coroutine is cancelled, the whole tree gets SIGTERM, and
    SIGKILL after GRACE_S. Raises OSError if the command cannot be started.
    """
    tree = ProcessTree(command, env=environment)
    ending = asyncio.ensure_future(asyncio.to_thread(tree.process.wait))
    doubting = asyncio.ensure_future(doubt.wait())
    with closing(tree), _signals_forwarded_to(tree):
        try:
            await asyncio.wait({ending, doubting}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            doubting.cancel()
            if doubt.is_set() or not ending.done():
                await _stop(tree)
        return await ending


async def _stop(tree: ProcessTree) -> None:
    try:
        tree.send_signal(signal.SIGTERM)
        async with asyncio.timeout(GRACE_S):
            while tree.has_processes():  # noqa: ASYNC110 - the end of a grandchild is no event
                await asyncio.sleep(_POLL_S)
    except TimeoutError:
        return
    finally:
        tree.send_signal(KILL)


def _signals_forwarded_to(tree: ProcessTree) -> AbstractContextManager[object]:
    """Forward signals to the tree. Only the main thread can; in others this does nothing."""
    if threading.current_thread() is not threading.main_thread():
        return nullcontext()
    return on_signals(_FORWARDED_SIGNALS, tree.send_signal)
