"""Build and run `zkload_native`, the load generator written in C."""

import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Final

from tests.harness.processes import NoFigureError

from ..common import programs
from .plan import Dialect, Kind, encode_plan

HERE: Final = Path(__file__).resolve().parent
SOURCES: Final = (HERE / "zkload_native.c", HERE / "replies.h")
MIXED: Final = {Kind.GET: 4, Kind.SET: 1}


class GeneratorError(NoFigureError):
    """The generator received a wrong reply, or could not run."""


def build() -> Path:
    """Return the generator, compiled again if its source has changed. Raises NoFigureError."""
    return programs.build(SOURCES)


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
    with tempfile.NamedTemporaryFile(dir=programs.BUILD, suffix=".plan") as file:
        file.write(plan)
        file.flush()
        command: list[str] = [
            str(program),
            "--plan",
            file.name,
            "--port",
            str(port),
            "--outstanding",
            str(outstanding),
            "--seconds",
            str(seconds),
            "--warmup",
            str(warmup_s),
            "--patience",
            str(patience_s),
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        found = json.loads(done.stdout)["error"] if done.stdout else done.stderr.strip()
        raise GeneratorError(f"{found} (exit {done.returncode})")
    result: dict[str, Any] = json.loads(done.stdout)
    return result
