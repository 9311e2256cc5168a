"""The background tasks of a client object, which all end when the object is stopped."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any

from duolog_protocol.errors import Error


class OwnedTasks:
    """A set of named tasks with one owner.

    If a task fails, `on_failure` is called with the exception. This replaces `asyncio.TaskGroup`,
    which cannot stay open between the calls of `start` and `stop`.
    """

    __slots__ = ("_is_stopped", "_on_failure", "_owner", "_reviver_count", "_tasks", "dead")

    def __init__(self, owner: str, on_failure: Callable[[BaseException], None]) -> None:
        self._owner = owner
        self._on_failure = on_failure
        self._tasks: set[asyncio.Task[Any]] = set()
        self.dead: dict[str, Callable[[], Awaitable[None]]] = {}
        """The lasting tasks that were cancelled, as `asyncio.run` does at its end, by name."""
        self._reviver_count = 0
        self._is_stopped = False

    def spawn(self, name: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a coroutine as a task until it ends or `stop` cancels it."""
        task = asyncio.get_running_loop().create_task(work, name=f"{self._owner}: {name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def spawn_lasting(self, name: str, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work()` as a task that the owner needs until it stops."""

        async def run() -> None:
            await work()

        def on_ended(task: asyncio.Task[None]) -> None:
            if _was_interrupted(task) and self._reviver_count and not self._is_stopped:
                self.spawn_lasting(name, work)
            elif _was_interrupted(task):
                self.dead[name] = work

        self.spawn(name, run()).add_done_callback(on_ended)

    @contextmanager
    def reviving(self) -> Iterator[None]:
        """Start the dead tasks again, and also those that die during this block."""
        while self.dead and not self._is_stopped:
            self.spawn_lasting(*self.dead.popitem())
        self._reviver_count += 1
        try:
            yield
        finally:
            self._reviver_count -= 1

    def spawn_then[T](
        self,
        name: str,
        work: Callable[[], Awaitable[T]],
        then: Callable[[T | Error | None], None],
    ) -> None:
        """Run `work()` as a task, and pass its result or error to `then`; None if it is cancelled.

        Compiled modules use this, because they cannot await (see `duolog_protocol.compiled`).
        """

        async def run() -> None:
            then(await outcome(work()))

        # A task that is cancelled before its first step runs no `finally`.
        self.spawn(name, run()).add_done_callback(
            lambda x: then(None) if _was_interrupted(x) else None
        )

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not _was_interrupted(task):
            error = task.exception()
            if error is not None:
                self._on_failure(error)

    async def stop(self) -> None:
        """Cancel all tasks and wait until they have ended.

        If the calling task belongs to this set, it is neither cancelled nor awaited. Cancellation
        of this call leaves the tasks cancelled.
        """
        self._is_stopped = True
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


def _was_interrupted(task: asyncio.Task[Any]) -> bool:
    """The handler of a signal raises its exception in whichever task runs."""
    return task.cancelled() or isinstance(task.exception(), KeyboardInterrupt | SystemExit)


async def outcome[T](work: Awaitable[T]) -> T | Error:
    """Return the result or the error as a value, so that the task does not count as failed."""
    try:
        return await work
    except Error as error:
        return error
