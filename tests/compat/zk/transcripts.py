"""Run scripted sessions of ZooKeeper's shells with two servers, and compare the transcripts.

    python -m tests.compat.zk.transcripts                      # all scripts, with both servers
    python -m tests.compat.zk.transcripts zkcli-quota          # one of them
    python -m tests.compat.zk.transcripts --show --server apache zkcli-quota

A script is a file in `scripts/`:

    # A description.
    server tls sasl          additional features of the server; must be the first line
    session a zkCli          open a shell (zkCli or cli_mt) with the name a
    session b zkCli sasl     authenticate: sasl, tls, or stranger (an unknown SASL user)
    a> create /app one       a command; {address} is replaced by host and port of the server
    a! NodeDataChanged /app  wait for an event that contains these words
    a>> addauth bad x:y      a command that ends the session; there is no output to wait for

Each script gets a new server. After masking (see `masks`), the transcripts of both servers must be
equal; otherwise the exit status is 1.
"""

import argparse
import difflib
import re
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness.servers import Server

from . import servers, shells
from .masks import Masks

SCRIPTS: Final = Path(__file__).with_name("scripts")
BROKEN_OFF: Final = "broken off"
"""Last line of an incomplete transcript, which never counts as equal."""


class ScriptError(Exception):
    """A line of a script is invalid."""


@dataclass(frozen=True, slots=True)
class Step:
    """One line of a script."""

    text: str
    """The complete line."""
    verb: str
    """`server`, `session`, `run`, `send` or `wait`."""
    session: str
    argument: str


def parse(text: str) -> list[Step]:
    """Parse a script. Raises ScriptError."""
    steps = []
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        if found := re.fullmatch(r"server( tls)?( sasl)?", line):
            steps.append(Step(line, "server", "", line.removeprefix("server ")))
        elif found := re.fullmatch(
            r"session (\w+) (cli_mt|zkCli(?: (?:sasl|stranger|tls))?)", line
        ):
            steps.append(Step(line, "session", found[1], found[2]))
        elif found := re.fullmatch(r"(\w+)(>>|>|!) ?(.*)", line):
            verb = {">": "run", ">>": "send", "!": "wait"}[found[2]]
            steps.append(Step(line, verb, found[1], found[3]))
        else:
            raise ScriptError(f"line {number}: {line}")
    return steps


def settings(steps: list[Step]) -> dict[str, bool]:
    """Return the settings of the script's server."""
    wanted = {word for step in steps if step.verb == "server" for word in step.argument.split()}
    return {"enforce_quota": True, "tls": "tls" in wanted, "sasl": "sasl" in wanted}


def play(steps: list[Step], server: Server) -> list[str]:
    """Run a script and return the masked transcript."""
    masks = Masks((server.address, server.secure_address), server.glance().zxid)
    open_shells: dict[str, shells.Shell] = {}
    transcript: list[str] = []
    try:
        for step in steps:
            transcript.append(step.text)
            try:
                lines = _play_step(step, open_shells, server)
            except shells.SilentShellError as error:
                if step.verb != "wait":
                    raise
                lines = [*str(error).splitlines(), "the expected event did not arrive"]
            transcript += ["    " + line for line in masks(lines)]
        for name, shell in open_shells.items():
            transcript.append(f"{name}> quit")
            transcript += ["    " + line for line in masks(shell.quit())]
    except shells.SilentShellError as error:
        transcript += [*masks(str(error).splitlines()), BROKEN_OFF]
    finally:
        for shell in open_shells.values():
            shell.kill()
    return transcript


def _play_step(step: Step, open_shells: dict[str, shells.Shell], server: Server) -> list[str]:
    if step.verb == "server":
        return []
    if step.verb == "session":
        shell = open_shells[step.session] = shells.open_shell(step.argument, server)
        return shell.start()
    if step.verb == "wait":
        return open_shells[step.session].wait_for_event(*step.argument.split())
    if step.verb == "send":
        open_shells[step.session].send(step.argument)
        return []
    command = step.argument.replace("{address}", server.address)
    if command == "quit":
        shell = open_shells.pop(step.session)
        lines = shell.quit()
        shell.kill()
        return lines
    return open_shells[step.session].run(command)


def main(arguments: list[str]) -> int:
    """Compare or print the transcripts of the given scripts."""
    parser = argparse.ArgumentParser(prog="python -m tests.compat.zk.transcripts")
    parser.add_argument("scripts", nargs="*", help="names of scripts (default: all)")
    parser.add_argument("--server", choices=servers.KINDS, help="use only this server")
    parser.add_argument("--show", action="store_true", help="print the transcripts")
    options = parser.parse_args(arguments)
    lacking = shells.missing() or servers.missing("apache")
    if lacking is not None:
        print(f"transcripts skipped: {lacking}")
        return 0
    paths = [
        path
        for path in sorted(SCRIPTS.glob("*.txt"))
        if not options.scripts or path.stem in options.scripts
    ]
    kinds = [options.server] if options.server else ["apache", "ours"]
    different = 0
    for path in paths:
        steps = parse(path.read_text())
        transcripts = {}
        for kind in kinds:
            with servers.server(kind, **settings(steps)) as server:
                transcripts[kind] = play(steps, server)
            if options.show:
                print(f"---- {path.stem} on {kind}", *transcripts[kind], sep="\n")
        if len(kinds) > 1:
            same = transcripts["apache"] == transcripts["ours"]
            same = same and transcripts["ours"][-1] != BROKEN_OFF
            different += not same
            print(f"{path.stem}: {'equal' if same else 'DIFFERENT'}, {len(steps)} steps")
            if not same:
                difference = difflib.unified_diff(
                    transcripts["apache"], transcripts["ours"], "apache", "ours", lineterm="", n=4
                )
                print(*difference, sep="\n")
    print(f"{len(paths) - different} passed, {different} failed")
    return 1 if different or not paths else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
