"""Starts a process from a test that may have replaced functions of `os` and `subprocess`.

gevent, pyfakefs and mocks do that. This module calls only Python's low-level modules.
"""

import sys
from contextlib import ExitStack

from . import unpatched_os
from .python_child import PythonCommand

if sys.platform == "win32":
    import _winapi
    import msvcrt
    from subprocess import STARTUPINFO, list2cmdline


class UnpatchedProcess:
    """A child process that Ctrl-C does not reach."""

    def __init__(self, command: PythonCommand, streams: tuple[int, int, int]) -> None:
        """`streams` has the descriptors for its stdin, stdout and stderr. Raises OSError."""
        self.status: int | None = None
        """The exit status, once `has_ended` has seen it."""
        self._process = _spawn(command, streams)
        """The id, or on Windows the handle; 0 after the end."""

    def has_ended(self, *, waits: bool = False) -> bool:
        """Return whether the process has ended; with `waits`, wait for that."""
        if not self._process:
            return True
        if sys.platform == "win32":
            timeout_ms = _winapi.INFINITE if waits else 0
            if _winapi.WaitForSingleObject(self._process, timeout_ms) == _winapi.WAIT_TIMEOUT:
                return False
            self.status = _winapi.GetExitCodeProcess(self._process)
            _winapi.CloseHandle(self._process)
        else:
            options = 0 if waits else unpatched_os.WNOHANG
            try:
                pid, status = unpatched_os.waitpid(self._process, options)
            except ChildProcessError:  # another part of this process has waited for it
                pass
            else:
                if not pid:
                    return False
                self.status = unpatched_os.waitstatus_to_exitcode(status)
        self._process = 0
        return True


def _spawn(command: PythonCommand, streams: tuple[int, int, int]) -> int:
    words, env = command
    if sys.platform == "win32":
        with ExitStack() as stack:
            own = _winapi.GetCurrentProcess()
            handles = []
            for each in map(msvcrt.get_osfhandle, streams):
                handle = _winapi.DuplicateHandle(
                    own, each, own, 0, True, _winapi.DUPLICATE_SAME_ACCESS
                )
                stack.callback(_winapi.CloseHandle, handle)
                handles.append(handle)
            startup = STARTUPINFO(dwFlags=_winapi.STARTF_USESTDHANDLES)
            startup.hStdInput, startup.hStdOutput, startup.hStdError = handles
            startup.lpAttributeList = {"handle_list": handles}
            flags = _winapi.CREATE_NEW_PROCESS_GROUP
            process, thread, _, _ = _winapi.CreateProcess(
                None, list2cmdline(words), None, None, True, flags, env, None, startup
            )
            _winapi.CloseHandle(thread)
            return process
    else:
        actions = [(unpatched_os.POSIX_SPAWN_DUP2, each, at) for at, each in enumerate(streams)]
        pid: int = unpatched_os.posix_spawn(words[0], words, env, file_actions=actions, setpgroup=0)
        return pid
