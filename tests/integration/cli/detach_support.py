"""A user who starts clusters in the background."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

from duolog import Producer

from .process_support import PATH, SECONDS

UP = ("up", "-d", "--port", "0", "--json")


class User:
    """Runs commands with its own state and temporary directory."""

    def __init__(self, home: Path) -> None:
        self.home = home.resolve()
        self.state, self.temporary = home / "duolog", home / "tmp"
        self.temporary.mkdir()
        self.variables = {"XDG_STATE_HOME": str(home), "TMPDIR": str(self.temporary), "PATH": PATH}

    def run(self, *words, program=(sys.executable, "-m", "duolog_cluster"), at="a", **variables):
        """Run in the folder `at`. This returns only when no process holds the command's pipes."""
        (folder := self.home / at).mkdir(parents=True, exist_ok=True)
        variables = os.environ | self.variables | variables
        options = {"capture_output": True, "text": True, "timeout": SECONDS, "input": ""}
        command = [*program, *map(str, words)]
        return subprocess.run(command, env=variables, cwd=folder, check=False, **options)

    def start(self, *words, at="a"):
        done = self.run(*UP, *words, at=at)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def status(self, at="a"):
        """Return the exit status, and the selected clusters."""
        done = self.run("status", "--json", at=at)
        return done.returncode, [x for x in json.loads(done.stdout)["clusters"] if x["selected"]]

    def leftovers(self):
        return [*self.state.glob("*/"), *self.temporary.iterdir()]


def send(cluster):
    async def sending():
        async with Producer(bootstrap_servers=cluster["bootstrap_servers"]) as producer:
            return (await producer.send_and_wait("t", b"a")).offset

    return asyncio.run(asyncio.wait_for(sending(), SECONDS))


def port_of(cluster):
    return int(cluster["bootstrap_servers"].rpartition(":")[2])
