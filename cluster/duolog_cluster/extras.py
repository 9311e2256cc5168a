"""Checks that the optional Python libraries for the schema registry or the console are installed.

The package `duolog` declares these libraries as its pip extras `registry` and `console`.
"""

import importlib.util
import shlex
import sys
from typing import Final

from duolog_protocol.errors import Error

_MODULES: Final = (
    "aiohttp",
    "fastavro",
    "jsonschema",
    "regress",
    "grpc_tools",
    "google",
    "google.protobuf",
    "google.type",
)


def install_command(extra: str) -> str:
    """Return the command that installs the libraries of an extra into this environment.

    It names each library, because a package index has no duolog of ours.
    """
    from importlib.metadata import requires

    parts = (each.partition("; ") for each in requires("duolog") or ())
    libraries = [library for library, _, marker in parts if marker == f"extra == '{extra}'"]
    return _command_for(libraries)


def _command_for(libraries: list[str]) -> str:
    if importlib.util.find_spec("pip") is None:  # as in the environments of uv
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *libraries])
    return shlex.join([sys.executable, "-m", "pip", "install", *libraries])


def require(extra: str) -> None:
    """Raise Error with the command that installs an extra, unless it is installed."""
    for name in (*_MODULES, "jmespath") if extra == "console" else _MODULES:
        if importlib.util.find_spec(name) is None:
            raise Error(
                f"the {extra} needs additional packages, including {name}. To install them, run: "
                f"{install_command(extra)}"
            )


def require_filter() -> None:
    """Raise Error with the command that installs the one library that --filter needs."""
    if importlib.util.find_spec("jmespath") is None:
        command = _command_for(["jmespath"])
        raise Error(f"--filter needs the package jmespath. To install it, run: {command}")
