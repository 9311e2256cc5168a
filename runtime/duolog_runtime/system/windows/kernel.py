"""The functions of Windows' C interface that Python does not offer, with their types."""

import ctypes
import sys
from ctypes import c_int, c_int64, c_size_t, c_ssize_t, c_uint32, c_uint64, c_void_p, c_wchar_p
from typing import Any

assert sys.platform == "win32"


def _function(library: str, name: str, result: type | None, *arguments: type) -> Any:
    function: Any = ctypes.WinDLL(library, use_last_error=True)[name]
    function.restype = result
    function.argtypes = arguments
    return function


def _of_kernel(name: str, result: type | None, *arguments: type) -> Any:
    return _function("kernel32", name, result, *arguments)


create_file = _of_kernel(
    "CreateFileW", c_ssize_t, c_wchar_p, c_uint32, c_uint32, c_void_p, c_uint32, c_uint32, c_void_p
)
read_file = _of_kernel("ReadFile", c_int, c_void_p, c_void_p, c_uint32, c_void_p, c_void_p)
write_file = _of_kernel("WriteFile", c_int, c_void_p, c_void_p, c_uint32, c_void_p, c_void_p)
lock_file = _of_kernel(
    "LockFileEx", c_int, c_void_p, c_uint32, c_uint32, c_uint32, c_uint32, c_void_p
)
set_file_information = _of_kernel(
    "SetFileInformationByHandle", c_int, c_void_p, c_int, c_void_p, c_uint32
)
create_job = _of_kernel("CreateJobObjectW", c_ssize_t, c_void_p, c_void_p)
set_job_information = _of_kernel(
    "SetInformationJobObject", c_int, c_void_p, c_int, c_void_p, c_uint32
)
assign_to_job = _of_kernel("AssignProcessToJobObject", c_int, c_void_p, c_void_p)
terminate_job = _of_kernel("TerminateJobObject", c_int, c_void_p, c_uint32)
query_image_name = _of_kernel(
    "QueryFullProcessImageNameW", c_int, c_void_p, c_uint32, c_wchar_p, c_void_p
)
query_memory = _of_kernel("K32GetProcessMemoryInfo", c_int, c_void_p, c_void_p, c_uint32)
count_console_events = _of_kernel("GetNumberOfConsoleInputEvents", c_int, c_void_p, c_void_p)
read_console_events = _of_kernel("ReadConsoleInputW", c_int, c_void_p, c_void_p, c_uint32, c_void_p)
query_process = _function(
    "ntdll", "NtQueryInformationProcess", c_int, c_void_p, c_int, c_void_p, c_uint32, c_void_p
)
resume_process = _function("ntdll", "NtResumeProcess", c_int, c_void_p)
select = _function("ws2_32", "select", c_int, c_int, c_void_p, c_void_p, c_void_p, c_void_p)

_query_counter = _of_kernel("QueryPerformanceCounter", c_int, c_void_p)
_query_time = _of_kernel("GetSystemTimePreciseAsFileTime", None, c_void_p)
_COUNTS_PER_SECOND = c_int64()
_of_kernel("QueryPerformanceFrequency", c_int, c_void_p)(ctypes.byref(_COUNTS_PER_SECOND))
_FILE_TIME_OF_1970 = 116_444_736_000_000_000
"""A FILETIME counts units of 100 ns since 1601."""


class Position(ctypes.Structure):
    """OVERLAPPED: the place in a file at which a call begins."""

    _fields_ = (("status", c_size_t * 2), ("offset", c_int64), ("event", c_void_p))


class JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION, with names for the fields that duolog sets."""

    _fields_ = (
        ("times", c_int64 * 2),
        ("flags", c_uint32),
        ("working_set", c_size_t * 2),
        ("process_count", c_uint32),
        ("affinity", c_size_t),
        ("classes", c_uint32 * 2),
        ("io_counters", c_uint64 * 6),
        ("process_memory_bytes", c_size_t),
        ("other_memory", c_size_t * 3),
    )


class MemoryCounters(ctypes.Structure):
    """PROCESS_MEMORY_COUNTERS."""

    _fields_ = (
        ("counts", c_uint32 * 2),
        ("peak_resident_bytes", c_size_t),
        ("resident_bytes", c_size_t),
        ("others", c_size_t * 6),
    )


class ProcessInformation(ctypes.Structure):
    """PROCESS_BASIC_INFORMATION."""

    _fields_ = (("others", c_size_t * 5), ("parent_pid", c_size_t))


class ConsoleEvent(ctypes.Structure):
    """INPUT_RECORD, with the fields of a KEY_EVENT_RECORD."""

    _fields_ = (
        ("kind", ctypes.c_uint16),
        ("is_down", c_int),
        ("repeat_count", ctypes.c_uint16),
        ("codes", ctypes.c_uint16 * 2),
        ("character", ctypes.c_wchar),
        ("modifiers", c_uint32),
    )


def last_error(path: str | None = None) -> OSError:
    """Return the error of this thread's last failed call."""
    error = ctypes.WinError(ctypes.get_last_error())
    error.filename = path
    return error


def monotonic_ns() -> int:
    """Read the performance counter. No library that freezes the module `time` reaches it."""
    count = c_int64()
    _query_counter(ctypes.byref(count))
    return count.value * 1_000_000_000 // _COUNTS_PER_SECOND.value


def time_ns() -> int:
    """Read the time of day. No library that freezes the module `time` reaches this call."""
    file_time = c_int64()
    _query_time(ctypes.byref(file_time))
    return (file_time.value - _FILE_TIME_OF_1970) * 100
