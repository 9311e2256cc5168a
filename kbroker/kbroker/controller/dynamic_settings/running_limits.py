"""Applies dynamic settings to a running broker: connection limits and the log cleaner's limits.

Source: Kafka `DynamicListenerConfig`, `DynamicConnectionQuota`, `LogCleaner.reconfigure`.
"""

from ...network.limits import Limits
from ...security.settings import address_limits
from ...storage.manager.log_cleaner import LogCleaner
from ..broker_settings import BrokerSettings


def apply_limits(settings: BrokerSettings, limits: Limits, cleaner: LogCleaner) -> None:
    """Open connections stay, and a running compaction keeps its buffer."""
    limits.max_connections = settings.number("max.connections")
    limits.max_connections_per_ip = settings.number("max.connections.per.ip")
    limits.by_address = address_limits(settings.value("max.connections.per.ip.overrides"))
    cleaner.memory_bytes = settings.number("log.cleaner.dedupe.buffer.size")
    rate = float(settings.value("log.cleaner.io.max.bytes.per.second"))
    cleaner.max_bytes_per_second = rate or float("inf")
