"""Protects servers that run in a test's process from the test's mocks and forks.

A test may patch a function of `os` or `asyncio`. The servers therefore use private copies of both
modules. The copies contain the original functions, taken from Python's low-level module `posix` and
from asyncio's submodules, which tests do not patch.

If the test forks, the child process inherits the sockets and file locks of the servers. It would
thus keep the port of a killed server open. A fork handler therefore closes these sockets and locks
in the child, before `fork` returns in the parent.
"""

import asyncio
import os
import sys
from _socket import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache
from stat import S_ISDIR, S_ISSOCK
from types import FunctionType, ModuleType
from typing import Any, Final
from weakref import WeakSet

from duolog_runtime.disk.files import RealFile, RealFiles
from duolog_runtime.system import (
    file_calls,
    full_path,
    register_at_fork,
    unpatched_os,
    wait_for_pipe,
)

from ..member import Member

_PACKAGES: Final = ("kbroker", "zkserver", "duolog", "duolog_runtime", "duolog_cluster")
_FORK_WAIT_MS: Final = 5_000
_system: Final = unpatched_os


def _copy_of(module: ModuleType, replaced: dict[str, Any]) -> Any:
    copy = ModuleType(module.__name__)
    vars(copy).update(vars(module) | replaced)
    return copy


def _exists(path: str) -> bool:
    return bool(_system.access(path, os.F_OK))


def _makedirs(path: str, mode: int = 0o777, exist_ok: bool = False) -> None:
    parent = path.rstrip("/").rpartition("/")[0]
    if parent and not _exists(parent):
        _makedirs(parent, exist_ok=True)
    try:
        _system.mkdir(path, mode)
    except OSError:
        if not (exist_ok and _exists(path) and S_ISDIR(_system.stat(path).st_mode)):
            raise


_OS: Final = _copy_of(
    os,
    {name: each for name, each in vars(_system).items() if callable(each)}
    | {"makedirs": _makedirs, "path": _copy_of(os.path, {"exists": _exists})},
)
_FILE_CALLS: Final = _OS if file_calls is os else file_calls
"""The calls of Windows use the low-level module already."""
_ASYNCIO: Final = _copy_of(
    asyncio,
    {
        name: getattr(part, name)
        for part in (asyncio.tasks, asyncio.timeouts, asyncio.locks, asyncio.queues, asyncio.events)
        for name in part.__all__
    },
)


def shield_event_loops() -> None:
    """Give the loaded modules of the servers the copy of asyncio. Idempotent."""
    _shield_modules(len(sys.modules))


@lru_cache(1)
def _shield_modules(_loaded_count: int) -> None:
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in _PACKAGES and vars(module).get("asyncio") is asyncio:
            vars(module)["asyncio"] = _ASYNCIO


def _with_copy_of_os[T: type](cls: T) -> T:
    """Give a class the methods of its base class, each with the copy of `os` as a global."""
    for name, each in vars(cls.__bases__[0]).items():
        if isinstance(each, FunctionType) and name not in vars(cls):
            scope = each.__globals__ | {"os": _OS, "file_calls": _FILE_CALLS}
            copy = FunctionType(each.__code__, scope, name, each.__defaults__, each.__closure__)
            copy.__kwdefaults__ = each.__kwdefaults__
            setattr(cls, name, copy)
    return cls


@_with_copy_of_os
class ShieldedFile(RealFile):
    """A file of the operating system that no mock reaches."""

    __slots__ = ("__weakref__",)


@_with_copy_of_os
class ShieldedFiles(RealFiles):
    """Files of the operating system that no mock reaches."""

    file_type: type[RealFile] = ShieldedFile

    def lock(self, path: str) -> RealFile:
        """Lock a file, for this process only."""
        file = super().lock(path)
        _forks.locks.add(file)
        return file


def new_directory(prefix: str) -> str:
    """Create a private temporary directory."""
    import tempfile

    path = f"{tempfile.gettempdir()}/{prefix}{_system.urandom(6).hex()}"
    _system.mkdir(path, 0o700)
    return path


def remove_directory(path: str) -> None:
    """Delete a directory with its content, as far as possible."""
    with suppress(OSError):
        for each in list(_system.scandir(full_path(path))):
            with suppress(OSError):
                is_directory = each.is_dir(follow_symlinks=False)
                (remove_directory if is_directory else _system.unlink)(each.path)
        _system.rmdir(path)


class _Forks:
    """The callbacks around `fork`."""

    def __init__(self) -> None:
        self.locks: WeakSet[RealFile] = WeakSet()
        self.clusters: set[Callable[[], Iterable[Member]]] = set()
        self._pipes: list[tuple[int, int]] = []

    def before(self) -> None:
        if self.clusters:
            self._pipes.append(_system.pipe())

    def in_parent(self) -> None:
        if self._pipes:
            reading, writing = self._pipes.pop()
            _system.close(writing)
            wait_for_pipe(reading, _FORK_WAIT_MS)
            _system.close(reading)

    def in_child(self) -> None:
        try:
            if self.clusters:
                # Their owners may still close the descriptors, so the numbers must stay in use.
                nothing = _system.open("/dev/null", _system.O_RDWR)
                for each in self._descriptors():
                    _system.dup2(nothing, each, inheritable=False)
                _system.close(nothing)
        finally:
            self.clusters.clear()
            self.locks.clear()
            while self._pipes:
                for each in self._pipes.pop():
                    _system.close(each)

    def _descriptors(self) -> list[int]:
        members = [each for members_of in self.clusters for each in members_of()]
        loops = [each.thread.loop for each in members if each.thread is not None]
        ports = {each.port for each in members}.union(*[each.ports for each in loops])
        for loop in loops:
            names = [x.get_extra_info("sockname") for x in loop.outgoing if not x.is_closing()]
            ports |= {each[1] for each in names if each}
        found = [fd for each in self.locks if (fd := each.fileno()) is not None and fd >= 0]
        numbers = map(int, _system.listdir("/dev/fd"))
        return found + [each for each in numbers if _local_port(each) in ports - {0}]


def _local_port(fd: int) -> int:
    """Return the local port of a socket; 0 for other descriptors."""
    with suppress(OSError):
        if S_ISSOCK(_system.fstat(fd).st_mode):
            found = socket(fileno=fd)
            try:
                name = found.getsockname()
            finally:
                found.detach()
            if isinstance(name, tuple) and isinstance(name[0], str):
                return int(name[1])
    return 0


_forks: Final = _Forks()
running_clusters: Final = _forks.clusters
"""For each running cluster, a function that returns its servers."""
register_at_fork(
    before=_forks.before, after_in_parent=_forks.in_parent, after_in_child=_forks.in_child
)
