"""`duolog console`: run the web console.

The package `duolog_console` depends on this package, so this module imports it only at run time.
"""

import argparse
from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog.zk.pure.session import parse_hosts
from duolog_protocol.remedies import SOME_ADDRESS, Context

from ...extras import require
from ...operations.server_controls import ServerControls
from ...security.logins import Source, zk_arguments
from ..common import add_zookeeper, parser
from ..common.credentials import ConnectionOptions
from ..common.profiles import Fallback
from . import registry
from .web_servers import Server, WebOptions, add_server_options, serve, settings_of, started

if TYPE_CHECKING:
    from duolog_registry.server import PathLogin

PORT: Final = 8080


class ConsoleOptions(NamedTuple):
    """The options of the command."""

    web: WebOptions
    zookeeper: str | None
    is_read_only: bool = False


def run(words: Sequence[str]) -> int:
    """Serve until Ctrl-C or SIGTERM."""
    options = options_of(words)
    return serve("console", server_of(options), options.web)


def options_of(words: Sequence[str]) -> ConsoleOptions:
    """Parse the arguments."""
    given = _parser().parse_args(words)
    web = WebOptions._make(getattr(given, each) for each in WebOptions._fields)
    return ConsoleOptions(web, given.zookeeper, given.read_only)


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "console",
        "Run a web console for viewing and managing topics, groups, schemas, users and znodes.\n\n"
        "If the brokers require SASL, users log in with their own credentials, and any user name\n"
        "and password given to this command are ignored.",
    )
    command.add_argument(
        "--read-only", action="store_true", help="don't allow any changes through the console"
    )
    add_server_options(command, PORT)
    add_zookeeper(command)
    return command


def server_of(options: ConsoleOptions, controls: ServerControls | None = None) -> Server:
    """Return the server. With `controls`, its visitors can inject faults. Raises Error."""
    require("console")
    hosts = options.zookeeper or ""
    addresses = parse_hosts(hosts).addresses if hosts else ()
    # The flags for TLS describe the brokers; only the file has settings for the zkservers.
    login = zk_arguments(Source(options.web.connection.file, {}), Source({}, {}))

    zk = {"hosts": hosts, "ssl_context": login.get("ssl_context"), "client_name": "duolog-console"}
    server: Server = import_module("duolog_console.server").serving(
        *settings_of(options.web),
        zk,
        addresses,
        login,
        is_read_only=options.is_read_only,
        context=Context(
            ("-b", options.web.connection.bootstrap_servers), ("-z", hosts or SOME_ADDRESS)
        ),
        is_zk_guess=isinstance(options.zookeeper, Fallback),
        controls=controls,
    )
    return server


def beside(
    brokers: str,
    zookeeper: str,
    command_config: str,
    name: str,
    port: int,
    path_login: PathLogin | None = None,
    controls: ServerControls | None = None,
) -> Server:
    """Return the console or the registry for running servers. Raises Error."""
    web = WebOptions(ConnectionOptions(brokers, command_config), port)
    return beside_brokers(web, zookeeper, name, path_login, controls)


def beside_brokers(
    web: WebOptions,
    zookeeper: str,
    name: str,
    path_login: PathLogin | None,
    controls: ServerControls | None,
) -> Server:
    """Like `beside`, with any options."""
    if name == "console":
        return started(name, server_of(ConsoleOptions(web, zookeeper), controls), "--console-port")
    options = registry.RegistryOptions(web, path_login=path_login)
    return started(name, registry.server_of(options), "--registry-port")
