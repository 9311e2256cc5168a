"""A thread with an event loop, for which other threads can wait."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from threading import Condition, RLock, Thread, current_thread
from typing import Any, Final, TypeVar

from ..errors import IllegalOperationError

T = TypeVar("T")
_WAIT_SECONDS: Final = 0.2
"""Windows delivers Ctrl-C only between two waits."""


class LoopThread:
    """Runs an event loop on a daemon thread. All methods are for other threads."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.lock = RLock()
        """`call` releases it while it waits, even if a signal has interrupted its holder."""
        self._thread = Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        self.loop.run_forever()

    def call(self, work: Coroutine[Any, Any, T], undo: Callable[[T], object] | None = None) -> T:
        """Run a coroutine on this thread, and block until it has ended.

        An interruption such as Ctrl-C cancels the coroutine. If that comes too late, this thread
        calls `undo` with the result that nobody has received.
        """
        if current_thread() is self._thread:
            work.close()
            raise IllegalOperationError("a blocking call would stop the thread that must serve it")
        ended = Condition(self.lock)
        tasks: list[asyncio.Task[T]] = []

        def begin() -> None:
            tasks.append(self.loop.create_task(work))
            tasks[0].add_done_callback(notify)

        def notify(_task: object) -> None:
            with self.lock:
                ended.notify()

        def cancel() -> None:
            for task in tasks:
                if not (task.cancel() or task.cancelled() or task.exception()) and undo:
                    undo(task.result())

        try:
            with self.lock:
                self.loop.call_soon_threadsafe(begin)
                while not (tasks and tasks[0].done()):
                    ended.wait(_WAIT_SECONDS)
        except BaseException:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(cancel)
            raise
        return tasks[0].result()
