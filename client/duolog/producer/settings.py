"""Checks that a producer's settings for acks, idempotence and transactions fit together."""

from __future__ import annotations

from duolog_protocol.errors import ConfigError

from ..brokers.settings import short_text, true_or_false

MAX_IN_FLIGHT_IDEMPOTENT = 5
"""Kafka's brokers remember the last 5 batches of a producer to recognise duplicates (KIP-98)."""


def check_transactional(transactional_id: str, timeout_ms: int, *, idempotent: bool) -> None:
    """Raise ConfigError if a producer with these settings cannot use transactions."""
    short_text("transactional_id", transactional_id, 32_767)
    if type(timeout_ms) is not int or not 0 < timeout_ms < 1 << 31:
        raise ConfigError(
            "transaction_timeout_ms", timeout_ms, "must be an integer from 1 to 2**31 - 1"
        )
    if not idempotent:
        raise ConfigError(
            "transactional_id",
            transactional_id,
            "requires enable_idempotence, acks='all' and max_in_flight_requests_per_connection of "
            f"at most {MAX_IN_FLIGHT_IDEMPOTENT}",
        )


def is_idempotent(wanted: bool | None, acks: int, max_in_flight: int) -> bool:
    """Decide `enable_idempotence`; None means wherever possible. Raises ConfigError."""
    if wanted is not None:
        wanted = true_or_false("enable_idempotence", wanted)
    possible = acks == -1 and max_in_flight <= MAX_IN_FLIGHT_IDEMPOTENT
    if wanted and not possible:
        raise ConfigError(
            "enable_idempotence",
            wanted,
            "requires acks='all' and max_in_flight_requests_per_connection of at most "
            f"{MAX_IN_FLIGHT_IDEMPOTENT}",
        )
    return possible if wanted is None else wanted
