"""`duolog registry`: run a schema registry."""

import argparse
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_runtime.settings.problems import UsageError

from ...extras import require
from ..common import parser
from .web_servers import Server, WebOptions, add_server_options, serve, settings_of

if TYPE_CHECKING:
    from duolog_registry.server import PathLogin

PORT: Final = 8081


class RegistryOptions(NamedTuple):
    """The options of the command."""

    web: WebOptions
    compatibility: str = "BACKWARD"
    path_login: PathLogin | None = None


def run(words: Sequence[str]) -> int:
    """Serve until Ctrl-C or SIGTERM."""
    options = options_of(words)
    return serve("registry", server_of(options), options.web)


def options_of(words: Sequence[str]) -> RegistryOptions:
    """Parse the arguments."""
    given = _parser().parse_args(words)
    web = WebOptions._make(getattr(given, each) for each in WebOptions._fields)
    return RegistryOptions(web, given.compatibility)


def _parser() -> argparse.ArgumentParser:
    command = parser(
        "registry",
        "Serve Confluent's Schema Registry API for Avro, JSON Schema and Protobuf.\n"
        "The schemas are stored in the topic _schemas; several registries can share it.\n\n"
        "If the brokers require SASL, each request must supply credentials with HTTP Basic\n"
        "authentication, and any user name and password given to this command are ignored.",
    )
    add_server_options(command, PORT)
    command.add_argument(
        "--compatibility",
        default="BACKWARD",
        metavar="LEVEL",
        help="compatibility level to use until one is set through the API (default %(default)s)",
    )
    return command


def server_of(options: RegistryOptions, *, is_anonymous: bool = False) -> Server:
    """Return the server. An anonymous one uses its own login for all requests. Raises Error."""
    require("registry")
    from duolog_registry.server import serving
    from duolog_registry.state import LEVELS

    if options.compatibility not in LEVELS:
        raise UsageError(
            "--compatibility",
            options.compatibility,
            f"--compatibility must be one of {', '.join(LEVELS)}, not {options.compatibility!r}",
        )
    client, listener = settings_of(options.web)
    if is_anonymous:
        client = options.web.connection.client_arguments
    return serving(
        client,
        listener,
        compatibility=options.compatibility,
        is_anonymous=is_anonymous,
        path_login=options.path_login,
    )
