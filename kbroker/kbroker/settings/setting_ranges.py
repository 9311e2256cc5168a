"""The smallest and the largest value of each number among the settings of a broker.

The defaults of topics, and the settings of groups and of security, have further checks where they
are defined.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Final

from duolog_protocol.errors import ConfigError

from ..controller.topic_names import MAX_NEW_PARTITIONS
from ..groups.shares import settings as share_settings
from ..partitions.setting_types import INT32_MAX, INT64_MAX

_POSITIVE: Final = (
    "broker_session_timeout_ms",
    "connections_max_idle_ms",
    "follower_replication_throttled_rate",
    "group_consumer_max_heartbeat_interval_ms",
    "group_consumer_max_session_timeout_ms",
    "group_consumer_min_heartbeat_interval_ms",
    "group_consumer_min_session_timeout_ms",
    "group_max_pending_members",
    "leader_imbalance_check_interval_seconds",
    "leader_replication_throttled_rate",
    "log_cleaner_backoff_ms",
    "log_cleaner_dedupe_buffer_size",
    "log_flush_offset_checkpoint_interval_ms",
    "log_retention_check_interval_ms",
    "max_connections",
    "max_connections_per_ip",
    "max_delayed_operations",
    "max_in_flight_requests_per_connection",
    "max_producer_ids_per_partition",
    "offsets_commit_timeout_ms",
    "offsets_retention_check_interval_ms",
    "offsets_topic_replication_factor",
    "replica_fetch_backoff_ms",
    "replica_lag_time_max_ms",
    "socket_request_max_bytes",
    "transaction_max_timeout_ms",
    "transaction_remove_expired_transaction_cleanup_interval_ms",
    "transaction_state_log_replication_factor",
    "transactional_id_expiration_ms",
    "zookeeper_connection_timeout_ms",
)
RANGES: Final[dict[str, tuple[float, float]]] = {
    **dict.fromkeys(_POSITIVE, (1, INT64_MAX)),
    **{f"group_share_{name}": each for name, each in share_settings.RANGES.items()},
    "broker_id": (-1, INT32_MAX),
    "default_replication_factor": (1, 32_767),
    "fetch_max_bytes": (0, INT64_MAX),
    "log_cleaner_io_max_bytes_per_second": (0, float("inf")),
    "log_journal_bytes": (0, 2**30),
    "log_reserve_bytes": (0, 2**28),
    "log_max_open_files": (0, 2**30),
    "max_partitions_per_topic": (MAX_NEW_PARTITIONS, INT32_MAX),
    "max_request_elements": (1, INT32_MAX),
    "max_unsent_bytes": (0, INT64_MAX),
    "memory_tail_bytes": (0, INT64_MAX),
    "memory_tails_bytes": (0, INT64_MAX),
    "metrics_port": (-INT64_MAX, 65_535),
    "num_partitions": (1, MAX_NEW_PARTITIONS),
    "offsets_retention_minutes": (1, INT64_MAX // 60_000),
    "offsets_topic_num_partitions": (1, MAX_NEW_PARTITIONS),
    "offsets_topic_segment_bytes": (14, INT32_MAX),
    "port": (0, 65_535),
    "producer_id_expiration_ms": (0, INT64_MAX),
    "replica_fetch_max_bytes": (1, INT32_MAX),
    "replica_fetch_response_max_bytes": (1, INT32_MAX),
    "replica_fetch_wait_max_ms": (1, INT32_MAX),
    "transaction_state_log_min_isr": (1, INT32_MAX),
    "transaction_state_log_num_partitions": (1, MAX_NEW_PARTITIONS),
    "transaction_state_log_segment_bytes": (14, INT32_MAX),
    "zookeeper_session_timeout_ms": (1, INT32_MAX),
}
_RAISED: Final = (
    "fetch_max_bytes",
    "log_cleaner_io_max_bytes_per_second",
    "memory_tail_bytes",
    "metrics_port",
    "producer_id_expiration_ms",
)
"""A value below the range has the effect of the smallest one."""
_LOWERED: Final = (
    "replica_fetch_max_bytes",
    "replica_fetch_response_max_bytes",
    "replica_fetch_wait_max_ms",
)
"""A value above the range counts as the largest one, as for the ranges that end at `INT64_MAX`."""


def apply_ranges(config: Any) -> None:
    """Move the numbers of a new `BrokerConfig` into their ranges, or raise ConfigError."""
    for field in fields(config):
        if field.type in {"int", "float"} and (name := field.name) != "seed":
            value = getattr(config, name)
            low, high = RANGES.get(name, (-INT64_MAX - 1, INT64_MAX))
            if value < low and name in _RAISED:
                object.__setattr__(config, name, low)
            elif value > high and (high == INT64_MAX or name in _LOWERED):
                object.__setattr__(config, name, high)
            elif not low <= value <= high:
                rule = f"must be at most {high}" if value > high else f"must be at least {low}"
                raise ConfigError(name, value, rule)
