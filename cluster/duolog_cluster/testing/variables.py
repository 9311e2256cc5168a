"""The environment variables with which a child process finds a cluster."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

_OF_BROKERS: Final = (
    "KAFKA_BOOTSTRAP_SERVERS",
    "KAFKA_BROKERS",
    "SPRING_KAFKA_BOOTSTRAP_SERVERS",
    "DUOLOG_BOOTSTRAP_SERVERS",
)
_OF_ZKSERVERS: Final = ("ZOOKEEPER_CONNECT", "DUOLOG_ZOOKEEPER")
OTHER_AWS_LOGINS: Final = (
    "AWS_PROFILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
)
"""AWS's libraries would prefer these to a cluster's keys, or combine both."""


def environment_with(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the environment of this process with the variables of a cluster."""
    dropped = ["DUOLOG_PROFILE"]  # it names another cluster
    if "AWS_ACCESS_KEY_ID" in variables:
        dropped += OTHER_AWS_LOGINS
    kept = {name: value for name, value in os.environ.items() if name not in dropped}
    return {**kept, **variables}


def address_variables(bootstrap_servers: str, zookeeper: str) -> dict[str, str]:
    """Return the variables with the addresses."""
    return dict.fromkeys(_OF_BROKERS, bootstrap_servers) | dict.fromkeys(_OF_ZKSERVERS, zookeeper)
