"""Storage settings that a seed draws, from tiny values up to the defaults.

Tiny thresholds make rare mechanisms run all the time, so that they meet each other. No choice here
turns a mechanism off for all seeds.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest import mock

from kbroker.storage.compaction import compaction_plan
from kbroker.storage.manager import log_cleaner

DEFAULT: Final = None
CHOICES: Final[dict[str, list[Any]]] = {
    "log_cleaner_backoff_ms": [*[100] * 6, 400, DEFAULT],
    "log_cleaner_dedupe_buffer_size": [100, DEFAULT, DEFAULT],
    "log_cleaner_delete_retention_ms": [0, DEFAULT, DEFAULT],
    "log_cleaner_io_max_bytes_per_second": [20_000, DEFAULT, DEFAULT],
    "log_cleaner_min_cleanable_ratio": [0.01, 0.01, 0.3, DEFAULT],
    "log_flush_offset_checkpoint_interval_ms": [200, 200, 1_000, DEFAULT],
    "log_index_interval_bytes": [20, 50, 50, DEFAULT],
    "log_segment_bytes": [400, 400, 400, 1_000, DEFAULT],
    "memory_tail_bytes": [0, DEFAULT],
    # With the default size, an internal topic is compacted early.
    "offsets_topic_segment_bytes": [1_200, DEFAULT, DEFAULT],
    "replica_fetch_max_bytes": [100, DEFAULT],
    "transaction_state_log_segment_bytes": [1_200, DEFAULT, DEFAULT],
}
WEAKER_PROMISES: Final[dict[str, list[Any]]] = {
    "durability": ["replicated", DEFAULT],
    "min_insync_replicas": [2, DEFAULT, DEFAULT],
    "producer_id_expiration_ms": [300, DEFAULT],
    "transaction_state_log_min_isr": [1, DEFAULT],
    "unclean_leader_election_enable": [True, DEFAULT, DEFAULT],
}
"""Settings with which a fault may lose, repeat or reject records."""


def draw(rng: random.Random, choices: dict[str, list[Any]]) -> dict[str, Any]:
    drawn = {name: rng.choice(values) for name, values in choices.items()}
    return {name: value for name, value in drawn.items() if value is not DEFAULT}


@contextmanager
def drawn_early_threshold(rng: random.Random) -> Iterator[None]:
    """Draw the size from which an internal topic is compacted early, which is not a setting."""
    size_bytes = rng.choice([1, 1, 200, 200, 1_000, compaction_plan.EARLY_MIN_BYTES])
    with (
        mock.patch.object(compaction_plan, "EARLY_MIN_BYTES", size_bytes),
        mock.patch.object(log_cleaner, "EARLY_MIN_BYTES", size_bytes),
    ):
        yield


def drawn_min_isr(rng, replicas_count):
    """Return a topic's `min.insync.replicas`. Three replicas get their 2 from the default."""
    min_isr = rng.choice([1, 2])
    return {} if (min_isr, replicas_count) == (2, 3) else {"min.insync.replicas": min_isr}
