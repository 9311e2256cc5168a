"""Runs pytest in a child process, as a user does."""

import os
import subprocess
import sys


def run_pytest(*words: object, **variables: str) -> str:
    """Return the output of a run without this project's configuration."""
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, "-p", "no:asyncio"]
    command += ["-p", "no:cacheprovider", *map(str, words)]
    environ = os.environ | variables
    done = subprocess.run(
        command, check=False, capture_output=True, text=True, timeout=120, env=environ
    )
    return done.stdout + done.stderr
