"""Build and run `zkload_native`, the load generator written in C."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Final

from tests.harness.processes import NoFigureError

from .plan import Dialect, Kind, encode_plan

HERE: Final = Path(__file__).resolve().parent
BUILD: Final = HERE.parent / "build"
SOURCES: Final = (HERE / "zkload_native.c", HERE / "replies.h")
FLAGS: Final = ("-O2", "-std=gnu11", "-Wall", "-Wextra", "-Wshadow", "-Wconversion", "-Werror")
MIXED: Final = {Kind.GET: 4, Kind.SET: 1}


class GeneratorError(NoFigureError):
    """The generator received a wrong reply, or could not run."""


def compiler() -> str | None:
    """Return the path of the C compiler, `$CC` or `cc`, or None."""
    return shutil.which(os.environ.get("CC", "cc"))


def build() -> Path:
    """Return the generator, compiled again if its source has changed. Raises GeneratorError."""
    program = BUILD / "zkload_native"
    newest = max(source.stat().st_mtime for source in SOURCES)
    if program.exists() and program.stat().st_mtime > newest:
        return program
    cc = compiler()
    if cc is None:
        raise GeneratorError("no C compiler found: install `cc`, or set $CC")
    BUILD.mkdir(exist_ok=True)
    made = BUILD / f"zkload_native.{os.getpid()}"
    done = subprocess.run(
        [cc, *FLAGS, "-o", made, SOURCES[0]], capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        raise GeneratorError(f"{cc} failed:\n{done.stderr}")
    made.replace(program)
    return program


def run(
    port: int,
    dialect: Dialect,
    mix: dict[Kind, int],
    *,
    connections: int = 8,
    outstanding: int = 64,
    size_bytes: int = 100,
    keys: int = 1000,
    seconds: float = 4,
    warmup_s: float = 1,
    patience_s: float = 10,
) -> dict[str, Any]:
    """Load the server on `port` and return the figures. Raises GeneratorError for a wrong reply."""
    plan = encode_plan(dialect, mix=mix, connections=connections, keys=keys, size_bytes=size_bytes)
    return run_plan(port, plan, outstanding, seconds, warmup_s, patience_s)


def run_plan(
    port: int,
    plan: bytes,
    outstanding: int,
    seconds: float = 0,
    warmup_s: float = 0,
    patience_s: float = 60,
) -> dict[str, Any]:
    """Run a plan; without `seconds`, only its creates and final reads. Raises GeneratorError."""
    program = build()
    with tempfile.NamedTemporaryFile(dir=BUILD, suffix=".plan") as file:
        file.write(plan)
        file.flush()
        command: list[str] = [
            str(program),
            *("--plan", file.name, "--port", str(port)),
            *("--outstanding", str(outstanding), "--seconds", str(seconds)),
            *("--warmup", str(warmup_s), "--patience", str(patience_s)),
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        found = json.loads(done.stdout)["error"] if done.stdout else done.stderr.strip()
        raise GeneratorError(f"{found} (exit {done.returncode})")
    result: dict[str, Any] = json.loads(done.stdout)
    return result
