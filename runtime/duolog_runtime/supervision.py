"""Background tasks whose failure ends their server.

asyncio reports the error of a bare task only when the task is collected, which may be never. A part
that has no task group at hand therefore starts its tasks with `spawn`. The part still cancels them
itself, and a task catches the ordinary errors of its work.
"""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Final


class TaskFailedError(Exception):
    """A background task has raised an unexpected error, which is this one's cause."""


class _Supervisor:
    def __init__(self) -> None:
        # asyncio has no cancel scope, but a timeout without a deadline works as one. Moving its
        # deadline into the past cancels only the block, and leaves its task free to go on.
        self.scope = asyncio.timeout(None)
        self.is_open = True
        self.failure: TaskFailedError | None = None

    def end_block(self, failure: TaskFailedError) -> None:
        self.is_open = False
        self.failure = failure
        self.scope.reschedule(0)


_SUPERVISOR: Final = ContextVar[_Supervisor | None]("duolog supervisor", default=None)


@asynccontextmanager
async def supervised() -> AsyncIterator[None]:
    """Cancel the block and raise TaskFailedError if a task that it has spawned fails."""
    supervisor = _Supervisor()
    outer = _SUPERVISOR.get()
    _SUPERVISOR.set(supervisor)
    try:
        async with supervisor.scope:
            yield
    finally:
        supervisor.is_open = False
        if _SUPERVISOR.get() is supervisor:  # the garbage collector closes a block in any context
            _SUPERVISOR.set(outer)
        if supervisor.failure is not None:
            raise supervisor.failure


def spawn[T](work: Coroutine[object, None, T], name: str) -> asyncio.Task[T]:
    """Start a task under the enclosing `supervised` block. The caller keeps a reference to it.

    Without such a block, the failure goes to the event loop's exception handler, which logs it. In
    a daemon, that handler also ends the process.
    """
    task = asyncio.create_task(work, name=name)
    task.add_done_callback(_on_ended)
    return task


def _on_ended[T](task: asyncio.Task[T]) -> None:
    error = None if task.cancelled() else task.exception()
    if isinstance(error, Exception):
        report_failure(task.get_loop(), f"the task {task.get_name()!r}", error)


def report_failure(loop: asyncio.AbstractEventLoop, work: str, error: Exception) -> None:
    """End the server after an unexpected error of `work`, as a task of `spawn` would."""
    failure = TaskFailedError(f"{work} has failed: {error!r}")
    failure.__cause__ = error

    supervisor = _SUPERVISOR.get()
    if supervisor is not None and supervisor.is_open:
        supervisor.end_block(failure)
    else:
        loop.call_exception_handler({"message": str(failure), "exception": failure})
