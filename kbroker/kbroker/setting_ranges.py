"""The smallest and the largest value of each number among the settings of a broker.

The defaults of topics, and the settings of groups and of security, have further checks where they
are defined.
"""

from __future__ import annotations

from dataclasses import fields
from typing import Any, Final

from duolog_protocol.errors import ConfigError

from .controller.topic_names import MAX_PARTITIONS_PER_TOPIC
from .partitions.setting_types import INT32_MAX, INT64_MAX

_POSITIVE: Final = (
    "broker_session_timeout_ms",
    "connections_max_idle_ms",
    "follower_replication_throttled_rate",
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
    "transaction_max_timeout_ms",
    "transaction_remove_expired_transaction_cleanup_interval_ms",
    "transaction_state_log_replication_factor",
    "transactional_id_expiration_ms",
    "zookeeper_connection_timeout_ms",
)
RANGES: Final[dict[str, tuple[float, float]]] = {
    **dict.fromkeys(_POSITIVE, (1, INT64_MAX)),
    "broker_id": (-1, INT32_MAX),
    "default_replication_factor": (1, 32_767),
    "fetch_max_bytes": (0, INT64_MAX),
    "log_cleaner_io_max_bytes_per_second": (0, float("inf")),
    "log_journal_bytes": (0, 2**30),
    "log_max_open_files": (0, 2**30),
    "max_unsent_bytes": (0, INT64_MAX),
    "memory_tail_bytes": (0, INT64_MAX),
    "memory_tails_bytes": (0, INT64_MAX),
    "metrics_port": (-INT64_MAX, 65_535),
    "num_partitions": (1, MAX_PARTITIONS_PER_TOPIC),
    "offsets_retention_minutes": (1, INT64_MAX // 60_000),
    "offsets_topic_num_partitions": (1, MAX_PARTITIONS_PER_TOPIC),
    "offsets_topic_segment_bytes": (14, INT32_MAX),
    "port": (0, 65_535),
    "producer_id_expiration_ms": (0, INT64_MAX),
    "replica_fetch_max_bytes": (1, INT32_MAX),
    "replica_fetch_response_max_bytes": (1, INT32_MAX),
    "replica_fetch_wait_max_ms": (1, INT32_MAX),
    "transaction_state_log_min_isr": (1, INT32_MAX),
    "transaction_state_log_num_partitions": (1, MAX_PARTITIONS_PER_TOPIC),
    "transaction_state_log_segment_bytes": (14, INT32_MAX),
    "zookeeper_session_timeout_ms": (1, INT32_MAX),
}


def check_ranges(config: Any) -> None:
    """Raise ConfigError if a number of a `BrokerConfig` is outside its range."""
    for field in fields(config):
        if field.type in {"int", "float"} and field.name != "seed":
            value = getattr(config, field.name)
            low, high = RANGES.get(field.name, (-INT64_MAX - 1, INT64_MAX))
            if not low <= value <= high:
                rule = f"must be at most {high}" if value > high else f"must be at least {low}"
                raise ConfigError(field.name, value, rule)
