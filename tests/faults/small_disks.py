"""A small tmpfs for each server, so that a test can fill its disk. Only root can mount it."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Self

_STEP_BYTES: Final = 64 * 1024
SIZE_BYTES: Final = 192 * 1024 * 1024
BALLAST: Final = "ballast"


def may_mount() -> bool:
    """Whether this process can mount file systems."""
    return os.geteuid() == 0 and shutil.which("mount") is not None


class SmallDisks:
    """Disks that are mounted at `NAME-ID/data` in a directory during the `with` block.

    Servers write their logs elsewhere. After an error, the contents of the disks are kept.
    """

    def __init__(
        self,
        directory: Path,
        server_ids: Iterable[int],
        name: str = "server",
        size_bytes: int = SIZE_BYTES,
    ) -> None:
        self._size_bytes = size_bytes
        self._at = {each: directory / f"{name}-{each}" / "data" for each in server_ids}
        self._mounted: list[Path] = []

    def __contains__(self, server_id: int) -> bool:
        return server_id in self._at

    def __enter__(self) -> Self:
        try:
            for each in self._at.values():
                each.mkdir(parents=True)
                options = ["-t", "tmpfs", "-o", f"size={self._size_bytes}", "tmpfs", str(each)]
                subprocess.run(["mount", *options], check=True, capture_output=True)
                self._mounted.append(each)
        except OSError, subprocess.CalledProcessError:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        for server_id, each in self._at.items():
            if each not in self._mounted:
                continue
            self.free(server_id)
            kept = each.with_name(f"{each.name}.kept")
            if any(error):
                shutil.copytree(each, kept)
            subprocess.run(["umount", "--lazy", str(each)], check=False, capture_output=True)
            if any(error):
                each.rmdir()
                kept.rename(each)
        self._mounted.clear()

    def fill(self, server_id: int, *, keep_bytes: int) -> None:
        """Fill the disk except for `keep_bytes`, rounded to whole pages."""
        at = self._at[server_id]
        for _ in range(100):  # a step fails whole if the server has written meanwhile
            free = os.statvfs(at)
            size = free.f_bavail * free.f_frsize - keep_bytes
            if size <= 0:
                return
            with (at / BALLAST).open("ab") as ballast, contextlib.suppress(OSError):
                step = size if size < _STEP_BYTES else size // 2
                os.posix_fallocate(ballast.fileno(), os.fstat(ballast.fileno()).st_size, step)

    def free(self, server_id: int) -> None:
        """Free the space again."""
        (self._at[server_id] / BALLAST).unlink(missing_ok=True)
