"""Settings of share groups: the defaults of the broker, which each group can replace."""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace

from ...metadata.setting_types import INT32_MAX, range_of, setting


@dataclass(frozen=True, slots=True)
class ShareSettings:
    """The broker's settings that begin with `group.share.`."""

    record_lock_duration_ms: int = setting(30_000, 1, INT32_MAX)
    delivery_count_limit: int = setting(5, 1, 1_000)
    partition_max_record_locks: int = setting(2_000, 1, 10_000)
    heartbeat_interval_ms: int = setting(5_000, 1, INT32_MAX)
    session_timeout_ms: int = setting(45_000, 1, INT32_MAX)
    max_size: int = setting(200, 1, 1_000)
    max_share_sessions: int = setting(2_000, 1, INT32_MAX)

    def of_group(self, configs: Mapping[str, str]) -> ShareSettings:
        """Return the settings of a group that has these valid settings of its own."""
        if not configs:
            return self
        own = {}
        for each in fields(self):
            if text := configs.get("share." + each.name.replace("_", ".")):
                low, high = range_of(each)
                own[each.name] = min(max(int(text), low), high)
        return replace(self, **own)
