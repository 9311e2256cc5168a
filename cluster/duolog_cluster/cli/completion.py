"""`duolog completion SHELL`: print a script that completes `duolog`, `zkserver` and `kbroker`.

The script is generated from the parsers of the commands, so it completes subcommands and options
without starting Python. Only the names of topics and groups need a call of `duolog`.
"""

import argparse
import asyncio
import os
import re
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

import shtab

from duolog import Admin
from duolog_runtime.daemon.config import help_text
from kbroker.settings.broker_config import BrokerConfig
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

from .common import Parser, add_bootstrap, parser, run_async
from .main import VERBS

_PATHS: Final = {"DIR": shtab.DIRECTORY, "FILE": shtab.FILE, "FILE|DIR": shtab.FILE}
_LISTED: Final = {
    placeholder: {
        "bash": f"_duolog_{kind}s",
        "zsh": f"_duolog_{kind}s",
    }
    for kind, placeholders in (
        ("topic", ("TOPIC", "TOPIC[:PARTITION,...]")),
        ("group", ("GROUP",)),
    )
    for placeholder in placeholders
}
_NAMES: Final = {
    "bash": """
_duolog_{0}s() {{
    duolog completion --names {0} --line "$COMP_LINE" 2>/dev/null | while IFS= read -r name; do
        [[ $name == "$1"* ]] && echo "$name"
    done
}}
""",
    "zsh": """
_duolog_{0}s() {{
    compadd -- ${{(f)"$(duolog completion --names {0} --line "$words" 2>/dev/null)"}}
}}
""",
}
_SECONDS: Final = 2.0


def run(words: Sequence[str]) -> int:
    """Print the script."""
    options = _parser().parse_args(words)
    if options.names:
        print("\n".join(run_async(_names(options.names, options.line))))
        return 0
    if not options.shell:
        _parser().error("the following arguments are required: shell")
    from zkserver.tools import cli as zkserver_tools

    preamble = "".join(map(_NAMES[options.shell].format, ("topic", "group")))
    for command in (
        _duolog(),
        _with_settings(zkserver_tools._parser(), ServerConfig, CoreConfig),
        _with_settings(argparse.ArgumentParser("kbroker"), BrokerConfig),
    ):
        _complete_paths(command)
        print(shtab.complete(command, options.shell, preamble=preamble))
    return 0


async def _names(kind: str, line: str) -> list[str]:
    """Return the names in the cluster that an unfinished command line addresses.

    Names that a shell would interpret are left out: any client can choose that of a group.
    """
    known = Parser(add_help=False, allow_abbrev=False)
    add_bootstrap(known)
    words = [os.path.expanduser(each) for each in line.split()]
    others = known.parse_known_args(words)[1]
    options = known.parse_args([each for each in words if each not in others])
    async with asyncio.timeout(_SECONDS), Admin(**options.connection.client_arguments) as admin:
        if kind == "topic":
            found = await admin.list_topics()
        else:
            found = [each.group_id for each in await admin.list_consumer_groups()]
    return [each for each in found if re.fullmatch(r"[\w.:@+-]+", each)]


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "completion",
        "Print a tab completion script for duolog, zkserver and kbroker.\n\n  duolog completion "
        "bash > ~/.duolog-completion\n  echo 'source ~/.duolog-completion' >> ~/.bashrc\n\n"
        "For zsh, the line belongs in ~/.zshrc, after compinit.",
    )
    command.add_argument(
        "shell", nargs="?", choices=["bash", "zsh"], help="shell to generate the script for"
    )
    command.add_argument(
        "--names",
        choices=["topic", "group"],
        help="print the names to complete (used internally by the script)",
    )
    command.add_argument(
        "--line",
        default="",
        metavar="TEXT",
        help="the command line being completed (used internally by the script)",
    )
    return command


def _duolog() -> argparse.ArgumentParser:
    command = argparse.ArgumentParser("duolog")
    command.add_argument("--version", action="store_true", help="print the version")
    verbs = command.add_subparsers()
    for name, (module, text) in VERBS.items():
        own = import_module(f"duolog_cluster.{module}")._parser()
        verbs.add_parser(name, help=text, description=text, parents=[own], add_help=False)
    return command


def _with_settings(daemon: argparse.ArgumentParser, *classes: type[Any]) -> argparse.ArgumentParser:
    """Add the flags that `--help` of a daemon lists."""
    daemon.add_argument("--version", action="store_true")
    daemon.add_argument("--config", metavar="FILE")
    for flag, value in re.findall(r"^  (--\S+) (\S+)", help_text(classes, ""), re.MULTILINE):
        if value == "|":
            daemon.add_argument(flag, f"--no-{flag[2:]}", action="store_true")
        elif "|" in value:
            daemon.add_argument(flag, choices=value.removesuffix(",...").split("|"))
        elif flag == "--data":
            daemon.add_argument(flag, metavar="DIR")
        else:
            daemon.add_argument(flag, metavar="FILE" if flag.endswith("-file") else value)
    return daemon


def _complete_paths(command: argparse.ArgumentParser) -> None:
    for action in command._actions:
        if isinstance(action, argparse._SubParsersAction):
            for each in action.choices.values():
                _complete_paths(each)
        elif action.metavar in _PATHS | _LISTED:
            vars(action)["complete"] = (_PATHS | _LISTED)[action.metavar]
