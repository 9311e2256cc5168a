"""Starts the child process in which test clusters with `isolated=True` run their servers.

One child serves all such clusters of this process. During its start, the child's stderr is a pipe,
which carries either the reason of a failure or the path of its socket. All other output goes to the
stderr of this process.
"""

import atexit
import sys
from _thread import allocate_lock
from os import devnull
from typing import Final

from duolog_runtime.system import register_at_fork, unpatched_os
from duolog_runtime.system.python_child import ended_at_start, not_executed, python_command
from duolog_runtime.system.unpatched_process import UnpatchedProcess

PATH_START: Final = b"\0listening at "
PATH_END: Final = b"\0"
_MODULE: Final = "duolog_cluster.testing.isolation.host"


class _Child:
    def __init__(self) -> None:
        self._lock = allocate_lock()
        self._process: UnpatchedProcess | None = None
        self._stdin = self._stderr = -1
        self._output = b""

    def begin(self) -> None:
        """Start the process unless it runs, without waiting for it. Raises ChildStartError."""
        with self._lock:
            self._running_process()

    def path(self) -> str:
        """Return the path of the child's socket, once it listens. Raises ChildStartError."""
        with self._lock:
            process = self._running_process()
            while PATH_END not in (announced := self._output.partition(PATH_START)[2]):
                if not (piece := unpatched_os.read(self._stderr, 4096)):
                    process.has_ended(waits=True)
                    raise ended_at_start(_MODULE, process.status, self._output)
                self._output += piece
        path = announced.partition(PATH_END)[0]
        return path.decode(sys.getfilesystemencoding(), sys.getfilesystemencodeerrors())

    def _running_process(self) -> UnpatchedProcess:
        if self._process is not None and not self._process.has_ended():
            return self._process
        self._forget()
        command = python_command(_MODULE)
        its_stdout = _copy_of_stderr()
        its_stdin, self._stdin = unpatched_os.pipe()
        self._stderr, its_stderr = unpatched_os.pipe()
        streams = its_stdin, its_stdout, its_stderr
        try:
            self._process = UnpatchedProcess(command, streams)
        except OSError as error:
            raise not_executed(_MODULE, error) from error
        finally:
            for each in streams:
                unpatched_os.close(each)
        return self._process

    def _forget(self) -> None:
        for each in (self._stdin, self._stderr):
            if each >= 0:
                unpatched_os.close(each)
        self._stdin = self._stderr = -1
        self._process = None
        self._output = b""

    def after_fork(self) -> None:
        """Leave the process to the parent, whose end it must notice."""
        self._lock = allocate_lock()
        self._forget()

    def end(self) -> None:
        """End the process, and wait until it has deleted its data."""
        process = self._process
        self._forget()
        if process is not None:
            process.has_ended(waits=True)


def _copy_of_stderr() -> int:
    try:
        return int(unpatched_os.dup(2))
    except OSError:  # a program without a console
        return int(unpatched_os.open(devnull, unpatched_os.O_WRONLY))


child: Final = _Child()
atexit.register(child.end)
register_at_fork(after_in_child=child.after_fork)
