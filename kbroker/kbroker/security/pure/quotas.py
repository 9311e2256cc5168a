"""Quotas of users, client ids and addresses, and the use that clients make of them.

Each quota is a token bucket that can be overdrawn: the broker serves a request, and then throttles
the client until the bucket is no longer negative. A quota is set for an entity, such as a user or a
client id. A quota for a user is shared by all connections of that user, and a quota for a client id
by all connections with that id. A quota for both is shared by the connections that match both.

Source: KIP-13, KIP-55 (precedence), KIP-546, KIP-599, KIP-612.
"""

from collections.abc import Mapping
from ipaddress import ip_address
from math import ceil
from typing import Final

from duolog_protocol.broker.security_messages import (
    MATCH_ANY,
    MATCH_DEFAULT,
    MATCH_NAME,
    DescribeClientQuotasRequest,
    QuotaAlteration,
)
from duolog_protocol.errors import InvalidRequestError, UnsupportedVersionError

USER: Final = "user"
CLIENT: Final = "client-id"
IP: Final = "ip"
PRODUCE_RATE: Final = "producer_byte_rate"
FETCH_RATE: Final = "consumer_byte_rate"
MUTATION_RATE: Final = "controller_mutation_rate"
CONNECTION_RATE: Final = "connection_creation_rate"
_CLIENT_KEYS: Final = (PRODUCE_RATE, FETCH_RATE, MUTATION_RATE, "request_percentage")
KEYS: Final = (*_CLIENT_KEYS, CONNECTION_RATE)
_INT32_MAX: Final = (1 << 31) - 1
_WHOLE_UP_TO: Final = {PRODUCE_RATE: 1 << 63, FETCH_RATE: 1 << 63, CONNECTION_RATE: _INT32_MAX}
_MAX_BUCKETS: Final = 50_000
_MAX_NAME_CHARS: Final = 256

Entity = tuple[tuple[str, str | None], ...]
"""Type and name of each part, the user first. The name None means the default."""


class Bucket:
    """The use of one quota."""

    __slots__ = ("_at_ms", "_used", "burst", "rate")

    def __init__(self) -> None:
        self.rate = 1.0
        """Units per second."""
        self.burst = 1.0
        """Units that an idle client can use without a delay."""
        self._used = 0.0
        self._at_ms = 0

    def take(self, amount: float, now_ms: int) -> int:
        """Use units, or return them if `amount` is negative. Returns the time to wait, in ms."""
        self._used = max(self._used - (now_ms - self._at_ms) * self.rate / 1000, 0) + amount
        self._at_ms = now_ms
        return ceil(min(max(self._used - self.burst, 0) * 1000 / self.rate, _INT32_MAX))


class Quotas:
    """All quotas, and the buckets of the clients of this broker."""

    def __init__(self, burst_seconds: int = 1, mutation_burst_seconds: int = 11) -> None:
        self.by_entity: dict[Entity, Mapping[str, float]] = {}
        self.version = 0
        """Number of changes so far."""
        self._seconds = dict.fromkeys(KEYS, burst_seconds) | {MUTATION_RATE: mutation_burst_seconds}
        self._buckets: dict[tuple[str, ...], Bucket] = {}
        self._older: dict[tuple[str, ...], Bucket] = {}
        """The previous `_buckets`. Those that stay unused are dropped, which limits the memory."""

    def set(self, entity: Entity, values: Mapping[str, float]) -> None:
        """Replace the quotas of an entity."""
        self.version += values != self.by_entity.get(entity, {})
        if values:
            self.by_entity[entity] = values
        else:
            self.by_entity.pop(entity, None)

    def of_client(self, key: str, user: str, client_id: str) -> Bucket | None:
        """Return the bucket of the most specific quota of a client; None means unlimited."""
        users: tuple[Entity, ...] = (((USER, user),), ((USER, None),), ())
        clients: tuple[Entity, ...] = (((CLIENT, client_id),), ((CLIENT, None),), ())
        for first in users:
            for second in clients:
                values = self.by_entity.get(first + second)
                if values is not None and key in values:
                    names = user if first else "", client_id[:_MAX_NAME_CHARS] if second else ""
                    return self._bucket((key, *names), values[key])
        return None

    def of_address(self, address: str) -> Bucket | None:
        """Return the bucket for new connections from an address; None means unlimited."""
        for name in (address, None):
            if rate := self.by_entity.get(((IP, name),), {}).get(CONNECTION_RATE):
                return self._bucket((CONNECTION_RATE, address), rate)
        return None

    def _bucket(self, names: tuple[str, ...], rate: float) -> Bucket:
        bucket = self._buckets.get(names)
        if bucket is None:
            bucket = self._buckets[names] = self._older.get(names) or Bucket()
            if len(self._buckets) >= _MAX_BUCKETS:
                self._older, self._buckets = self._buckets, {}
        bucket.rate, bucket.burst = rate, rate * self._seconds[names[0]]
        return bucket

    def select(self, request: DescribeClientQuotasRequest) -> list[Entity]:
        """Return the entities that a request selects. Raises BrokerError."""
        wanted = request.components
        for kind, match_type, name in wanted:
            if kind and kind not in (USER, CLIENT, IP):
                raise UnsupportedVersionError(f"entity type {kind[:100]!r} is not supported")
            if match_type not in ((MATCH_DEFAULT, MATCH_ANY) if name is None else (MATCH_NAME,)):
                raise InvalidRequestError(
                    f"invalid match_type {match_type}: must be 0 with a name, or 1 or 2 without a "
                    "name"
                )
        if wanted:
            _check_types([each.entity_type for each in wanted])
        return [
            entity
            for entity in self.by_entity
            if (not request.strict or len(entity) == len(wanted))
            and all(
                kind in dict(entity) if match_type == MATCH_ANY else (kind, name) in entity
                for kind, match_type, name in wanted
            )
        ]


def _check_types(types: list[str]) -> None:
    if sorted(types) not in ([USER], [CLIENT], [IP], [CLIENT, USER]):
        raise InvalidRequestError(
            f"invalid entity types {str(types)[:100]}: use {USER}, {CLIENT} or both, or {IP} on "
            "its own"
        )


def checked_entity(alteration: QuotaAlteration) -> Entity:
    """Return the entity of a valid alteration. Raises InvalidRequestError."""
    parts = dict(alteration.entity)
    _check_types(list(parts))
    if "" in parts.values():
        raise InvalidRequestError("an entity has an empty name: use null for the default")
    if address := parts.get(IP):
        try:
            parts[IP] = str(ip_address(address))
        except ValueError:
            raise InvalidRequestError(f"{address[:100]!r} is not an IP address") from None
    if len({each.key for each in alteration.changes}) < len(alteration.changes):
        raise InvalidRequestError("a request can change each quota of an entity only once")
    keys = (CONNECTION_RATE,) if IP in parts else _CLIENT_KEYS
    for key, value, is_removed in alteration.changes:
        if is_removed:
            continue
        if key not in keys:
            raise InvalidRequestError(
                f"unknown quota {key[:100]!r}: must be one of {', '.join(keys)}"
            )
        if not 0 < value < float("inf"):
            raise InvalidRequestError(f"{key} must be greater than 0, not {value}")
        if key in _WHOLE_UP_TO and (value % 1 or value > _WHOLE_UP_TO[key]):
            raise InvalidRequestError(
                f"{key} must be a whole number no greater than {_WHOLE_UP_TO[key]}, not {value}"
            )
    return tuple(sorted(parts.items(), reverse=True))
