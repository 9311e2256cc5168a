"""The file `reserve`, which only occupies disk space. Deleting it frees room on a full disk.

Source: CockroachDB's ballast file.
"""

import os
import random
from contextlib import closing, suppress
from typing import Final

from duolog_runtime.disk.file_pool import NO_SPACE
from duolog_runtime.disk.files import Files
from duolog_runtime.system import disk_space

RESERVE_FILE: Final = "reserve"
_MAX_SHARE: Final = 20
"""The reserve has at most a twentieth of its disk."""
_CHUNK_BYTES: Final = 256 * 1024


def disk_bytes(directory: str) -> tuple[int, int] | None:
    """Return the size and the free space of a directory's disk; None for a simulated one."""
    try:
        return disk_space(directory)
    except OSError:
        return None


class Reserve:
    """Creates and deletes the file `reserve`. All methods block, and raise OSError."""

    def __init__(self, files: Files, directory: str, max_bytes: int) -> None:
        self._files = files
        self._directory = directory
        self._max_bytes = max_bytes
        self.path = f"{directory}/{RESERVE_FILE}"

    def release(self) -> bool:
        """Delete the file. Returns false if it does not exist."""
        try:
            self._files.unlink(self.path)
        except FileNotFoundError:
            return False
        return True

    def fill(self, *, with_margin: bool) -> bool:
        """Grow the file to its full size. Returns false, and takes no space, if it cannot fit.

        `with_margin` requires the same amount of space to stay free, so that the disk does not fill
        up again at once.
        """
        # A descriptor shows that the files are those of this machine.
        with closing(self._files.open(self.path, create=True)) as file:
            disk = None if file.fileno() is None else disk_bytes(self._directory)
            size_bytes = min(self._max_bytes, disk[0] // _MAX_SHARE) if disk else self._max_bytes
            before = min(file.size(), size_bytes)
            wanted = size_bytes + max(size_bytes, 1) if with_margin else size_bytes
            is_filled = disk is None or disk[1] >= wanted - before
            if is_filled and before < wanted:
                # A file system that compresses would store zeros in no space.
                chunk = random.Random(0).randbytes(min(_CHUNK_BYTES, wanted))
                try:
                    for position in range(before, wanted, len(chunk)):
                        file.pwrite(chunk[: wanted - position], position)
                except OSError as error:
                    if error.errno not in NO_SPACE:
                        raise
                    is_filled = False
            kept_bytes = size_bytes if is_filled else before
            if file.size() != kept_bytes:
                file.truncate(kept_bytes)
        if not kept_bytes:
            with suppress(FileNotFoundError):
                self._files.unlink(self.path)
        return is_filled


def release_if_full(directory: str) -> None:
    """Delete the reserve on a full disk, for a zkserver that starts before its broker."""
    disk = disk_bytes(directory)
    if disk is not None and disk[1] < _CHUNK_BYTES:
        with suppress(OSError):
            os.unlink(f"{directory}/{RESERVE_FILE}")
