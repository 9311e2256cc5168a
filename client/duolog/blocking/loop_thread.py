"""A thread with an event loop, for which other threads can wait."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final

from ..errors import IllegalOperationError

WAIT_SECONDS: Final = 0.2
"""Windows delivers Ctrl-C only between two waits."""


class LoopThread:
    """Runs an event loop on a daemon thread. All methods are for other threads."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._thread = threading.Thread(target=self._serve, name=name, daemon=True)
        self._thread.start()

    def _serve(self) -> None:
        self.loop.run_forever()

    @property
    def is_current(self) -> bool:
        """True on this thread."""
        return threading.current_thread() is self._thread

    def check_caller(self) -> None:
        """Raise IllegalOperationError on this thread, which cannot wait for itself."""
        if self.is_current:
            raise IllegalOperationError("a blocking call would stop the thread that must serve it")

    def call[T](
        self,
        work: Coroutine[Any, Any, T],
        undo: Callable[[T], object] | None = None,
        check: Callable[[], object] = bool,
    ) -> T:
        """Run a coroutine on this thread, and block until it has ended.

        An interruption such as Ctrl-C cancels the coroutine. If that comes too late, this thread
        calls `undo` with the result that nobody has received. `check` can interrupt each wait.
        """
        if self.is_current:
            work.close()
            self.check_caller()
        running = threading.Lock()  # a signal's exception would damage a `Condition`
        running.acquire()
        tasks: list[asyncio.Task[T]] = []

        def begin() -> None:
            tasks.append(self.loop.create_task(work))
            tasks[0].add_done_callback(lambda _: running.release())

        def cancel() -> None:
            for task in tasks:
                if task.cancel():
                    continue
                has_result = not task.cancelled() and task.exception() is None
                if has_result and undo is not None:
                    undo(task.result())

        try:
            self.loop.call_soon_threadsafe(begin)
            while not running.acquire(timeout=WAIT_SECONDS):
                check()
        except BaseException:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(cancel)
            raise
        return tasks[0].result()
