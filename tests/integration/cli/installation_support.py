"""Runs a command of a new user."""

import subprocess
from pathlib import Path


def run(
    *words: str | Path,
    directory: Path,
    environment: dict[str, str] | None = None,
    seconds: int = 120,
) -> str:
    done = subprocess.run(
        [str(word) for word in words],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=seconds,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
