"""The second cluster of a command that copies. It never gets the login of the first."""

from typing import NamedTuple

from duolog_protocol.remedies import Context
from duolog_runtime.settings.problems import UsageError

from .advice_context import context_of
from .credentials import ConnectionOptions, connection_of
from .profiles import read_profiles


class OtherCluster(NamedTuple):
    """How to reach a cluster, and how a printed command does."""

    connection: ConnectionOptions
    registry: str | None
    context: Context


def other_cluster(flag: str, value: str) -> OtherCluster:
    """Resolve the name of a profile, or the addresses of brokers. Raises ConfigError."""
    profiles = read_profiles()
    if ":" in value and value not in profiles.by_name:
        given = shown = {"bootstrap_servers": value}
    else:
        given = profiles.get(value)
        shown = {"profile": value}

    connection = connection_of(given)
    connection.reads_password_variable = False
    connection.bootstrap_servers = connection.bootstrap_servers or connection.file.get(
        "bootstrap.servers", ""
    )
    if not connection.bootstrap_servers:
        rule = f"profile {value!r} has no brokers: see `duolog help profile set`"
        raise UsageError(flag, value, rule)
    context = context_of({"bootstrap_servers": None, **shown})
    return OtherCluster(connection, given.get("registry"), context)
