"""The calls of `os` that the file interface needs, with the behaviour that they have on POSIX.

Files are binary, can be renamed and deleted while they are open, and can have any name that is
valid for a topic. Three rules of Windows remain, and the simulated disk checks them: no rename onto
an open file, no rename of a directory with open files, and a deleted file can keep its name until
it is closed.

The functions call Python's low-level module `nt`, so that the mocks of a test do not reach them.
"""

import ctypes
import errno
import msvcrt
import ntpath
import sys
from collections.abc import Callable, Sequence
from os import O_CREAT, O_EXCL, O_RDWR, O_WRONLY, stat_result
from stat import S_ISDIR
from time import sleep
from typing import Any, Final

from . import kernel

assert sys.platform == "win32"

Buffer = bytes | bytearray | memoryview

_nt: Final[Any] = sys.modules["nt"]
_VERBATIM: Final = "\\\\?\\"
_GENERIC_READ: Final = 0x8000_0000
_GENERIC_WRITE: Final = 0x4000_0000
_SHARE_READ_WRITE_DELETE: Final = 7
_CREATE_NEW: Final = 1
_OPEN_EXISTING: Final = 3
_OPEN_ALWAYS: Final = 4
_ATTRIBUTE_NORMAL: Final = 0x80
_END_OF_FILE_INFO: Final = 6
_LOCK_AT_ONCE: Final = 1
_LOCK_EXCLUSIVE: Final = 2
_LOCKED_POSITION: Final = 1 << 40
"""A lock also blocks readers, so it covers a byte far behind the content."""
_ERROR_LOCK_VIOLATION: Final = 33
_ERROR_HANDLE_EOF: Final = 38
_ERRORS_OF_BUSY_FILES: Final = (5, 32)
"""ERROR_ACCESS_DENIED and ERROR_SHARING_VIOLATION."""
_RETRY_COUNT: Final = 200
_RETRY_SECONDS: Final = 0.01


def full_path(path: str) -> str:
    """Return a form that may exceed 260 characters, and in which `aux.events` is no device."""
    # `abspath` would replace the name of a device.
    absolute = ntpath.normpath(ntpath.join(_nt.getcwd(), path))
    if absolute.startswith(_VERBATIM):
        return absolute
    if absolute.startswith("\\\\"):
        return f"{_VERBATIM}UNC{absolute[1:]}"
    return _VERBATIM + absolute


def open(path: str, flags: int, _mode: int = 0) -> int:
    """Open a file. It gets the permissions of its directory."""
    access = _GENERIC_READ
    if flags & (O_RDWR | O_WRONLY):
        access |= _GENERIC_WRITE
    creation = _OPEN_EXISTING
    if flags & O_EXCL:
        creation = _CREATE_NEW
    elif flags & O_CREAT:
        creation = _OPEN_ALWAYS
    handle = kernel.create_file(
        full_path(path), access, _SHARE_READ_WRITE_DELETE, None, creation, _ATTRIBUTE_NORMAL, None
    )
    if handle == -1:
        raise kernel.last_error(path)
    return msvcrt.open_osfhandle(handle, _nt.O_NOINHERIT)


def pread(fd: int, size_bytes: int, position: int) -> bytes:
    buffer = ctypes.create_string_buffer(size_bytes)
    count = ctypes.c_uint32()
    start = kernel.Position(offset=position)
    has_read = kernel.read_file(
        msvcrt.get_osfhandle(fd), buffer, size_bytes, ctypes.byref(count), ctypes.byref(start)
    )
    if not has_read and ctypes.get_last_error() != _ERROR_HANDLE_EOF:
        raise kernel.last_error()
    return ctypes.string_at(buffer, count.value)


def pwrite(fd: int, data: Buffer, position: int) -> int:
    content = bytes(data)
    count = ctypes.c_uint32()
    start = kernel.Position(offset=position)
    has_written = kernel.write_file(
        msvcrt.get_osfhandle(fd), content, len(content), ctypes.byref(count), ctypes.byref(start)
    )
    if not has_written:
        raise kernel.last_error()
    return count.value


def pwritev(fd: int, buffers: Sequence[Buffer], position: int, flags: int = 0) -> int:
    assert not flags, flags
    return pwrite(fd, b"".join(buffers), position)


def ftruncate(fd: int, size_bytes: int) -> None:
    """Set the size. `os.ftruncate` would use the file's position, which all threads share."""
    size = ctypes.c_int64(size_bytes)
    handle = msvcrt.get_osfhandle(fd)
    if not kernel.set_file_information(handle, _END_OF_FILE_INFO, ctypes.byref(size), 8):
        raise kernel.last_error()


def fdatasync(fd: int) -> None:
    _nt.fsync(fd)


def _unsupported(*_arguments: object) -> int:
    raise OSError(errno.ENOSYS, "this system call is not available on Windows")


posix_fadvise = posix_fallocate = _unsupported


def lock(fd: int, *, is_shared: bool) -> None:
    """Lock a file until it is closed. Raises BlockingIOError if the file is locked."""
    flags = _LOCK_AT_ONCE if is_shared else _LOCK_AT_ONCE | _LOCK_EXCLUSIVE
    start = kernel.Position(offset=_LOCKED_POSITION)
    if kernel.lock_file(msvcrt.get_osfhandle(fd), flags, 0, 1, 0, ctypes.byref(start)):
        return
    if ctypes.get_last_error() == _ERROR_LOCK_VIOLATION:
        raise BlockingIOError(errno.EAGAIN, "the file is locked")
    raise kernel.last_error()


def stat(path: str) -> stat_result:
    status: stat_result = _nt.stat(full_path(path))
    return status


def listdir(path: str) -> list[str]:
    names: list[str] = _nt.listdir(full_path(path))
    return names


def makedirs(path: str, *, exist_ok: bool) -> None:
    assert exist_ok
    path = full_path(path)
    if _is_directory(path):
        return
    parent = ntpath.dirname(path)
    if parent != path:
        makedirs(parent, exist_ok=True)
    try:
        _nt.mkdir(path)
    except FileExistsError:
        if not _is_directory(path):  # otherwise another process has just created it
            raise


def _is_directory(path: str) -> bool:
    try:
        return S_ISDIR(_nt.stat(path).st_mode)
    except OSError:
        return False


def rename(source: str, target: str) -> None:
    _retry_while_busy(_nt.replace, source, target)


def unlink(path: str) -> None:
    _retry_while_busy(_nt.unlink, path)


def rmdir(path: str) -> None:
    _retry_while_busy(_nt.rmdir, path)


def _retry_while_busy(call: Callable[..., None], *paths: str) -> None:
    """Retry for 2 s, because virus scanners and indexers keep new files open for a moment."""
    full_paths = [full_path(each) for each in paths]
    for _ in range(_RETRY_COUNT):
        try:
            return call(*full_paths)
        except OSError as error:
            # A deleted file stays in its directory until the scanner has closed it.
            if error.winerror not in _ERRORS_OF_BUSY_FILES and error.errno != errno.ENOTEMPTY:
                raise
        sleep(_RETRY_SECONDS)
    return call(*full_paths)
