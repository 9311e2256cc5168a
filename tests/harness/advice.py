"""Finds the remedies in the packages' source, and names their kinds."""

import ast
import io
import re
import shlex
from contextlib import redirect_stderr, suppress
from contextvars import copy_context
from functools import cache
from importlib import import_module

from duolog_cluster.cli.main import VERBS

from . import ROOT

PACKAGES = (
    "client",
    "cluster",
    "console",
    "kbroker",
    "protocol",
    "registry",
    "runtime",
    "zkserver",
)
_COMMAND = r"`(duolog [^`]+)`"
_ANY_VALUE = "1"
"""Stands for a computed part. It is valid as a name and as a number."""


def commands_in(text):
    """Return the words of each command in a message, without `duolog`."""
    return [shlex.split(line)[1:] for line in re.findall(_COMMAND, text)]


@cache
def parser_of(verb):
    return import_module(f"duolog_cluster.{VERBS[verb][0]}")._parser()


def usage_error(words):
    """Return what the parser objects to in a command, or an empty text."""
    if words[0] == "help":
        words = [*words[1:], "--help"]
    with redirect_stderr(io.StringIO()) as errors, suppress(SystemExit):
        copy_context().run(parser_of(words[0]).parse_args, words[1:])
    return errors.getvalue()


def advised(message, name):
    """Return the value of the last `name=value` in a message, which may be a line of JSON."""
    values = re.findall(rf'(?<![\w.]){re.escape(name)}=([^\s"`\\]*)', message)
    assert values, f"no value for {name} in: {message}"
    return values[-1].rstrip(".,;:)")


def kind_of(words):
    """Return a command's verb with its first flag, and with the setting that it gives a topic."""
    flags = [word for word in words[2:] if word.startswith("-") and word not in ("-b", "-z", "--")]
    kind = [*words[: 3 if words[:2] == ["zk", "quota"] else 2], *flags[:1]]
    if kind == ["topic", "alter", "-c"]:
        kind.append(words[words.index("-c") + 1].partition("=")[0])
    return " ".join(kind)


@cache
def messages():
    """Return the texts with a command or a page of the manual, whether values or plain strings."""
    texts = set()
    for source in _sources():
        if re.search(r"`duolog |docs/|protocol\.remedies|= duolog\(", source):
            texts.update(_texts(ast.parse(source)))
    return sorted(text for text in texts if "`duolog " in text or "docs/" in text)


def advised_settings():
    """Return the name in each `Setting` remedy."""
    names = set()
    for source in _sources():
        if re.search(r"protocol\.remedies import (.*|\([^)]*)\bSetting\b", source):
            names.update(re.findall(r"\bSetting\(\s*\W?([\w.]+)", source))
    return names


@cache
def _sources():
    return [path.read_text() for package in PACKAGES for path in (ROOT / package).rglob("*.py")]


def _texts(node):
    match node:
        case ast.Expr(value=ast.Constant()):  # a docstring
            return
        case ast.Call(func=ast.Name(id="duolog"), args=[verb, *arguments]):
            if not any(isinstance(argument, ast.Starred) for argument in arguments):
                yield f"`duolog {_text(verb)} {shlex.join(map(_text, arguments))}`"
        case ast.Call(func=ast.Name(id="topic_change" | "change_of")):
            if not any(isinstance(argument, ast.Starred) for argument in node.args):
                yield f"`duolog topic alter {shlex.join(map(_text, node.args))}`"
        case ast.Call(func=ast.Name(id="ManualPage")):
            yield f"docs/{_text(node.args[0])}"
        case ast.Constant() | ast.JoinedStr():
            yield _text(node)

    for child in ast.iter_child_nodes(node):
        if not (isinstance(node, ast.JoinedStr) and isinstance(child, ast.Constant)):
            yield from _texts(child)


def _text(node):
    if isinstance(node, ast.JoinedStr):
        return "".join(map(_text, node.values))
    return str(node.value) if isinstance(node, ast.Constant) else _ANY_VALUE
