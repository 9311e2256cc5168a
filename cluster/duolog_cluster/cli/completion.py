"""`duolog completion SHELL`: print a script that completes `duolog`, `zkserver` and `kbroker`.

The script is generated from the parsers of the commands, so a press of Tab starts no Python.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

import shtab

from duolog_runtime.config import help_text
from kbroker.config import BrokerConfig
from zkserver.config import ServerConfig
from zkserver.core.config import CoreConfig
from zkserver.tools import cli as zkserver_tools

from ..__main__ import VERBS
from .common import parser

_PATHS: Final = {"DIR": shtab.DIRECTORY, "FILE": shtab.FILE, "FILE|DIR": shtab.FILE}
"""Completion of an argument, by its placeholder in the help text."""


def run(words: Sequence[str]) -> int:
    """Print the script."""
    options = _parser().parse_args(words)
    for command in (
        _duolog(),
        _with_settings(zkserver_tools._parser(), ServerConfig, CoreConfig),
        _with_settings(argparse.ArgumentParser("kbroker"), BrokerConfig),
    ):
        _complete_paths(command)
        print(shtab.complete(command, options.shell))
    return 0


def _parser() -> argparse.ArgumentParser:
    found = parser(
        "completion",
        "Print a script that completes the arguments of duolog, zkserver and kbroker.\n\n"
        "  duolog completion bash > ~/.duolog-completion\n"
        "  echo 'source ~/.duolog-completion' >> ~/.bashrc\n\n"
        "For zsh, the line belongs in ~/.zshrc, after compinit.",
    )
    found.add_argument("shell", choices=["bash", "zsh"], help="the shell that reads the script")
    return found


def _duolog() -> argparse.ArgumentParser:
    found = argparse.ArgumentParser("duolog")
    found.add_argument("--version", action="store_true", help="print the version")
    verbs = found.add_subparsers()
    for name, (module, text) in VERBS.items():
        own = import_module(f"duolog_cluster.{module}")._parser()
        verbs.add_parser(name, help=text, description=text, parents=[own], add_help=False)
    return found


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
        elif action.metavar in _PATHS:
            vars(action)["complete"] = _PATHS[action.metavar]
