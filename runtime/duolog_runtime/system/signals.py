"""Signals, as far as a system has them. Callers name them, because Windows lacks most."""

import _signal  # type: ignore[import-not-found]
import _thread
import asyncio
import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from typing import Final

KILL: Final[int] = getattr(signal, "SIGKILL", 9)
"""SIGKILL. On Windows, this number only asks the module `processes` to kill."""

Handler = Callable[[signal.Signals], object]


def has_signal(name: str) -> bool:
    """Return whether this system has a signal, such as "SIGUSR1"."""
    return hasattr(signal, name)


def on_signals(
    names: Iterable[str], handler: Handler, *, unless_ignored: bool = False
) -> ExitStack:
    """Call `handler` on the running event loop for each of these signals. Main thread only.

    Signals that the system lacks are left out, and Windows' Ctrl-Break counts as SIGTERM. With
    `unless_ignored`, a signal that this process ignores, as under `nohup`, stays ignored. Closing
    the result removes the handlers.
    """
    loop = asyncio.get_running_loop()
    wanted = list(names)
    if "SIGTERM" in wanted:
        wanted.append("SIGBREAK")
    removals = ExitStack()
    for name in filter(has_signal, wanted):
        number = signal.Signals[name]
        if unless_ignored and signal.getsignal(number) is signal.SIG_IGN:
            continue
        if sys.platform == "win32":
            former = signal.signal(number, _caller_on(loop, handler))
            removals.callback(signal.signal, number, former or signal.SIG_DFL)
        else:
            loop.add_signal_handler(number, handler, number)
            removals.callback(loop.remove_signal_handler, number)
    return removals


def on_foreground_stop(stop: Callable[[], object]) -> ExitStack:
    """Call `stop` at Ctrl-C, at SIGTERM, and when the terminal closes, except under `nohup`."""
    return on_signals(["SIGINT", "SIGTERM", "SIGHUP"], lambda _: stop(), unless_ignored=True)


def _caller_on(loop: asyncio.AbstractEventLoop, handler: Handler) -> Callable[[int, object], None]:
    def call(number: int, _frame: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(handler, signal.Signals(number))

    return call


def end_at_broken_pipe() -> None:
    """End this process without a traceback when the reader of its output ends, as `head` does."""
    if sys.platform != "win32":
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)


if sys.platform == "win32":
    INTERRUPTION: Final = signal.SIGBREAK

    def interrupt_main_thread(_thread_id: int) -> None:
        """Run the handler of INTERRUPTION in the main thread, when its present call returns."""
        _thread.interrupt_main(INTERRUPTION)
else:
    INTERRUPTION: Final = signal.SIGURG
    """A signal that programs hardly use, and that does nothing without a handler."""

    def interrupt_main_thread(thread_id: int) -> None:
        """Run the handler of INTERRUPTION in the main thread, even if it waits in a call."""
        _signal.pthread_kill(thread_id, INTERRUPTION)  # tests may replace `signal`'s
