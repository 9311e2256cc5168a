"""The environment variables with which a program finds a cluster.

A cluster for tests must hide the one that the user's shell names. So each launcher replaces or
removes all of `CLUSTER_VARIABLES`, through `changes_for`.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

_OF_BROKERS: Final = (
    "KAFKA_BOOTSTRAP_SERVERS",
    "KAFKA_BROKERS",
    "SPRING_KAFKA_BOOTSTRAP_SERVERS",
    "DUOLOG_BOOTSTRAP_SERVERS",
)
_OF_ZKSERVERS: Final = ("ZOOKEEPER_CONNECT", "DUOLOG_ZOOKEEPER")
CLUSTER_VARIABLES: Final = (
    *_OF_BROKERS,
    *_OF_ZKSERVERS,
    "KBROKER_ZOOKEEPER",
    "SCHEMA_REGISTRY_URL",
    "DUOLOG_COMMAND_CONFIG",
    "DUOLOG_PASSWORD",
    "DUOLOG_PROFILE",
    "DUOLOG_CONSOLE_URL",
    "DUOLOG_FAULTS",
    "DUOLOG_FAULTS_URL",
)
"""The variables that name a cluster's servers, or a login for them."""
OTHER_AWS_LOGINS: Final = (
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
)
"""AWS's libraries would prefer these to a cluster's keys, or combine both."""

Changes = Mapping[str, str | None]
"""New values of variables; None removes one."""


def address_variables(bootstrap_servers: str, zookeeper: str) -> dict[str, str]:
    """Return the variables with the addresses."""
    return dict.fromkeys(_OF_BROKERS, bootstrap_servers) | dict.fromkeys(_OF_ZKSERVERS, zookeeper)


def changes_for(variables: Mapping[str, str]) -> Changes:
    """Return the changes that set the variables of a cluster, and hide any other cluster."""
    has_aws_keys = "AWS_ACCESS_KEY_ID" in variables
    hidden = (*CLUSTER_VARIABLES, *OTHER_AWS_LOGINS) if has_aws_keys else CLUSTER_VARIABLES
    return {**dict.fromkeys(hidden), **variables}


def environment_with(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of this process with the variables of a cluster."""
    changed = {**os.environ, **changes_for(variables)}
    return {name: value for name, value in changed.items() if value is not None}


class Exports:
    """Gives this process the variables of the newest running cluster. They stop in any order."""

    def __init__(self) -> None:
        self._found: dict[object, dict[str, str | None]] = {}
        """What each running cluster has replaced, oldest first."""

    @property
    def has_clusters(self) -> bool:
        """Whether any cluster is running."""
        return bool(self._found)

    @contextmanager
    def exported(self, changes: Changes) -> Iterator[None]:
        """Apply the changes of a cluster during a block, and then restore what it has found."""
        key = object()
        self._found[key] = {name: os.environ.get(name) for name in changes}
        try:
            for name, value in changes.items():
                _set(name, value)
            yield
        finally:
            self._restore(key)

    def _restore(self, key: object) -> None:
        position = list(self._found).index(key)
        found = self._found.pop(key)
        newer = list(self._found.values())[position:]
        for name, value in found.items():
            # A newer cluster keeps its variable, and restores this value at its own stop.
            heir = next((replaced for replaced in newer if name in replaced), None)
            if heir is None:
                _set(name, value)
            else:
                heir[name] = value


def _set(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
