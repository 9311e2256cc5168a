"""Simulates a full disk for one server of a test cluster, by wrapping its file operations."""

import errno
import os
from collections.abc import Sequence
from typing import Any

from duolog_runtime.disk.files import Buffer, File, Files
from kbroker.metadata.topic_rules.topic_names import INTERNAL_TOPICS
from kbroker.storage.file_names import LOG_SUFFIX

_DIRECTORY_BYTES = 4096


class FillableFiles:
    """`Files` with a limit. A full disk refuses growth; deleting a file gives its room back.

    The records of clients get only the room of deleted records. Otherwise the small records of a
    test would fit into that of the broker's reserve, or of a checkpoint.
    """

    def __init__(self, files: Files) -> None:
        self._files = files
        self.room_bytes: int | None = None
        """Free space; None means that of the real disk."""
        self._records_room_bytes = 0

    def fill(self) -> None:
        """Use up the free space."""
        self.room_bytes = self._records_room_bytes = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._files, name)

    def take(self, size_bytes: int, path: str) -> None:
        """Use space, or with a negative size release it. Raises OSError."""
        if (room_bytes := self.room_bytes) is not None:
            records_bytes = size_bytes if _has_records(path) else 0
            if size_bytes > room_bytes or records_bytes > self._records_room_bytes:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
            self.room_bytes = room_bytes - size_bytes
            self._records_room_bytes -= records_bytes

    def open(self, path: str, *, create: bool = False, exclusive: bool = False) -> Any:
        """See `Files`."""
        return _FillableFile(self._files.open(path, create=create, exclusive=exclusive), self)

    def mkdir(self, path: str) -> None:
        """See `Files`."""
        if self.room_bytes is not None and not self._files.exists(path):
            self.take(_DIRECTORY_BYTES, path)
        self._files.mkdir(path)

    def rename(self, source: str, target: str) -> None:
        """See `Files`."""
        size_bytes = self._size_of(target)
        self._files.rename(source, target)
        self.take(-size_bytes, target)

    def unlink(self, path: str) -> None:
        """See `Files`."""
        size_bytes = self._size_of(path)
        self._files.unlink(path)
        self.take(-size_bytes, path)

    def _size_of(self, path: str) -> int:
        if self.room_bytes is None:
            return 0
        try:
            file = self._files.open(path)
        except OSError:
            return 0
        try:
            return file.size()
        finally:
            file.close()


def _has_records(path: str) -> bool:
    """Return whether a file is a segment of a client's topic, also one that is being deleted."""
    *_, partition, name = path.split("/")
    is_segment = name.partition(LOG_SUFFIX)[0].isdecimal()
    return is_segment and partition.rpartition("-")[0] not in INTERNAL_TOPICS


class _FillableFile:
    def __init__(self, file: File, disk: FillableFiles) -> None:
        self._file, self._disk = file, disk

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)

    @property
    def path(self) -> str:
        return self._file.path

    @path.setter
    def path(self, value: str) -> None:
        self._file.path = value

    def _grow(self, position: int, buffers: Sequence[Buffer] = ()) -> None:
        if self._disk.room_bytes is not None:
            end = position + sum(map(len, buffers))
            self._disk.take(max(end - self._file.size(), 0), self.path)

    def pwrite(self, data: Buffer, position: int) -> None:
        self._grow(position, [data])
        self._file.pwrite(data, position)

    def pwritev(self, buffers: Sequence[Buffer], position: int) -> None:
        self._grow(position, buffers)
        self._file.pwritev(buffers, position)

    def pwritev_durably(self, buffers: Sequence[Buffer], position: int) -> None:
        self._grow(position, buffers)
        self._file.pwritev_durably(buffers, position)

    def preallocate(self, size_bytes: int) -> None:
        self._grow(size_bytes)
        self._file.preallocate(size_bytes)

    def truncate(self, size_bytes: int) -> None:
        if self._disk.room_bytes is not None:
            self._disk.take(size_bytes - self._file.size(), self.path)
        self._file.truncate(size_bytes)
