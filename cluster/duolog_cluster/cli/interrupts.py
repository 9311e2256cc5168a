"""Ctrl-C ends a command at once, with exit status 130 and without a traceback.

After Ctrl-C, a command has one second (`GRACE_S`) to close its connections. Then the process ends,
even if a thread still reads the terminal or a broker does not answer. This module is loaded first,
so it imports little.
"""

import os
import signal
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Final

STATUS: Final = 130
"""Exit status of a shell for a command that SIGINT has ended."""
GRACE_S: Final = 1.0


@contextmanager
def exit_on_interrupt() -> Iterator[None]:
    """End the process at Ctrl-C, while the command has nothing to close."""
    with on_interrupt(lambda: os._exit(STATUS)):
        yield


async def cancel_on_interrupt[T](work: Coroutine[Any, Any, T]) -> T:
    """Await `work`. Ctrl-C cancels it; a second Ctrl-C ends the process.

    Raises KeyboardInterrupt after Ctrl-C.
    """
    import asyncio

    loop, task = asyncio.get_running_loop(), asyncio.ensure_future(work)
    is_interrupted = False

    def interrupt() -> None:
        nonlocal is_interrupted
        if is_interrupted:
            os._exit(STATUS)
        is_interrupted = True
        end = threading.Timer(GRACE_S, os._exit, [STATUS])
        end.daemon = True
        end.start()
        loop.call_soon_threadsafe(task.cancel)

    with on_interrupt(interrupt):
        try:
            return await task
        except asyncio.CancelledError:
            if is_interrupted:
                raise KeyboardInterrupt from None
            raise


async def cancel_on_termination[T](work: Coroutine[Any, Any, T]) -> T:
    """Await `work`. SIGTERM cancels it, and ends the process afterwards, or after GRACE_S."""
    import asyncio

    loop = asyncio.get_running_loop()
    task = asyncio.ensure_future(work)

    def end() -> None:
        signal.raise_signal(signal.SIGTERM)
        os._exit(128 + signal.SIGTERM)  # the first process of a container ignores the signal

    def terminate() -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        deadline.start()
        loop.call_soon_threadsafe(task.cancel)

    deadline = threading.Timer(GRACE_S, end)
    with on_interrupt(terminate, signal.SIGTERM):
        try:
            return await task
        finally:
            if deadline.is_alive():
                end()


@contextmanager
def before_termination(report: Callable[[], None]) -> Iterator[None]:
    """Let the event loop call `report` before SIGTERM ends the process during the block."""
    import asyncio

    loop = asyncio.get_running_loop()

    def terminate() -> None:
        try:
            report()
        finally:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.raise_signal(signal.SIGTERM)

    with on_interrupt(lambda: loop.call_soon_threadsafe(terminate), signal.SIGTERM):
        yield


@contextmanager
def on_interrupt(action: Callable[[], object], number: int = signal.SIGINT) -> Iterator[None]:
    """Call `action` at a signal during the block.

    Does nothing in other threads than the main one, and if the process ignores the signal, as a
    background job of a shell does with SIGINT.
    """
    before = signal.getsignal(number)
    if threading.current_thread() is not threading.main_thread() or before is signal.SIG_IGN:
        yield
        return
    signal.signal(number, lambda _number, _frame: action())
    try:
        yield
    finally:
        signal.signal(number, before)
