"""Checks of the settings of the public classes. Each error names the setting and the rule."""

import math
import random
from collections.abc import Sequence
from typing import Final

from duolog_protocol.errors import ConfigError

from ..arguments import flag, names, plain
from .connection import Address, ClusterSettings, parse_servers
from .pure.group_settings import GroupSettings
from .security import Security

COMPRESSION_TYPES: Final[dict[str | None, int]] = {
    None: 0,
    "none": 0,
    "gzip": 1,
    "snappy": 2,
    "lz4": 3,
    "zstd": 4,
}
ISOLATION_LEVELS: Final = {"read_uncommitted": 0, "read_committed": 1}
ASSIGNORS: Final = ("range", "roundrobin", "sticky", "cooperative-sticky")
UNLIMITED: Final = 1 << 60
"""Replaces an infinite setting, because compiled code needs integers."""


def at_least(name: str, value: float, bound: float) -> int:
    """Return a number of at least `bound`, rounded up to an integer. Raises ConfigError."""
    value = plain(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not value >= bound:
        raise ConfigError(name, value, f"must be a number of at least {bound}")
    return UNLIMITED if value == math.inf else math.ceil(value)


def true_or_false(name: str, value: object) -> bool:
    """Return a boolean setting. Raises ConfigError for text."""
    try:
        return flag(name, value)
    except TypeError:
        raise ConfigError(name, value, "must be True or False, not a text") from None


def one_of(name: str, value: object, choices: object) -> None:
    """Raise ConfigError unless `value` is one of `choices`."""
    assert isinstance(choices, (dict, tuple)), choices
    if value not in choices:
        raise ConfigError(name, value, f"must be one of {', '.join(map(repr, choices))}")


def short_text(name: str, value: object, max_bytes: int) -> None:
    """Raise ConfigError unless `value` is a text of 1 to `max_bytes` bytes."""
    if not isinstance(value, str) or not 0 < len(value.encode()) <= max_bytes:
        raise ConfigError(name, value, f"must be a text of 1 to {max_bytes} bytes")


def addresses(
    bootstrap_servers: str | list[str], security_protocol: str = "PLAINTEXT"
) -> list[Address]:
    """Parse the addresses of `bootstrap_servers`. Raises ConfigError."""
    try:
        if not isinstance(bootstrap_servers, str):
            bootstrap_servers = list(names("bootstrap_servers", bootstrap_servers))
        return parse_servers(bootstrap_servers, security_protocol)
    except (TypeError, ValueError) as error:
        raise ConfigError("bootstrap_servers", bootstrap_servers, str(error)) from error


def acks_of(acks: object) -> int:
    """Convert the `acks` setting to Kafka's number; "all" is -1. Raises ConfigError."""
    if acks in ("all", "-1", -1):
        return -1
    if acks in ("0", "1", 0, 1) and not isinstance(acks, bool):
        return int(str(acks))
    raise ConfigError("acks", acks, "must be 0, 1 or 'all'")


def cluster_settings(
    *,
    client_id: str,
    request_timeout_ms: int,
    retry_backoff_ms: int,
    retry_backoff_max_ms: int,
    metadata_max_age_ms: int,
    socket_connection_setup_timeout_ms: int,
    reconnect_backoff_ms: int,
    reconnect_backoff_max_ms: int,
    security: Security,
    wire_protocol: str,
    connections_max_idle_ms: int,
) -> ClusterSettings:
    """Check those arguments of a constructor that all client classes share. Raises ConfigError."""
    found = ClusterSettings(
        client_id=client_id,
        request_timeout_ms=at_least("request_timeout_ms", request_timeout_ms, 1),
        retry_backoff_ms=at_least("retry_backoff_ms", retry_backoff_ms, 0),
        retry_backoff_max_ms=at_least("retry_backoff_max_ms", retry_backoff_max_ms, 0),
        metadata_max_age_ms=at_least("metadata_max_age_ms", metadata_max_age_ms, 1),
        socket_connection_setup_timeout_ms=at_least(
            "socket_connection_setup_timeout_ms", socket_connection_setup_timeout_ms, 1
        ),
        reconnect_backoff_ms=at_least("reconnect_backoff_ms", reconnect_backoff_ms, 0),
        reconnect_backoff_max_ms=at_least("reconnect_backoff_max_ms", reconnect_backoff_max_ms, 0),
        connections_max_idle_ms=at_least("connections_max_idle_ms", connections_max_idle_ms, 1),
        security=security,
        wire_protocol=wire_protocol,
    )
    one_of("wire_protocol", wire_protocol, ("auto", "native", "kafka"))
    if not isinstance(client_id, str) or len(client_id.encode()) > 100:
        raise ConfigError("client_id", client_id, "must be at most 100 bytes of text")

    # A program may set only the first delay, and to more than the default of the maximum.
    return found._replace(
        retry_backoff_max_ms=max(found.retry_backoff_max_ms, found.retry_backoff_ms),
        reconnect_backoff_max_ms=max(found.reconnect_backoff_max_ms, found.reconnect_backoff_ms),
    )


def group_settings(
    *,
    group_id: str | None,
    group_instance_id: str | None,
    group_protocol: str,
    group_remote_assignor: str | None,
    partition_assignment_strategy: str | Sequence[str],
    session_timeout_ms: int,
    heartbeat_interval_ms: int,
    rebalance_timeout_ms: int | None,
    max_poll_interval_ms: int,
) -> GroupSettings:
    """Check the arguments of a consumer that concern its group. Raises ConfigError."""
    for name, value in (("group_id", group_id), ("group_instance_id", group_instance_id)):
        if value is not None and not (value and isinstance(value, str)):
            raise ConfigError(name, value, "must be a name that is not empty, or None")
    if group_instance_id is not None and group_id is None:
        raise ConfigError("group_instance_id", group_instance_id, "needs a group_id")
    one_of("group_protocol", group_protocol, ("classic", "consumer"))
    if group_remote_assignor is not None and group_protocol != "consumer":
        rule = 'needs group_protocol="consumer"'
        raise ConfigError("group_remote_assignor", group_remote_assignor, rule)
    assignors = _assignors(partition_assignment_strategy)
    session_ms = at_least("session_timeout_ms", session_timeout_ms, 1)
    heartbeat_ms = at_least("heartbeat_interval_ms", heartbeat_interval_ms, 1)
    poll_ms = at_least("max_poll_interval_ms", max_poll_interval_ms, 1)
    if rebalance_timeout_ms is None:
        rebalance_ms = at_least("rebalance_timeout_ms", 2 * session_timeout_ms, 1)
        handler_wait_ms = max(rebalance_ms // 2, poll_ms)
    else:
        rebalance_ms = at_least("rebalance_timeout_ms", rebalance_timeout_ms, 1)
        handler_wait_ms = rebalance_ms // 2
    if heartbeat_ms >= session_timeout_ms:
        rule = f"must be less than session_timeout_ms, which is {session_timeout_ms}"
        raise ConfigError("heartbeat_interval_ms", heartbeat_ms, rule)
    return GroupSettings(
        group_id=group_id or "",
        group_instance_id=group_instance_id,
        assignors=assignors,
        session_timeout_ms=session_ms,
        rebalance_timeout_ms=rebalance_ms,
        heartbeat_interval_ms=heartbeat_ms,
        max_poll_interval_ms=poll_ms,
        protocol=group_protocol,
        remote_assignor=group_remote_assignor,
        handler_wait_ms=handler_wait_ms,
    )


def _assignors(given: str | Sequence[str]) -> tuple[str, ...]:
    assignors = (given,) if isinstance(given, str) else tuple(given)
    if not assignors:
        raise ConfigError("partition_assignment_strategy", given, "must have at least one name")
    for each in assignors:
        one_of("partition_assignment_strategy", each, ASSIGNORS)
    return assignors


def random_source(rng: random.Random | None) -> random.Random:
    """Return the given random source, or a new one with a random seed."""
    return rng if rng is not None else random.Random()
