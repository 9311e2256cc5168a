"""The usage line of a command, and the error messages for an unknown subcommand or option."""

import argparse
import re
from collections.abc import Collection, Sequence
from typing import Final

from ..output import without_password

_SYNONYMS: Final = {
    "list": ("ls",),
    "ls": ("list",),
    "rm": ("delete", "remove"),
    "delete": ("rm", "remove"),
    "deleteall": ("rm",),
    "remove": ("delete", "rm"),
    "add": ("create", "set", "register"),
    "create": ("add", "set", "register"),
    "get": ("describe",),
    "show": ("describe", "get", "list"),
    "info": ("describe", "stat"),
    "update": ("alter", "set"),
    "status": ("health", "list", "stat"),
    "seek": ("reset-offsets",),
    "copy": ("cp",),
    "copy-offsets": ("reset-offsets",),
    "import-offsets": ("reset-offsets",),
    "--replicas": ("--replication-factor",),
    "--brokers": ("--bootstrap-servers",),
    "--broker-list": ("--bootstrap-servers",),
    "--num": ("--count",),
    "--password": ("--sasl-password-file",),
    "--user": ("--sasl-plain-username",),
}
"""Words of other tools, and ours with the same meaning."""


def suggestion(word: str, known: Collection[str]) -> str:
    """Return the end of a message that names the most similar known word; it can be empty."""
    from difflib import get_close_matches

    found = [each for each in _SYNONYMS.get(word.lower(), ()) if each in known]
    found += get_close_matches(word.lower(), known, n=1, cutoff=0.7)
    found += [each for each in known if len(word) > 3 and each.startswith(word)]
    return f"; did you mean {found[0]}?" if found else ""


def unexpected(command: argparse.ArgumentParser, words: Sequence[str]) -> str:
    """Describe the words that a command has not accepted. The value of a flag can be a secret."""
    for word in words:
        if flag := re.match(r"--[\w.-]+|-\w", word):
            known = [name for each in arguments_of(command) for name in each.option_strings]
            return f"unknown option {flag[0]}{suggestion(flag[0], known)}"
    return f"unexpected argument {without_password(words[0])!r}"


def usage_of(command: argparse.ArgumentParser) -> str:
    """Return the name and the required arguments of a command."""
    if command.usage:
        return command.usage % {"prog": command.prog}
    actions = arguments_of(command)
    words = [command.prog]
    words += [_values(each) for each in actions if not each.option_strings]
    words += [form_of(each) for each in actions if each.option_strings and each.required]
    if any(each.option_strings and not each.required for each in actions):
        words.append("[OPTION ...]")
    return " ".join(words)


def arguments_of(command: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the positional arguments, then the options, without the hidden ones."""
    shown = [x for x in command._actions if x.dest != "help" and x.help != argparse.SUPPRESS]
    return sorted(shown, key=lambda each: bool(each.option_strings))


def form_of(action: argparse.Action) -> str:
    """Return the flags and placeholders of an argument."""
    if not action.option_strings:
        return _placeholder(action)
    return f"{', '.join(action.option_strings)} {_values(action)}".strip()


def _values(action: argparse.Action) -> str:
    one = _placeholder(action)
    forms = {0: "", "?": f"[{one}]", "*": f"[{one} ...]", "+": f"{one} ..."}
    return (forms | {argparse.PARSER: f"{one} ..."}).get(action.nargs, one)


def _placeholder(action: argparse.Action) -> str:
    if isinstance(action.metavar, tuple):
        return " ".join(action.metavar)
    return action.metavar or "|".join(map(str, action.choices or ())) or action.dest.upper()
