"""File access without fsync, for test servers whose data is deleted when the cluster stops.

A killed server loses no data, because the operating system keeps what the server has written. Only
a power failure would lose data, and a temporary cluster does not outlive a power failure anyway.

Without fsync, a file operation takes less time than handing it to another thread would. The
server's event loop therefore runs the file operations itself.
"""

import asyncio
from collections.abc import Callable, Sequence

from duolog_runtime.disk.executor import InlineDisk
from duolog_runtime.disk.files import Buffer

from .shield import ShieldedFile, ShieldedFiles


class TemporaryFile(ShieldedFile):
    """A file that is never synced."""

    __slots__ = ()

    def pwritev_durably(self, buffers: Sequence[Buffer], position: int) -> None:
        self.pwritev(buffers, position)

    def begin_sync(self, position: int, size_bytes: int) -> None:
        pass

    def preallocate(self, size_bytes: int) -> None:
        if self.size() < size_bytes:
            self.truncate(size_bytes)

    def sync(self) -> None:
        pass


class TemporaryFiles(ShieldedFiles):
    """The files of a cluster whose data is deleted when the cluster stops."""

    file_type = TemporaryFile

    def sync_dir(self, path: str) -> None:
        pass


class LoopDisk(InlineDisk):
    """A disk executor that runs its jobs on the event loop, after the submitting callback."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(immediate=False)
        self._loop = loop
        self._is_scheduled = False

    def submit[T](
        self, work: Callable[[], T], done: Callable[[T | None, BaseException | None], None]
    ) -> None:
        super().submit(work, done)
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        """Run the next job only, so that clients are served between two jobs."""
        self._is_scheduled = False
        self.run_work()
        self.deliver()
        if self.pending and not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._run)
