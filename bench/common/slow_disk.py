"""Imitates a disk with slower syncs, such as a cloud volume, for all child processes.

python -m bench.common.slow_disk 3 make cluster-chaos    run any command with 3 ms syncs
"""

import argparse
import os
import re
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple
from unittest import mock

from . import programs


class Disk(NamedTuple):
    """The time that is added to each sync, and whether syncs have to take turns."""

    delay_ms: float
    is_serial: bool = False

    def __str__(self) -> str:
        return f"{self.delay_ms:g} ms{' serial' if self.is_serial else ''}"


REAL: Final = Disk(0)


def parse_disk(text: str) -> Disk:
    """Read the value of an option."""
    found = re.fullmatch(r"(\d{1,4}(?:\.\d+)?)(-serial)?", text)
    if found is None:
        raise argparse.ArgumentTypeError(f"{text!r} is no sync time in ms, such as 3 or 3-serial")
    return Disk(float(found[1]), is_serial=bool(found[2]))


class SlowDisk:
    """Controls `slow_disk.c`. The disk can change while the servers run, so JVMs stay warm."""

    def __init__(self, directory: Path) -> None:
        self._path = directory.resolve() / "disk"
        self._path.touch()
        self._switch_to(REAL)

    @contextmanager
    def preloaded(self) -> Iterator[None]:
        """Give this disk to the processes that start in the block. Raises NoFigureError."""
        library = programs.build([Path(__file__).with_suffix(".c")], ["-shared", "-fPIC", "-ldl"])
        if re.search("[ :]", str(library)):  # the loader would only warn, and the disk stay fast
            raise OSError(f"cannot preload {library}: use a path without spaces and colons")
        variables = {"LD_PRELOAD": str(library), "DUOLOG_BENCH_DISK": str(self._path)}
        with mock.patch.dict(os.environ, variables):
            yield

    @contextmanager
    def behaving_as(self, disk: Disk) -> Iterator[None]:
        previous = self._disk
        self._switch_to(disk)
        try:
            yield
        finally:
            self._switch_to(previous)

    def _switch_to(self, disk: Disk) -> None:
        self._disk = disk
        with self._path.open("r+b") as file:  # a mapped file must not be truncated
            file.write(struct.pack("qq", round(disk.delay_ms * 1e6), disk.is_serial))


def main() -> int:
    """Run a command on a slow disk, and return its exit status."""
    parser = argparse.ArgumentParser(description="Run a command with slower syncs.")
    parser.add_argument("disk", type=parse_disk, help="sync time in ms, such as 3 or 3-serial")
    parser.add_argument("program")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)  # a server may run as another user
        disk = SlowDisk(Path(directory))
        with disk.preloaded(), disk.behaving_as(options.disk):
            return subprocess.call([options.program, *options.arguments])


if __name__ == "__main__":
    sys.exit(main())
