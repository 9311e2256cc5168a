"""Parses the settings that decide what a topic does with its records."""

import time
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import AuthorizationError

if TYPE_CHECKING:
    from duolog import Admin

CLEANUP_POLICY: Final = "cleanup.policy"
RETENTION_UNITS_MS: Final = {"log.retention.minutes": 60_000, "log.retention.hours": 3_600_000}
_DEFAULT_MAX_MESSAGE_BYTES: Final = 1_048_588


class TopicSettings:
    """The effective settings of a topic. A limit is None if there is none, or if it is unknown."""

    def __init__(self, values: Mapping[str, str | None]) -> None:
        """`values` can be a part of the settings, and is empty if the user may not read them."""
        self.values = {name: value for name, value in values.items() if value is not None}
        self.is_known = bool(self.values)

        policy = {word.strip() for word in self.values.get(CLEANUP_POLICY, "").lower().split(",")}
        self.is_compacted = "compact" in policy
        self.has_retention = "delete" in policy
        self.retention_ms = self.limit("retention.ms") if self.has_retention else None
        self.retention_bytes = self.limit("retention.bytes") if self.has_retention else None

        self.sets_timestamps = self.values.get("message.timestamp.type") == "LogAppendTime"
        self.compression = self.values.get("compression.type")
        self.max_message_bytes = self.limit("max.message.bytes") or _DEFAULT_MAX_MESSAGE_BYTES
        self._max_age_ms = self.limit("message.timestamp.before.max.ms")
        self._max_advance_ms = self.limit("message.timestamp.after.max.ms")

    @classmethod
    def of_broker(cls, values: Mapping[str, str]) -> TopicSettings:
        """Return the settings that a new topic gets from those of a broker."""
        own = {name.removeprefix("log."): value for name, value in values.items() if value}
        for name, unit_ms in RETENTION_UNITS_MS.items():
            if values.get(name):
                own.setdefault("retention.ms", str(int(values[name]) * unit_ms))
        return cls(own | {"max.message.bytes": values.get("message.max.bytes")})

    @property
    def may_be_compacted(self) -> bool:
        """Whether the cleanup policy includes compaction, or is unknown."""
        return self.is_compacted or CLEANUP_POLICY not in self.values

    @property
    def keeps_keys(self) -> bool:
        """Whether the last value of each key stays forever."""
        return self.is_compacted and not self.has_retention

    def limit(self, name: str) -> int | None:
        """Return a numeric setting; None if it is unknown or negative, which means unlimited."""
        text = self.values.get(name, "").strip().removeprefix("+")
        return int(text) if text.isdecimal() else None

    def may_refuse(
        self, size_bytes: int, timestamps: Iterable[int | None] = (), *, lacks_key: bool
    ) -> bool:
        """Return whether a setting speaks against records, of which the largest has this size."""
        if size_bytes > self.max_message_bytes or (lacks_key and self.is_compacted):
            return True
        now_ms = int(time.time() * 1000)
        return any(ms is not None and self.refuses_timestamp(ms, now_ms) for ms in timestamps)

    def refuses_timestamp(self, timestamp_ms: int, now_ms: int) -> bool:
        """Return whether a timestamp is too far from the broker's clock."""
        if self.sets_timestamps:
            return False
        limit_ms = self._max_age_ms if timestamp_ms < now_ms else self._max_advance_ms
        return limit_ms is not None and abs(now_ms - timestamp_ms) > limit_ms


async def read_topic_settings(admin: Admin, name: str) -> TopicSettings:
    """Return the settings of a topic, which are unknown without a permission. Raises Error."""
    try:
        described = (await admin.describe_configs(name))[name]
    except AuthorizationError:  # the usual ACLs of a producer hide the settings
        return TopicSettings({})
    return TopicSettings({key: setting.value for key, setting in described.items()})
