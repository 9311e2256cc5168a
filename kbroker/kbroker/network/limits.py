"""The limits of client connections: their number, idle time, request size, requests in flight."""

from collections.abc import Mapping

from duolog_protocol.kafka.wire import MAX_LIST_ELEMENTS

from .admission import MAX_OPEN_COST


class Limits:
    """The broker's settings with similar names describe the fields."""

    __slots__ = (
        "by_address",
        "max_connections",
        "max_connections_per_ip",
        "max_elements",
        "max_frame_bytes",
        "max_idle_ms",
        "max_in_flight",
        "max_open_writes",
        "max_queued_bytes",
        "max_unsent_bytes",
    )

    def __init__(
        self,
        *,
        max_connections: int,
        max_connections_per_ip: int,
        max_frame_bytes: int,
        max_in_flight: int,
        max_unsent_bytes: int,
        max_idle_ms: int = 600_000,
        by_address: Mapping[str, int] | None = None,
        max_elements: int = MAX_LIST_ELEMENTS,
        max_queued_bytes: int = -1,
        max_open_writes: int = MAX_OPEN_COST,
    ) -> None:
        self.max_open_writes = max_open_writes
        self.max_queued_bytes = max_queued_bytes
        self.max_elements = max_elements
        self.by_address = by_address or {}
        self.max_connections = max_connections
        self.max_connections_per_ip = max_connections_per_ip
        self.max_frame_bytes = max_frame_bytes
        self.max_in_flight = max_in_flight
        self.max_unsent_bytes = max_unsent_bytes
        self.max_idle_ms = max_idle_ms
