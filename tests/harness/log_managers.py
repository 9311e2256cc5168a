"""A log directory of a broker, without the rest of the broker."""

import random
from types import SimpleNamespace
from typing import Any

from kbroker.storage.manager.log_manager import LogManager


def log_manager(
    *arguments: Any, halt, defer=lambda callback: callback(), retry_later=None, **options: Any
) -> LogManager:
    """Create a `LogManager` with small limits, which runs deferred calls at once."""
    defaults = {
        "listener": SimpleNamespace(on_failed=halt, on_space_changed=lambda: None),
        "scheduler": SimpleNamespace(defer=defer, retry_later=retry_later or defer),
        "rng": random.Random(1),
        "memory_tail_bytes": 10_000,
        "memory_tails_bytes": 100_000,
        "max_producer_ids": 100,
    }
    return LogManager(*arguments, **defaults | options)
