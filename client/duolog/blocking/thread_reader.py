"""Lets a thread of the program stand in for a task, as a reader or the owner of a transaction."""

import threading
from typing import Final


class ThreadReader:
    """A thread as a `Reader`. Nothing tells why a thread has ended, so that counts as a failure."""

    def __init__(self) -> None:
        self._thread = threading.current_thread()

    def done(self) -> bool:
        return not self._thread.is_alive()

    cancelled = done

    def cancelling(self) -> int:
        return 0

    def exception(self) -> None:
        return None


class _ThisThread(threading.local):
    def __init__(self) -> None:
        self.reader = ThreadReader()


THIS: Final = _ThisThread()
