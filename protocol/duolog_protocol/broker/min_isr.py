"""The number of in-sync replicas that a partition needs to accept a write with acks=all."""

from typing import Final

MIN_ISR_SETTING: Final = "min.insync.replicas"
AUTOMATIC_MIN_ISR: Final = 0
"""Stands for a `min.insync.replicas` that nobody has set. Clients never see this value."""


def effective_min_isr(setting: int, replicas_count: int) -> int:
    """Return a partition's minimum. `replicas_count` excludes the replicas that a move adds.

    Without a setting, a record needs two copies wherever that still lets one replica be down. A
    setting is capped at the number of replicas, as by Kafka's `effectiveMinIsr`.
    """
    if setting == AUTOMATIC_MIN_ISR:
        return 2 if replicas_count >= 3 else 1
    return min(setting, replicas_count)
