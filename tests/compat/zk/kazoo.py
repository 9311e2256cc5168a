"""Run kazoo's test suite with zkserver or with Apache ZooKeeper.

    python -m tests.compat.zk.kazoo                   # all tests that must pass, with zkserver
    python -m tests.compat.zk.kazoo --quick           # some of them, in less than two minutes
    python -m tests.compat.zk.kazoo -k lock           # tests selected as in pytest
    python -m tests.compat.zk.kazoo --server apache --all   # every test, with Apache ZooKeeper
    python -m tests.compat.zk.kazoo --server apache --all --record  # write the expected list
    python -m tests.compat.zk.kazoo --servers 3       # an ensemble; with any other option

`kazoo-3.8-standalone.txt` lists the tests that pass with a standalone Apache ZooKeeper 3.8, and
`kazoo-3.8-ensemble.txt` those that pass with an ensemble of three, which the suite stops and
starts. They must pass with zkserver too, except those in `kazoo-exceptions.txt`, which gives a
reason for each. A failed test is repeated alone, because the suite has race conditions, and both
results are reported. The suite runs in its own environment, `.venv-kazoo`, created on first use.
"""

import argparse
import hashlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.harness import IMPORT_PATH, ROOT

from . import servers

HERE: Final = Path(__file__).parent
STANDALONE: Final = HERE / "kazoo-3.8-standalone.txt"
ENSEMBLE: Final = HERE / "kazoo-3.8-ensemble.txt"
EXCEPTIONS: Final = HERE / "kazoo-exceptions.txt"
REQUIREMENTS: Final = HERE / "requirements.txt"
ENVIRONMENT: Final = ROOT / ".venv-kazoo"
TEST_SECONDS: Final = 180
"""Maximum duration of a test, as in kazoo's own configuration."""
QUICK: Final = (
    "test_client or test_connection or test_sasl or test_counter or test_lease or test_barrier "
    "or test_election or test_party or test_queue or test_exceptions or test_security"
)
"""Tests for a quick check: most operations, SASL and TLS, but no test with long waits."""


def expected(servers: int) -> Path:
    """Return the list of tests that pass with this number of Apache ZooKeeper 3.8 servers."""
    return STANDALONE if servers == 1 else ENSEMBLE


def exceptions() -> dict[str, str]:
    """Return the tests that need not pass, with their reasons. Raises ValueError without one."""
    found = {}
    for line in EXCEPTIONS.read_text().splitlines():
        if line.strip() and not line.startswith("#"):
            name, _, reason = line.partition(" ")
            if not reason.strip():
                raise ValueError(f"{EXCEPTIONS.name}: no reason for {name}")
            found[name] = reason.strip()
    return found


def environment() -> Path:
    """Return the Python with kazoo. Create its environment again if the requirements changed."""
    python = ENVIRONMENT / "bin" / "python"
    mark = ENVIRONMENT / "ready"
    wanted = hashlib.sha256(REQUIREMENTS.read_bytes()).hexdigest()
    if not mark.exists() or mark.read_text() != wanted:
        print(f"installing {REQUIREMENTS.name} into {ENVIRONMENT.name}", flush=True)
        subprocess.run([sys.executable, "-m", "venv", "--clear", str(ENVIRONMENT)], check=True)
        pip = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "-r", str(REQUIREMENTS)], check=True)
        mark.write_text(wanted)
    return python


class Runs:
    """Runs pytest on kazoo's suite, always in the same temporary directory."""

    def __init__(self, python: Path, server: str, servers: int, directory: Path) -> None:
        self._python = python
        self._server = server
        self._servers = servers
        self._directory = directory
        self._count = 0
        (directory / "pytest.ini").write_text("[pytest]\n")

    def run(self, names: Sequence[str] | None, arguments: Sequence[str]) -> dict[str, str]:
        """Run the given tests, or all, and return the outcome of each."""
        self._count += 1
        outcomes = self._directory / f"outcomes-{self._count}"
        outcomes.touch()
        command = [
            str(self._python),
            "-m",
            "pytest",
            "-p",
            "tests.compat.zk.kazoo_plugin",
            "-c",
            str(self._directory / "pytest.ini"),
            "--rootdir",
            str(self._directory),
            "-q",
            "--tb=short",
            "--disable-warnings",
            "--timeout",
            str(TEST_SECONDS),
            "--server",
            self._server,
            "--servers",
            str(self._servers),
            "--outcomes",
            str(outcomes),
            "--pyargs",
            "kazoo.tests",
            *arguments,
        ]
        if names is not None:
            only = self._directory / f"only-{self._count}"
            only.write_text("\n".join(names) + "\n")
            command += ["--only", str(only)]
        variables = {**os.environ, "PYTHONPATH": IMPORT_PATH, "COMPAT_PYTHON": sys.executable}
        variables.pop("CI", None)  # if set, kazoo's suite waits longer and skips other tests
        subprocess.run(command, cwd=self._directory, env=variables, check=False)
        lines = outcomes.read_text().splitlines()
        return {name: outcome for outcome, name in (line.split(" ", 1) for line in lines)}


def main(arguments: list[str]) -> int:
    """Run the suite. The exit status is 0 if every required test passed."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.zk.kazoo")
    parser.add_argument("--server", choices=servers.KINDS, default="ours")
    parser.add_argument(
        "--servers", type=int, default=1, help="number of servers (default %(default)s)"
    )
    parser.add_argument(
        "--quick", action="store_true", help="run only a part, which takes a minute or two"
    )
    parser.add_argument("-k", metavar="EXPR", help="run only tests that match, as in pytest")
    parser.add_argument(
        "--all", action="store_true", help="also run tests that are not expected to pass"
    )
    parser.add_argument("--record", action="store_true", help="write the list of passed tests")
    options = parser.parse_args(arguments)
    lacking = servers.missing(options.server)
    if lacking is not None:
        print(f"kazoo's suite skipped: {lacking}")
        return 0
    selection = options.k or (QUICK if options.quick else None)
    names = expected(options.servers)
    wanted = None if options.all else names.read_text().split()
    excused = {} if options.all else exceptions()
    with tempfile.TemporaryDirectory(prefix="compat-kazoo-") as directory:
        runs = Runs(environment(), options.server, options.servers, Path(directory))
        outcomes = runs.run(wanted, ["-k", selection] if selection else [])
        again = sorted(name for name, outcome in outcomes.items() if outcome == "failed")
        second = runs.run(again, []) if again else {}
    return report(outcomes, second, None if selection else wanted, excused, options)


def report(
    outcomes: dict[str, str],
    second: dict[str, str],
    wanted: Sequence[str] | None,
    excused: dict[str, str],
    options: argparse.Namespace,
) -> int:
    """Print the tests that did not pass, and return the exit status.

    `wanted` contains the tests that must have run.
    """
    final = {**outcomes, **second}
    failed = []
    for name in sorted({*final, *(wanted or ())}):
        outcome = final.get(name, "did not run")
        if outcome == "passed":
            if name in second:
                print(f"passed in the second run: {name}")
        elif name in excused:
            print(f"excused, {outcome}: {name}: {excused[name]}")
        elif outcome != "skipped" or not options.all:
            failed.append(name)
            print(f"{outcome}: {name}")
    passed = [name for name in sorted(final) if final[name] == "passed"]
    if options.record:
        expected(options.servers).write_text("".join(f"{name}\n" for name in passed))
    print(f"{len(passed)} passed, {len(failed)} failed")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
