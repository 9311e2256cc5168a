"""Runs the console examples of a document with real processes, on free ports."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from tests.harness.documents import blocks, commands
from tests.harness.ports import free_prefixes

SECONDS = 90
PROGRAMS = {"zkserver": "zkserver", "kbroker": "kbroker", "duolog": "duolog_cluster"}

LAG_COLUMN = 5
"""Index of the lag in a row of `duolog zk status`."""


class Machine:
    """A directory with the files of the document, and a shell in which the commands work."""

    def __init__(self, directory: Path, document: Path, prefixes: Sequence[str]) -> None:
        """`prefixes` are the first digits of the document's ports. One digit or `$` follows."""
        self.directory = directory
        self._document = document.read_text()
        self.prefixes = dict(zip(prefixes, free_prefixes(len(prefixes)), strict=True))
        (directory / "bin").mkdir()
        for name, module in PROGRAMS.items():
            shim = directory / "bin" / name
            shim.write_text(f'#!/bin/sh\nexec {sys.executable} -m {module} "$@"\n')
            shim.chmod(0o755)
        self._environment = {**os.environ, "PATH": f"{directory / 'bin'}:{os.environ['PATH']}"}

    def set(self, name: str, value: str) -> None:
        """Set an environment variable, with the ports of this machine."""
        self._environment[name] = self.here(value)

    def run_examples(self) -> int:
        """Write the files of the document, run its commands, and return their number."""
        for text in (*blocks(self._document, "toml"), *blocks(self._document, "sh")):
            name = text.partition("\n")[0].removeprefix("# ")
            if "/" not in name:
                (self.directory / name).write_text(self.here(text))
        text = "".join(blocks(self._document, "console"))
        examples = commands(text)
        for command, expected in examples:
            printed = self.run(command).rstrip("\n")
            printed += "\n" * bool(printed)
            assert pattern(self.here(expected)).fullmatch(printed), (command, printed)
        return len(examples)

    def here(self, text: str) -> str:
        """Replace the ports in a text by the free ports of this machine."""
        for prefix, found in self.prefixes.items():
            text = re.sub(rf"\b{prefix}(?=[1-4]\b|\$)", found, text)
        return text

    def run(self, command: str) -> str:
        done = subprocess.run(
            ["sh", "-c", self.here(command)],
            cwd=self.directory,
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
            env=self._environment,
        )
        logs = [path.read_text()[-2_000:] for path in self.directory.glob("*.log")]
        assert done.returncode == 0, (command, done.stdout, done.stderr, *logs)
        return done.stdout

    def close(self) -> None:
        """Kill all servers that still run."""
        for path in self.directory.glob("*.pid"):
            with suppress(ProcessLookupError):
                os.kill(int(path.read_text()), signal.SIGKILL)


def pattern(expected: str) -> re.Pattern[str]:
    """Compile the expected output to a pattern.

    "..." matches any lines. The leader, and the numbers in a row, may differ. A lag is unknown
    until the follower has applied the first transaction of a new leader.
    """
    pieces = []
    for line in expected.splitlines():
        if line == "...":
            pieces.append("(?:.*\n)*?")
            continue
        is_row = re.match(r" +\d  ", line) is not None
        words = []
        for number, word in enumerate(line.split()):
            if word in ("leader", "follower"):
                words.append("(?:leader|follower)")
            elif re.fullmatch("0x[0-9a-f]+", word):
                words.append("0x[0-9a-f]+")
            elif is_row and number == LAG_COLUMN and word.isdecimal():
                words.append(r"(?:\d+|\?)")
            elif is_row and number and word.isdecimal():
                words.append(r"\d+")
            else:
                words.append(".*?".join(map(re.escape, word.split("..."))))
        pieces.append(" *" + " +".join(words) + " *\n")
    return re.compile("".join(pieces))
