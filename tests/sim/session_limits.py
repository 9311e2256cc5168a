"""Draws the limits from which a consumer begins a fetch session, which are not settings.

The simulations have so few partitions that their consumers would never have a session.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from duolog.consumer.pure import fetch_session


@contextmanager
def drawn_session_limits(seed: int) -> Iterator[None]:
    """Give consumers the limits of a seed."""
    rng = random.Random(f"{seed} sessions")
    idle_count = rng.choice([0, 0, 1, fetch_session.MIN_IDLE_COUNT])
    quiet_count = rng.choice([0, 1, fetch_session.MIN_QUIET_COUNT])
    with (
        mock.patch.object(fetch_session, "MIN_IDLE_COUNT", idle_count),
        mock.patch.object(fetch_session, "MIN_QUIET_COUNT", quiet_count),
    ):
        yield
