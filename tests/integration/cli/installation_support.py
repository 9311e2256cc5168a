"""Commands of a new user, and the README's first test."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from tests.harness import ROOT


def readme_test() -> str:
    """Return the test file that the README shows."""
    text = (ROOT / "README.md").read_text()
    (found,) = re.findall(r"```python\n(# test_shop.py.*?)```", text, re.DOTALL)
    return found


def run(*words: str | Path, directory: Path, environment: dict[str, str] | None = None) -> str:
    done = subprocess.run(
        [str(word) for word in words],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
