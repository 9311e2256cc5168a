"""Checks that the packages of the extras `registry` and `console` are installed."""

from __future__ import annotations

import importlib.util
import shlex
import sys
from typing import Final

from duolog_protocol.errors import Error

_MODULES: Final = (
    *("aiohttp", "fastavro", "jsonschema", "regress", "grpc_tools"),
    *("google", "google.protobuf", "google.type"),
)


def require(extra: str) -> None:
    """Raise Error with the command that installs an extra, unless it is installed."""
    for name in (*_MODULES, "jmespath") if extra == "console" else _MODULES:
        if importlib.util.find_spec(name) is None:
            raise Error(
                f"the {extra} needs the package {name} and others. To install them, run: "
                f"{shlex.quote(sys.executable)} -m pip install 'duolog[{extra}]'"
            )
