"""The calls that differ between Linux, macOS and Windows. No other package asks for the platform.

This module has the calls for files, clocks, limits and sockets. Those for processes, signals and
the keyboard have modules of their own. The folder `windows` calls Windows' C interface where
Python offers too little.

It imports no other folder of the runtime.
"""

import errno
import io
import os
import select
import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING, Any, BinaryIO, Final

if TYPE_CHECKING:
    from asyncio import SelectorEventLoop

# `file_calls` has the functions of `os` that the file interface needs, as they behave on POSIX.
if sys.platform == "win32":
    from .windows import file_calls as file_calls
    from .windows import kernel as _kernel
    from .windows import processes as _processes
else:
    file_calls = os

IS_WINDOWS: Final = sys.platform == "win32"
"""For messages and refusals. A call that differs belongs in this package."""
unpatched_os: Final[Any] = sys.modules[os.name]
"""The low-level module behind `os`. Mocks, gevent and pyfakefs leave it alone."""

MONOTONIC: Final[int] = getattr(time, "CLOCK_UPTIME_RAW", getattr(time, "CLOCK_MONOTONIC", 1))
"""The clock of the event loop."""
REALTIME: Final[int] = getattr(time, "CLOCK_REALTIME", 0)
USER_TIMEOUT: Final[int | None] = getattr(socket, "TCP_USER_TIMEOUT", None)
"""Socket option for `Link.drop_unreceived`; None if the operating system does not have it."""
UNSENT_LIMIT: Final[int | None] = (
    getattr(socket, "TCP_NOTSENT_LOWAT", None) if sys.platform == "linux" else None
)
"""Linux: socket option for `Link.limit_socket_queue`."""
HAS_FDATASYNC: Final = hasattr(os, "fdatasync")
HAS_FILE_MODES: Final = sys.platform != "win32"
OPEN_DIRECTORY: Final[int | None] = getattr(os, "O_DIRECTORY", None)
"""Flag that opens a directory for a sync; None on Windows, which cannot sync a directory."""
_MFD_CLOEXEC: Final = 1
"""From linux/memfd.h."""
WRITE_THROUGH: Final[int | None] = getattr(os, "RWF_DSYNC", None)
"""Linux: flag of a write that also syncs the written data."""
BEGIN_WRITE_BACK: Final[int | None] = (
    getattr(os, "POSIX_FADV_DONTNEED", None) if sys.platform == "linux" else None
)
"""Linux: advice that starts to write modified pages. Pages that it removes from the cache are
already written."""
_WIPE_ON_FORK: Final = 18
_SO_NWRITE: Final = 0x1024
_BYTES_ACKED: Final = slice(120, 128)
"""The place of `tcpi_bytes_acked` in Linux's `struct tcp_info`."""
UNLIMITED_FILES: Final = 1 << 30
PORTABLE_FILES: Final = 10_240
"""A limit of open files that macOS always accepts (OPEN_MAX)."""
_WINDOWS_FILES: Final = 8_192
"""The limit of open files in Windows' C library."""


def _portable_clock_ns(clock_id: int) -> int:
    if sys.platform == "win32":
        return _kernel.monotonic_ns() if clock_id == MONOTONIC else _kernel.time_ns()
    return time.monotonic_ns() if clock_id == MONOTONIC else time.time_ns()


read_clock_ns: Final[Callable[[int], int]] = getattr(time, "clock_gettime_ns", _portable_clock_ns)


@cache
def machine_boot_id() -> str:
    """Return a word that changes whenever the machine boots.

    On systems other than Linux and macOS, it changes with every process.
    """
    text = ""
    with suppress(OSError):
        if sys.platform == "darwin":
            import subprocess

            command = ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]
            text = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        else:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                text = file.read()
    return text.strip() or os.urandom(16).hex()


@cache
def c_clock() -> Callable[[int], int]:
    """Return `clock_gettime` of the C library, with a result in ns."""
    if read_clock_ns is _portable_clock_ns:
        return read_clock_ns
    import ctypes

    clock_gettime, timespec = ctypes.PyDLL(None).clock_gettime, ctypes.c_long * 2

    def read(clock_id: int) -> int:
        reading = timespec()
        clock_gettime(clock_id, reading)
        return int(reading[0] * 1_000_000_000 + reading[1])

    return read


def resident_bytes() -> int:
    """Return the resident memory of this process, or its peak if the system only reports that."""
    if sys.platform == "win32":
        return _processes.resident_bytes()
    try:
        with open("/proc/self/statm", encoding="ascii") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        import resource

        peak: int = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak * (1 if sys.platform == "darwin" else 1024)


@contextmanager
def as_file(content: bytes) -> Iterator[str]:
    """Yield the path of a new file, for code that accepts only paths, such as the ssl module.

    On Linux the file is in memory, so this works in a container without a writable directory.
    """
    with ExitStack() as stack:
        if (create := _memfd_create()) is not None:
            descriptor = create("identity")
            stack.callback(os.close, descriptor)
            path = f"/proc/self/fd/{descriptor}"
        else:
            from tempfile import TemporaryDirectory

            path = os.path.join(stack.enter_context(TemporaryDirectory()), "identity")
        with open(path, "wb") as file:
            file.write(content)
        yield path


@cache
def _memfd_create() -> Callable[[str], int] | None:
    """Return the function that creates a file in memory, or None if this system has none."""
    if not (sys.platform.startswith("linux") and os.path.isdir("/proc/self/fd")):
        return None
    if hasattr(os, "memfd_create"):
        return os.memfd_create

    # A Python that was built for an old C library, such as conda-forge's, lacks that function.
    try:
        from ctypes import CDLL, get_errno

        function = CDLL(None, use_errno=True).memfd_create
    except ImportError, AttributeError:
        return None

    def create(name: str) -> int:
        descriptor: int = function(name.encode(), _MFD_CLOEXEC)
        if descriptor < 0:
            raise OSError(get_errno(), os.strerror(get_errno()))
        return descriptor

    return create


def open_descriptors() -> int:
    """Return the number of open file descriptors of this process, or -1 if it is unknown."""
    for directory in ("/proc/self/fd", "/dev/fd"):
        try:
            return len(os.listdir(directory))
        except OSError:
            continue
    return -1


def descriptor_limit() -> int:
    """Return the maximum number of open files of this process."""
    if sys.platform == "win32":
        return _WINDOWS_FILES
    import resource

    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return UNLIMITED_FILES if limit == resource.RLIM_INFINITY else limit


def raise_file_limit(wanted: int = UNLIMITED_FILES) -> None:
    """Raise the limit of open files towards `wanted`. Shells set 1,024, and on macOS 256."""
    if sys.platform == "win32":
        return
    import resource

    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    highest = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
    for limit in (highest, 61_440, 24_576, PORTABLE_FILES):  # macOS does not report its maximum
        if descriptor_limit() < limit <= highest:
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))


def limit_memory(size_bytes: int) -> None:
    """Limit the heap of this process, if the system permits that."""
    if sys.platform == "win32":
        with suppress(OSError):
            _processes.Job(memory_bytes=size_bytes).add(os.getpid())
        return
    import resource

    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_DATA, (size_bytes, size_bytes))


def limit_cpu_time(seconds: float) -> None:
    """End this process after that much further CPU time; 0 removes the limit.

    Windows has no such timer, so the elapsed time counts there.
    """
    if sys.platform == "win32":
        import faulthandler  # its timer ends even a process that never releases the GIL

        faulthandler.cancel_dump_traceback_later()
        if seconds:
            faulthandler.dump_traceback_later(seconds, file=_discarded_output(), exit=True)
    else:
        import signal

        signal.setitimer(signal.ITIMER_PROF, seconds)


@cache
def _discarded_output() -> int:
    return os.open(os.devnull, os.O_WRONLY)


yield_core: Final[Callable[[], None]] = getattr(os, "sched_yield", lambda: time.sleep(0))
"""Let another process use this CPU core."""


def host_name() -> str:
    """Return the name of this machine."""
    return socket.gethostname()


def full_path(path: str) -> str:
    """Return a form of a path below which `os` and `shutil` can reach the files of any topic."""
    if sys.platform == "win32":
        return file_calls.full_path(path)
    return path


@contextmanager
def temporary_directory(prefix: str) -> Iterator[str]:
    """Yield a private directory for the data of servers, and delete it afterwards."""
    import shutil
    import tempfile

    path = tempfile.mkdtemp(prefix=prefix)
    try:
        yield path
    finally:
        shutil.rmtree(full_path(path), ignore_errors=True)


def open_for_reading(path: str) -> BinaryIO:
    """Open a file that a user has named. "/dev/stdin" works on Windows too."""
    if sys.platform == "win32" and path == "/dev/stdin":
        return open(0, "rb", closefd=False)
    return open(path, "rb")


def write_utf8() -> None:
    """Let stdout and stderr use UTF-8 on Windows, where pipes and files get an old code page."""
    if sys.platform == "win32" and not os.environ.get("PYTHONIOENCODING"):
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(encoding="utf-8", errors=stream.errors)


def export_command(variables: dict[str, str]) -> str:
    """Return the line that sets variables in the user's shell; on Windows, that is PowerShell."""
    if sys.platform == "win32":
        escaped = {name: value.replace("'", "''") for name, value in variables.items()}
        return "; ".join(f"$env:{name} = '{value}'" for name, value in escaped.items())
    import shlex

    assignments = [f"{name}={shlex.quote(value)}" for name, value in variables.items()]
    return " ".join(["export", *assignments])


def disk_space(directory: str) -> tuple[int, int]:
    """Return the size and the free space of a directory's disk, in bytes. Raises OSError."""
    if sys.platform == "win32":
        import shutil

        usage = shutil.disk_usage(directory)
        return usage.total, usage.free
    disk = os.statvfs(directory)
    return disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize


def is_readable_by_others(status: os.stat_result) -> bool:
    """Return whether the mode of a file lets other users read it. Windows has no such modes.

    A group may read a file of root, because Kubernetes mounts a Secret in that way.
    """
    if sys.platform == "win32":
        return False
    is_mounted = status.st_uid == 0 and os.geteuid() != 0
    return bool(status.st_mode & (0o037 if is_mounted else 0o077))


def sync_drive(descriptor: int) -> bool:
    """Sync a file or a directory on macOS, where fsync does not empty the cache of the drive.

    Returns False on other systems, and on volumes such as SMB shares that offer only fsync.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return True
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):
                raise
    return False


def lock_file(descriptor: int, *, is_shared: bool = False) -> None:
    """Lock an open file until it is closed. Raises BlockingIOError if the file is locked."""
    if sys.platform == "win32":
        file_calls.lock(descriptor, is_shared=is_shared)
        return
    import fcntl

    fcntl.flock(descriptor, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def refuse_shared_port(host: str, port: int) -> None:
    """Raise OSError if another program serves a loopback port through all interfaces.

    macOS would allow a second listener there, which then takes the clients of Docker's port.
    """
    if sys.platform != "linux" and port and host == "127.0.0.1":
        with socket.socket() as probe:
            probe.settimeout(0.05)
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                raise OSError(errno.EADDRINUSE, "address already in use")


def has_peer_closed(descriptor: int) -> bool:
    """Return whether the other side has closed a non-blocking socket, without consuming data.

    Only Linux can tell that while data waits in the socket.
    """
    if sys.platform == "win32":
        link = socket.socket(fileno=descriptor)
        try:
            return not link.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        finally:
            link.detach()
    events = select.poll()
    events.register(descriptor, getattr(select, "POLLRDHUP", select.POLLHUP))
    return bool(events.poll(0))


def unacknowledged_bytes(link: socket.socket) -> int:
    """Return the size of the data in a TCP socket's send queue; 0 if the system cannot tell."""
    with suppress(OSError, ValueError):  # the connection may have ended
        if sys.platform == "linux":
            import fcntl
            import termios

            found = fcntl.ioctl(link.fileno(), termios.TIOCOUTQ, bytes(4))
            return int.from_bytes(found, sys.byteorder)
        if sys.platform == "darwin":
            return link.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    return 0


def acknowledged_bytes(link: socket.socket) -> int:
    """Return how many bytes the peer of a TCP socket has taken; 0 if the system cannot tell."""
    with suppress(OSError, ValueError):
        if sys.platform == "linux":
            info = link.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _BYTES_ACKED.stop)
            return int.from_bytes(info[_BYTES_ACKED], sys.byteorder)
    return 0


def wait_for_pipe(descriptor: int, timeout_ms: int) -> None:
    """Wait until a pipe has data or is closed. This serves `fork`, so Windows does not wait."""
    if sys.platform != "win32":
        events = select.poll()
        events.register(descriptor, select.POLLIN)
        events.poll(timeout_ms)


def selector_loop_type() -> type[SelectorEventLoop]:
    """Return the class of the event loops for a system without uvloop."""
    if sys.platform == "win32":
        from .windows.loop import WindowsLoop

        return WindowsLoop
    from asyncio import SelectorEventLoop

    return SelectorEventLoop


def fork_mark() -> memoryview:
    """Return a byte that is 1 here and 0 in a child process. It is cheaper to read than the pid.

    It is always 0 on a system without Linux's MADV_WIPEONFORK.
    """
    if sys.platform == "linux":
        import mmap

        with suppress(OSError):
            page = mmap.mmap(-1, 1, mmap.MAP_PRIVATE)
            page.madvise(_WIPE_ON_FORK)
            page[0] = 1
            return memoryview(page)
    return memoryview(bytearray(1))


def register_at_fork(**handlers: Callable[[], object]) -> None:
    """Call `os.register_at_fork` on systems that can fork."""
    if hasattr(unpatched_os, "register_at_fork"):
        unpatched_os.register_at_fork(**handlers)
