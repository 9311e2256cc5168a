"""Compiles the benchmarks' C programs into bench/build when they are needed."""

import os
import shutil
import subprocess
import zlib
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.harness.processes import NoFigureError

BUILD: Final = Path(__file__).resolve().parents[1] / "build"
FLAGS: Final = ("-O2", "-std=gnu23", "-Wall", "-Wextra", "-Wshadow", "-Wconversion", "-Werror")


def compiler() -> str | None:
    """Return the path of the C compiler, `$CC` or `cc`, or None."""
    return shutil.which(os.environ.get("CC", "cc"))


def build(sources: Sequence[Path], flags: Sequence[str] = ()) -> Path:
    """Return the program of a C file, which its headers follow. Raises NoFigureError."""
    inputs = b"".join(each.read_bytes() for each in sources) + " ".join(flags).encode()
    program = BUILD / f"{sources[0].stem}-{zlib.crc32(inputs):08x}"
    if program.exists():
        return program
    cc = compiler()
    if cc is None:
        raise NoFigureError("no C compiler found: install `cc`, or set $CC")
    BUILD.mkdir(exist_ok=True)
    made = program.with_suffix(f".{os.getpid()}")
    done = subprocess.run(
        [cc, *FLAGS, "-o", made, sources[0], *flags], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise NoFigureError(f"{cc} failed:\n{done.stderr}")
    made.replace(program)
    return program
