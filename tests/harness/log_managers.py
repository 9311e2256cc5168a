"""A log directory of a broker, without the rest of the broker."""

from __future__ import annotations

import random
from typing import Any

from kbroker.server.logs.log_manager import LogManager


def log_manager(*arguments: Any, **options: Any) -> LogManager:
    """Create a `LogManager` with small limits, which runs deferred calls at once."""
    defaults = {
        "defer": lambda callback: callback(),
        "rng": random.Random(1),
        "memory_tail_bytes": 10_000,
        "memory_tails_bytes": 100_000,
        "max_producer_ids": 100,
    }
    return LogManager(*arguments, **defaults | options)
