"""The `duolog` command, run as a process."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

SECONDS = 60

PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"


def pairs(text):
    return dict(each.split("=", 1) for each in text.split())


@contextmanager
def in_background(*command, **variables):
    environ = os.environ | variables | {"PATH": PATH}
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def started(*words: str, temporary: Path | None = None) -> Iterator[subprocess.Popen[str]]:
    """Start a `duolog` process, and kill it at the end if it still runs."""
    environment = dict(os.environ)
    if temporary is not None:
        environment["TMPDIR"] = str(temporary)
    process = subprocess.Popen(
        [sys.executable, "-m", "duolog_cluster", *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.kill()
        process.communicate()


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def first_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return process.stdout.readline()


def ready(process: subprocess.Popen[str]) -> Any:
    line = first_line(process)
    assert line, process.communicate(timeout=SECONDS)
    return json.loads(line)
