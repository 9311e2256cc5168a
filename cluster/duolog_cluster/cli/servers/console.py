"""`duolog console`: run the web console.

The package `duolog_console` depends on this package, so this module imports it only at run time.
"""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from importlib import import_module
from typing import Any, Final

from duolog.core.zk_session import parse_hosts

from ...extras import require
from ...operations.zk_words import Reach
from ..common import DEFAULT_ZOOKEEPER, add_zookeeper, parser
from ..common.credentials import file_settings, zk_arguments
from ..common.profiles import Fallback
from ..zk.status import look
from . import registry
from .web_servers import Server, add_server_options, serve, settings_of, started

PORT: Final = 8080


def run(words: Sequence[str]) -> int:
    """Serve until Ctrl-C or SIGTERM."""
    options = _parser().parse_args(words)
    return serve("console", server_of(options), options)


def _parser() -> argparse.ArgumentParser:
    found = parser(
        "console",
        "Serve web pages that show and change topics, groups, schemas, users and znodes.\n\n"
        "If the brokers need SASL, people log in with their own credentials.\n"
        "The console then ignores a user and a password in its own options.",
    )
    found.add_argument("--read-only", action="store_true", help="refuse all changes")
    add_server_options(found, PORT)
    add_zookeeper(found)
    return found


def server_of(options: argparse.Namespace) -> Server:
    """Return the server. Raises Error."""
    require("console")
    is_guess = isinstance(options.zookeeper, Fallback | None)
    options.zookeeper = options.zookeeper or DEFAULT_ZOOKEEPER
    addresses = parse_hosts(options.zookeeper).addresses
    # The flags for TLS describe the brokers; only the file has settings for the zkservers.
    zk_options = argparse.Namespace(
        file_settings=file_settings(options), auth=[], digest_file="", timeout=1, session_timeout=4
    )

    async def read_zkservers() -> list[dict[str, Any]]:
        return [
            {
                "name": f"zkserver {member.server_id if member else number}",
                "address": state.address,
                "role": state.role or state.reach.value,
                "serves": state.reach in (Reach.SERVING, Reach.SILENT),
                "zxid": hex(state.zxid),
                "clients": state.clients,
                "warnings": state.warnings,
                "problem": state.problem if state.reach is Reach.SERVING else "",
            }
            for number, (state, member) in enumerate((await look(addresses, zk_options)).servers, 1)
        ]

    zk = {"hosts": options.zookeeper, "ssl_context": zk_arguments(zk_options).get("ssl_context")}
    server: Server = import_module("duolog_console.server").serving(
        *settings_of(options),
        zk,
        read_zkservers,
        is_read_only=options.read_only,
        is_zk_guess=is_guess,
    )
    return server


def beside(brokers: str, zookeeper: str, command_config: str, name: str, port: int) -> Server:
    """Return the console or the registry for running servers. Raises Error."""
    words = ["-b", brokers, "-z", zookeeper, f"--port={port}"]
    words += ["--command-config", command_config]
    create = server_of if name == "console" else registry.server_of
    return started(name, create(_parser().parse_args(words)), f"--{name}-port")
