"""What each release of Apache Kafka offers to its clients, for a broker that is pinned to one."""

from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, Final

from ..apis import ApiVersionRange
from ..broker.admin_messages import ResourceType
from ..error_codes import KafkaErrorCode
from ..errors import BrokerError, ConfigError, InvalidRequestError
from ..tuples import NamedTuple

_OWN_SETTING: Final = (ResourceType.TOPIC, "durability")
"""No release of Kafka has it, but the schema registry needs it."""
_INTERNAL_SETTINGS: Final = {
    (ResourceType.TOPIC, "internal.segment.bytes"),
    (ResourceType.GROUP, "consumer.assignor.offload.enable"),
    (ResourceType.GROUP, "share.assignor.offload.enable"),
    (ResourceType.GROUP, "streams.acceptable.recovery.lag"),
    (ResourceType.GROUP, "streams.assignor.offload.enable"),
    (ResourceType.GROUP, "streams.num.warmup.replicas"),
    (ResourceType.GROUP, "streams.task.offset.interval.ms"),
}
"""Kafka 4.4 has these too. The table lacks them, because brokers don't describe them unless set."""


class KafkaRelease(NamedTuple):
    """One minor release. All ranges include both ends."""

    name: str
    apis: Mapping[int, tuple[int, int]]
    """Range of versions, by Kafka's API key."""
    supported: Mapping[str, tuple[int, int]]
    """Range of levels, by feature."""
    finalized: Mapping[str, int]
    """Feature levels of a new cluster."""
    settings: Mapping[int, frozenset[str]]
    """Names of the settings of topics and of groups, by resource type."""

    @property
    def lowers_min_isr(self) -> bool:
        """Whether `min.insync.replicas` counts only up to a partition's number of replicas."""
        return self._is_at_least(3, 7)

    @property
    def first_produce_version(self) -> int:
        """Oldest accepted version. Kafka 4 lists 0 to 2 only for librdkafka's sake (KIP-896)."""
        return 3 if self._is_at_least(4, 0) else 0

    def _is_at_least(self, major: int, minor: int) -> bool:
        return tuple(map(int, self.name.split("."))) >= (major, minor)

    def limit(self, ranges: Iterable[ApiVersionRange]) -> list[ApiVersionRange]:
        """Return those APIs and versions that the release has too."""
        found = []
        for key, first, last in ranges:
            own_first, own_last = self.apis.get(key, (0, -1))
            if max(first, own_first) <= min(last, own_last):
                found.append(ApiVersionRange(key, max(first, own_first), min(last, own_last)))
        return found

    def has_setting(self, resource_type: int, name: str) -> bool:
        """Return whether the release has a setting. Those of brokers are not limited."""
        if (resource_type, name) in _INTERNAL_SETTINGS and self._is_at_least(4, 4):
            return True
        return resource_type not in self.settings or name in self.settings[resource_type]

    def refusal(self, resource_type: int, names: Iterable[str] = ()) -> BrokerError | None:
        """Return the release's error for a resource with these settings, if it has one."""
        reason = f"this cluster is pinned to Kafka {self.name}"
        if resource_type in self.settings and not self.settings[resource_type]:
            return InvalidRequestError(f"Unknown resource type {resource_type}; {reason}")
        for name in names:
            if not self.has_setting(resource_type, name) and (resource_type, name) != _OWN_SETTING:
                kind = ResourceType(resource_type).name.lower()
                text = f"Unknown {kind} config name: {name[:200]}; {reason}"
                return BrokerError(text, KafkaErrorCode.INVALID_CONFIG)
        return None


def kafka_release(version: object, option: str = "kafka_version") -> KafkaRelease:
    """Return the release of a version such as 3.6, 3.6.2 or MSK's 3.7.x. Raises ConfigError."""
    from .release_table import NAMES

    name = ".".join(str(version).split(".")[:2])
    if not isinstance(version, str):  # the number 3.10 would turn into 3.1
        raise ConfigError(option, version, 'must be a string, such as "3.6"')
    if name not in NAMES:
        raise ConfigError(option, version, f"must be one of {', '.join(NAMES)}")
    return _from_table(name)


@cache
def _from_table(name: str) -> KafkaRelease:
    from . import release_table as table

    rank = table.NAMES.index

    def facts(rows: Iterable[tuple[str, str, Any]]) -> list[Any]:
        return [fact for first, last, fact in rows if rank(first) <= rank(name) <= rank(last)]

    return KafkaRelease(
        name=name,
        apis=dict(facts(table.APIS)),
        supported=dict(facts(table.SUPPORTED)),
        finalized=dict(facts(table.FINALIZED)),
        settings={
            ResourceType.TOPIC: frozenset(facts(table.TOPIC_SETTINGS)),
            ResourceType.GROUP: frozenset(facts(table.GROUP_SETTINGS)),
        },
    )
