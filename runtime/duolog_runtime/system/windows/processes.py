"""Processes on Windows: job objects, the parent process, stdin, and limits."""

import _winapi
import ctypes
import msvcrt
import os
import sys
from functools import cache
from typing import Final

from . import kernel

assert sys.platform == "win32"

CREATE_SUSPENDED: Final = 4
KEY_EVENT: Final = 1
_EXTENDED_LIMITS: Final = 9
_LIMIT_PROCESS_MEMORY: Final = 0x100
_LIMIT_KILL_ON_CLOSE: Final = 0x2000
_QUERY_LIMITED_INFORMATION: Final = 0x1000
_MAX_PATH_LENGTH: Final = 32_768


class Job:
    """A job object. It contains a process and all that this process starts later."""

    def __init__(self, *, ends_with_owner: bool = False, memory_bytes: int = 0) -> None:
        """`memory_bytes` limits each process; 0 means unlimited. Raises OSError."""
        self._handle: int = kernel.create_job(None, None)
        if not self._handle:
            raise kernel.last_error()
        limits = kernel.JobLimits(process_memory_bytes=memory_bytes)
        if ends_with_owner:
            limits.flags |= _LIMIT_KILL_ON_CLOSE
        if memory_bytes:
            limits.flags |= _LIMIT_PROCESS_MEMORY
        size_bytes = ctypes.sizeof(limits)
        if not kernel.set_job_information(
            self._handle, _EXTENDED_LIMITS, ctypes.byref(limits), size_bytes
        ):
            raise kernel.last_error()

    def add(self, pid: int) -> None:
        """Add a process, and resume it if it was created suspended. Raises OSError."""
        process = _winapi.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, pid)
        try:
            if not kernel.assign_to_job(self._handle, process):
                raise kernel.last_error()
            kernel.resume_process(process)
        finally:
            _winapi.CloseHandle(process)

    def kill(self, status: int) -> None:
        """End all processes with this exit status. Does nothing after `close`."""
        if self._handle:
            kernel.terminate_job(self._handle, status)

    def close(self) -> None:
        """Release the job. Idempotent."""
        handle, self._handle = self._handle, 0
        if handle:
            _winapi.CloseHandle(handle)


def resident_bytes() -> int:
    """Return the working set of this process."""
    counters = kernel.MemoryCounters()
    process = _winapi.GetCurrentProcess()
    kernel.query_memory(process, ctypes.byref(counters), ctypes.sizeof(counters))
    return int(counters.resident_bytes)


def peek_stdin() -> int | None:
    """Return how many bytes wait in the pipe of stdin; None if its writer has closed it.

    A thread that blocks in a read would also block each library that inspects stdin as it loads.
    """
    try:
        return _winapi.PeekNamedPipe(msvcrt.get_osfhandle(0), 0)[0]  # type: ignore[return-value]
    except BrokenPipeError:
        return None
    except OSError:  # stdin is no pipe
        return 0


def pressed_keys() -> bytes:
    """Return the keys that wait in the console of stdin; none if stdin is no console."""
    console = _winapi.GetStdHandle(_winapi.STD_INPUT_HANDLE)
    count = ctypes.c_uint32()
    if not kernel.count_console_events(console, ctypes.byref(count)) or not count.value:
        return b""
    events = (kernel.ConsoleEvent * count.value)()
    kernel.read_console_events(console, events, count.value, ctypes.byref(count))
    keys = [each.character for each in events if each.kind == KEY_EVENT and each.is_down]
    return "".join(keys).encode(errors="replace")


@cache
def parent_pid() -> int:
    """Return the id of the process that has started this command.

    In a virtual environment, `python.exe` only starts the interpreter and waits for it, and
    `duolog.exe` starts `python.exe` in the same way. Neither counts as the parent.
    """
    launchers = []
    if sys.prefix != sys.base_prefix:
        launchers.append(sys.executable)
    launchers.append(sys.argv[0].removesuffix(".exe") + ".exe")
    _, pid = _describe(os.getpid())
    for launcher in launchers:
        try:
            program, its_parent_pid = _describe(pid)
            if os.path.samefile(program, launcher):
                pid = its_parent_pid
        except OSError:  # the process has ended, or this command has no such launcher
            continue
    return pid


def _describe(pid: int) -> tuple[str, int]:
    """Return the program of a process and the id of its parent. Raises OSError."""
    process = _winapi.OpenProcess(_QUERY_LIMITED_INFORMATION, False, pid)
    try:
        program = ctypes.create_unicode_buffer(_MAX_PATH_LENGTH)
        length = ctypes.c_uint32(_MAX_PATH_LENGTH)
        kernel.query_image_name(process, 0, program, ctypes.byref(length))
        information = kernel.ProcessInformation()
        size_bytes = ctypes.sizeof(information)
        kernel.query_process(process, 0, ctypes.byref(information), size_bytes, None)
        return program.value, information.parent_pid
    finally:
        _winapi.CloseHandle(process)


@cache
def _handle_of(pid: int) -> int:
    """Open a process for good: Windows gives its id to no other one while a handle exists."""
    return _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)


def is_running(pid: int) -> bool:
    """Return whether a process runs."""
    try:
        return _winapi.WaitForSingleObject(_handle_of(pid), 0) == _winapi.WAIT_TIMEOUT
    except OSError as error:
        return isinstance(error, PermissionError)
