"""Settings of the group coordinator, with Kafka's names."""

from dataclasses import dataclass
from typing import Final

from duolog_protocol.broker.fields import MAX_STRING_BYTES
from duolog_protocol.errors import ConfigError

from ...metadata.setting_types import INT32_MAX, LIST, apply_ranges, elements, setting
from .share_settings import ShareSettings

MAX_METADATA_LIMIT: Final = MAX_STRING_BYTES // 3
"""A UTF-16 unit takes up to three bytes of UTF-8."""
ASSIGNORS: Final = ("uniform", "range")
_POLICIES: Final = ("bidirectional", "upgrade", "downgrade", "disabled")


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """Limits and timeouts of all groups. Raises ConfigError for an invalid value."""

    group_min_session_timeout_ms: int = setting(6_000, 0, INT32_MAX)
    """Minimum session timeout of a member (`group.min.session.timeout.ms`)."""
    group_max_session_timeout_ms: int = setting(1_800_000, 1, INT32_MAX)
    """Maximum session timeout of a member (`group.max.session.timeout.ms`)."""
    group_max_size: int = setting(INT32_MAX, 1, INT32_MAX)
    """Maximum number of members of a group (`group.max.size`)."""
    group_initial_rebalance_delay_ms: int = setting(0, 0, INT32_MAX)
    """Time that an empty group waits for more members after the first one joined
    (`group.initial.rebalance.delay.ms`; Kafka's default is 3000)."""
    offset_metadata_max_bytes: int = setting(4096, 0, MAX_METADATA_LIMIT)
    """Maximum length of the text committed with an offset, in UTF-16 units
    (`offset.metadata.max.bytes`)."""
    offsets_retention_ms: int = setting(7 * 24 * 60 * 60_000, 1)
    """Time for which offsets are kept after the last member left (`offsets.retention.minutes`)."""
    group_max_pending_members: int = setting(10_000, 1)
    """Maximum number of unused member ids of a group."""
    group_consumer_session_timeout_ms: int = setting(45_000, 2, INT32_MAX)
    """Session timeout of members with the consumer protocol."""
    group_consumer_heartbeat_interval_ms: int = setting(1_000, 1, INT32_MAX)
    """Their heartbeat interval; Kafka's default is 5000."""
    group_consumer_max_size: int = setting(INT32_MAX, 1, INT32_MAX)
    """Maximum number of members of a consumer group."""
    group_consumer_assignors: str = setting("uniform,range", kafka=LIST)
    """The assignors that members may choose; the first one is the default."""
    group_consumer_migration_policy: str = "bidirectional"
    """The directions in which a group with members may change its kind."""
    group_consumer_regex_refresh_interval_ms: int = setting(600_000, 1, INT32_MAX)
    """Time after which an expression is matched again although the topics are the same."""
    group_coordinator_rebalance_protocols: str = setting("classic,consumer", kafka=LIST)
    """The enabled protocols; only `consumer` can be turned off."""
    shares: ShareSettings = ShareSettings()  # noqa: RUF009 - frozen

    @property
    def consumer_assignors(self) -> list[str]:
        """The names in `group_consumer_assignors`, which may also be those of Kafka's classes."""
        names = self.group_consumer_assignors.lower().split(",")
        return [each.strip().rpartition(".")[2].removesuffix("assignor") for each in names]

    @property
    def has_consumer_protocol(self) -> bool:
        """Whether the settings allow the consumer protocol. An empty list counts as not set."""
        names = elements(self.group_coordinator_rebalance_protocols.lower())
        return not names or "consumer" in names

    def __post_init__(self) -> None:
        apply_ranges(self)
        for name, highest in (
            ("group_min_session_timeout_ms", self.group_max_session_timeout_ms),
            ("group_consumer_heartbeat_interval_ms", self.group_consumer_session_timeout_ms - 1),
        ):
            if (value := getattr(self, name)) > highest:
                raise ConfigError(name, value, f"must be between 1 and {highest}")
        if not set(self.consumer_assignors) <= set(ASSIGNORS):
            rule = f"must list one or more of {', '.join(ASSIGNORS)}"
            raise ConfigError("group_consumer_assignors", self.group_consumer_assignors, rule)
        if (policy := self.group_consumer_migration_policy).lower() not in _POLICIES:
            rule = f"must be one of {', '.join(_POLICIES)}"
            raise ConfigError("group_consumer_migration_policy", policy, rule)
