"""The threads in which the client calls a program's ordinary functions.

`concurrent.futures` refuses work once the main thread has returned, although the program may go on.
These threads accept work until the process ends. The exit waits for them for a limited time.
"""

import asyncio
import atexit
import inspect
import os
import queue
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from .arguments import refuse_coroutine
from .brokers.problems import LOG, WARN_AFTER_MS

EXIT_SECONDS: Final = 10.0
"""Usual limit of the time for which the exit waits for the functions of one executor."""


def has_green_threads() -> bool:
    """Return whether gevent or eventlet has replaced the threads with greenlets."""
    return not inspect.isbuiltin(threading.get_ident)


class NoThreadError(RuntimeError):
    """The system starts no thread, so the function was not called."""


class Executor:
    """Calls functions in the order of `submit`, in threads that it starts when it needs them."""

    def __init__(
        self, name: str, max_thread_count: int = 1, exit_seconds: float = EXIT_SECONDS
    ) -> None:
        self._name = name
        self._exit_seconds = exit_seconds
        self._is_shortened = False
        self._max_thread_count = max_thread_count
        self.is_abandoned = False
        """The exit must not wait for these calls, because a wait has failed or was interrupted."""
        self.reset()

    def reset(self) -> None:
        """Begin without threads and calls, also in a child process."""
        self._pid = os.getpid()
        self._threads: dict[int, threading.Thread] = {}
        self._calls: Any = queue.Queue() if has_green_threads() else queue.SimpleQueue()
        self.pending: set[object] = set()
        """One object for each call that has not returned."""

    @property
    def has_threads(self) -> bool:
        """True after the first `start` or call."""
        return bool(self._threads)

    @property
    def is_current(self) -> bool:
        """True in the threads of this executor."""
        return threading.current_thread() in [*self._threads.values()]

    def start(self) -> None:
        """Add a thread, unless one is free. Raises NoThreadError if there is none at all."""
        index = len(self._threads)
        if index <= len(self.pending) and index < self._max_thread_count:
            thread = threading.Thread(target=self._serve, name=self._name, daemon=True)
            _STARTED.add(self)
            try:
                if self._threads.setdefault(index, thread) is thread:  # two callers may compete
                    thread.start()
            except RuntimeError as error:
                del self._threads[index]
                if not index:
                    raise NoThreadError(f"cannot start {self._name!r}: {error}") from error

    def submit(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call a function soon, and log its exception."""
        self.start()
        self.pending.add(token := object())
        self._calls.put((token, function, arguments))

    def run(self, function: Callable[..., object], *arguments: Any) -> asyncio.Future[Any]:
        """Call a function soon, and return a future of the running loop for its result."""
        future = asyncio.get_running_loop().create_future()
        self.submit(_call_for, future, function, arguments)
        return future

    def wait(self, seconds: float) -> bool:
        """Wait until all earlier calls have returned; False after `seconds`."""
        if not self.pending or self.is_current:
            return True
        earlier, reached = self.pending.copy(), threading.Lock()
        reached.acquire()
        self._calls.put((None, reached.release, ()))
        while not earlier.isdisjoint(self.pending) and self._pid == os.getpid():
            if seconds <= 0:
                return False
            reached.acquire(timeout=0.05)
            seconds -= 0.05
        return True

    def abandon(self) -> None:
        """Let the process exit without waiting for these calls."""
        self.is_abandoned = True

    def shorten_exit(self) -> None:
        """Record that a wait for the calls was cancelled, so the exit has only its usual limit."""
        self._exit_seconds = min(self._exit_seconds, EXIT_SECONDS)
        self._is_shortened = True

    def wait_at_exit(self) -> bool:
        """Wait for the pending calls; False at the limit."""
        if self._is_shortened and _is_ended_by_ctrl_c():
            return False
        quiet_seconds = min(self._exit_seconds, WARN_AFTER_MS / 1000)
        if self.wait(quiet_seconds):
            return True
        if self._exit_seconds > EXIT_SECONDS:
            text = "the exit waits up to %d s for the threads %r; Ctrl-C ends this wait"
            LOG.warning(text, self._exit_seconds, self._name)
        return self.wait(self._exit_seconds - quiet_seconds)

    def close(self) -> None:
        """Let the threads end after the pending calls."""
        self._calls.put(None)

    def _serve(self) -> None:
        # A function may have forked. The child process then ends with this thread.
        while self._pid == os.getpid() and (call := self._calls.get()) is not None:
            try:
                refuse_coroutine("a callback", call[1](*call[2]))
            except BaseException:
                with suppress(Exception):  # a log handler may be the function that fails
                    LOG.exception("the callback %r has failed", call[1])
            self.pending.discard(call[0])
            del call  # it would keep a dropped client alive
        self._calls.put(None)


def _call_for(future: asyncio.Future[Any], function: Callable[..., object], arguments: Any) -> None:
    if future.cancelled():
        return
    report: Callable[[Any], None] = future.set_exception
    try:
        result, report = function(*arguments), future.set_result
    except StopIteration as error:  # a future refuses this class, and would never end
        result = RuntimeError("the handler raised StopIteration")
        result.__cause__ = error
    except BaseException as error:
        result = error
    with suppress(RuntimeError):  # the loop is closed
        future.get_loop().call_soon_threadsafe(lambda: None if future.done() else report(result))


def _is_ended_by_ctrl_c() -> bool:
    """`asyncio.run` turns only its first Ctrl-C into a cancellation, and raises the second one."""
    error = getattr(sys, "last_value", None)
    if not isinstance(error, KeyboardInterrupt):
        return False
    return not isinstance(error.__context__, asyncio.CancelledError)


_STARTED: Final = WeakSet[Executor]()
EXITING_PIDS: Final[set[int]] = set()


@atexit.register
def wait_for_all() -> None:
    """Let pending calls end before the interpreter stops their threads."""
    EXITING_PIDS.add(os.getpid())
    for each in list(_STARTED):
        if not each.is_abandoned:
            try:
                each.is_abandoned = not each.wait_at_exit()
            except (
                KeyboardInterrupt,
                SystemExit,
            ):  # the producers must still deliver their records
                each.is_abandoned = True
