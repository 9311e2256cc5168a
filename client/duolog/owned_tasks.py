"""The background tasks of a client object, which all end when the object is stopped."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from duolog_protocol.errors import Error

T = TypeVar("T")


class OwnedTasks:
    """A set of named tasks with one owner.

    If a task fails, `on_failure` is called with the exception. This replaces `asyncio.TaskGroup`,
    which cannot stay open between the calls of `start` and `stop`.
    """

    __slots__ = ("_on_failure", "_owner", "_tasks")

    def __init__(self, owner: str, on_failure: Callable[[BaseException], None]) -> None:
        self._owner = owner
        self._on_failure = on_failure
        self._tasks: set[asyncio.Task[Any]] = set()

    def spawn(self, name: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Run a coroutine as a task until it ends or `stop` cancels it."""
        task = asyncio.get_running_loop().create_task(work, name=f"{self._owner}: {name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def spawn_then(
        self,
        name: str,
        work: Callable[[], Awaitable[T]],
        then: Callable[[T | Error | None], None],
    ) -> None:
        """Run `work()` as a task, and pass its result or error to `then`; None if it is cancelled.

        Compiled modules use this, because they cannot await (see `duolog_protocol.compiled`).
        """

        async def run() -> None:
            result: T | Error | None = None
            try:
                result = await outcome(work())
            finally:
                then(result)

        self.spawn(name, run())

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            error = task.exception()
            if error is not None:
                self._on_failure(error)

    async def stop(self) -> None:
        """Cancel all tasks and wait until they have ended.

        If the calling task belongs to this set, it is neither cancelled nor awaited. Cancellation
        of this call leaves the tasks cancelled.
        """
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def outcome(work: Awaitable[T]) -> T | Error:
    """Return the result or the error as a value, so that the task does not count as failed."""
    try:
        return await work
    except Error as error:
        return error
