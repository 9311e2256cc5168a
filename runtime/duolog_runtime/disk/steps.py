"""Runs a task that alternates between the event loop and blocking calls on a disk thread.

The task is a generator. Its own code runs in the event loop, so it may change any state without a
lock. It passes each blocking call to the function `blocking`, which has it run on the thread for
disk operations, and the generator resumes with the result. Unlike a coroutine, it needs no asyncio
task and starts at once. A caller that may block can run the same generator in its own thread with
the function `run_now`.
"""

from collections.abc import Callable, Generator
from functools import partial
from typing import Any, NamedTuple

from .executor import DiskClosedError, DiskExecutor, DiskQueueFullError, run_on_disk

type Steps[T] = Generator[Callable[[], Any], Any, T]


class _Failure(NamedTuple):
    """The error of a blocking call, as its outcome.

    The steps get it with `send`, because a compiled generator passes a `throw` on in a way that
    causes a DeprecationWarning.
    """

    error: BaseException


def blocking[T](work: Callable[[], T]) -> Steps[T]:
    """Return the result of a blocking call, or raise its error: `yield from blocking(call)`."""
    outcome: T | _Failure = yield work
    if isinstance(outcome, _Failure):
        raise outcome.error
    return outcome


def guarded[T](steps: Steps[T], may_continue: Callable[[], bool]) -> Steps[T | None]:
    """Run the steps while `may_continue` returns true, else return None.

    The error of a blocking call always reaches the steps.
    """
    try:
        work = next(steps) if may_continue() else None
        while work is not None:
            outcome = yield work
            is_delivered = isinstance(outcome, _Failure) or may_continue()
            work = steps.send(outcome) if is_delivered else None
    except StopIteration as end:
        result: T = end.value
        return result
    finally:
        steps.close()
    return None


def run_now[T](steps: Steps[T]) -> T:
    """Run all steps in this thread, and return their result."""
    try:
        work = next(steps)
        while True:
            try:
                outcome = work()
            except Exception as error:  # raised again where the steps have made the call
                work = steps.send(_Failure(error))
            else:
                work = steps.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


async def run_steps[T](steps: Steps[T], disk: DiskExecutor) -> T:
    """Run the steps in this task, with their blocking calls on `disk`, and return their result."""
    try:
        work = next(steps)
        while True:
            try:
                outcome = await run_on_disk(disk, work)
            except Exception as error:  # raised again where the steps have made the call
                work = steps.send(_Failure(error))
            else:
                work = steps.send(outcome)
    except StopIteration as end:
        result: T = end.value
        return result


def start_steps(steps: Steps[None], disk: DiskExecutor) -> None:
    """Run the steps up to their first blocking call, and the others as `disk` completes the calls.

    The steps must handle their errors. Closing the generator or the executor ends them.
    """
    _resume(steps, disk, None, None)


def _resume(
    steps: Steps[None], disk: DiskExecutor, result: object, error: BaseException | None
) -> None:
    if isinstance(error, DiskClosedError) or getattr(steps, "gi_frame", None) is None:
        steps.close()
        return
    try:
        work = steps.send(result if error is None else _Failure(error))
    except StopIteration:
        return
    try:
        disk.submit(work, partial(_resume, steps, disk))
    except (DiskClosedError, DiskQueueFullError) as refusal:
        _resume(steps, disk, None, refusal)
