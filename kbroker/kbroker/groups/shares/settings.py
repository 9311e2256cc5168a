"""Settings of share groups: the defaults of the broker, which each group can replace."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

MAX_MS: Final = 2**31 - 1
RANGES: Final = {
    "record_lock_duration_ms": (1, MAX_MS),
    "delivery_count_limit": (1, 1_000),
    "partition_max_record_locks": (1, 10_000),
    "heartbeat_interval_ms": (1, MAX_MS),
    "session_timeout_ms": (1, MAX_MS),
    "max_size": (1, 1_000),
    "max_share_sessions": (1, MAX_MS),
}


class ShareSettings(NamedTuple):
    """The broker's settings that begin with `group.share.`."""

    record_lock_duration_ms: int = 30_000
    delivery_count_limit: int = 5
    partition_max_record_locks: int = 2_000
    heartbeat_interval_ms: int = 5_000
    session_timeout_ms: int = 45_000
    max_size: int = 200
    max_share_sessions: int = 2_000

    def of_group(self, configs: Mapping[str, str]) -> ShareSettings:
        """Return the settings of a group that has these valid settings of its own."""
        if not configs:
            return self
        own = {
            field: min(max(int(text), low), high)
            for field, (low, high) in RANGES.items()
            if (text := configs.get("share." + field.replace("_", ".")))
        }
        return self._replace(**own)
