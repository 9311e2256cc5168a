"""Lets a process fail that has lost records, and has no call left that could raise the error."""

import os
import sys
from contextlib import suppress


class _FailingExit:
    """Ends the process when the interpreter frees this object."""

    def __init__(self) -> None:
        # The names of this module are gone by then.
        self._pid, self._getpid, self._exit = os.getpid(), os.getpid, os._exit
        self._streams = sys.stdout, sys.stderr
        self._ignoring_errors = suppress(Exception)

    def __del__(self) -> None:
        self.exit()

    def exit(self) -> None:
        """End the process now, unless it is a child of the one that has failed."""
        if self._getpid() == self._pid:
            for stream in self._streams:
                with self._ignoring_errors:
                    stream.flush()
            self._exit(1)


def fail_at_exit() -> None:
    """Give this process the exit status 1, after all of its usual clean-up.

    A function of `atexit` cannot set the status, and `os._exit` there would skip the other
    functions and the buffers of open files. The interpreter clears `sys` after all other modules.
    """
    name = f"_duolog_failing_exit_{os.getpid()}"
    if hasattr(sys, name):
        return
    failing = _FailingExit()
    setattr(sys, name, failing)

    # A forked child of `multiprocessing` frees nothing: its finalizers are its last steps.
    if "multiprocessing.util" in sys.modules:
        import multiprocessing.util

        is_child = multiprocessing.parent_process() is not None
        if is_child and multiprocessing.get_start_method(allow_none=True) != "spawn":
            multiprocessing.util.Finalize(None, failing.exit, exitpriority=-sys.maxsize)
