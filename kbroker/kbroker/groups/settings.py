"""Settings of the group coordinator, with Kafka's names."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from duolog_protocol.errors import ConfigError

from ..coordination.record_fields import MAX_STRING_BYTES
from .share_settings import ShareSettings

MAX_METADATA_LIMIT: Final = MAX_STRING_BYTES // 3
"""A UTF-16 unit takes up to three bytes of UTF-8."""
MAX_TIMEOUT_MS: Final = 2**31 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    """Limits and timeouts of all groups. Raises ConfigError for an invalid value."""

    group_min_session_timeout_ms: int = 6_000
    """Minimum session timeout of a member (`group.min.session.timeout.ms`)."""
    group_max_session_timeout_ms: int = 1_800_000
    """Maximum session timeout of a member (`group.max.session.timeout.ms`)."""
    group_max_size: int = 2**31 - 1
    """Maximum number of members of a group (`group.max.size`)."""
    group_initial_rebalance_delay_ms: int = 0
    """Time that an empty group waits for more members after the first one joined
    (`group.initial.rebalance.delay.ms`; Kafka's default is 3000)."""
    offset_metadata_max_bytes: int = 4096
    """Maximum length of the text committed with an offset, in UTF-16 units
    (`offset.metadata.max.bytes`)."""
    offsets_retention_ms: int = 7 * 24 * 60 * 60_000
    """Time for which offsets are kept after the last member left (`offsets.retention.minutes`)."""
    group_max_pending_members: int = 10_000
    """Maximum number of unused member ids of a group."""
    shares: ShareSettings = ShareSettings()  # noqa: RUF009 - a tuple

    def __post_init__(self) -> None:
        for name, lowest, highest in (
            ("group_max_session_timeout_ms", 1, MAX_TIMEOUT_MS),
            ("group_min_session_timeout_ms", 1, self.group_max_session_timeout_ms),
            ("group_max_size", 1, 2**31 - 1),
            ("group_initial_rebalance_delay_ms", 0, MAX_TIMEOUT_MS),
            ("offset_metadata_max_bytes", 0, MAX_METADATA_LIMIT),
            ("offsets_retention_ms", 1, 2**63 - 1),
        ):
            value = getattr(self, name)
            if not lowest <= value <= highest:
                raise ConfigError(name, value, f"must be between {lowest} and {highest}")
