"""Holds a lock in a thread of the program, where a signal's exception can come at any call."""

from collections.abc import Callable
from typing import Any


def call_locked[T](lock: Any, function: Callable[..., T], *arguments: Any) -> T:
    """Call a function while this thread holds an `RLock`.

    `with lock` is not enough, because Python 3.14 runs signal handlers between `__enter__` and the
    block. An exception of such a handler would leave the lock held forever.
    """
    try:
        lock.acquire()
        return function(*arguments)
    finally:
        try:  # noqa: SIM105 - a call of `suppress` could be interrupted too
            lock.release()
        except RuntimeError:  # the exception has ended the wait for the lock
            pass
