"""Draws the maximum number of positions in a follower's fetch, which is not a setting.

The simulations have so few partitions that they would never fill a request of the real size.
"""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from kbroker.replication.fetches import follower_fetches
from kbroker.replication.pure import fetch_session


@contextmanager
def drawn_position_limit(seed: int) -> Iterator[None]:
    """Give followers and leaders the limit of a seed."""
    limit = random.Random(f"{seed} positions").choice([1, 2, 3, *[fetch_session.MAX_POSITIONS] * 2])
    with (
        mock.patch.object(fetch_session, "MAX_POSITIONS", limit),
        mock.patch.object(follower_fetches, "MAX_POSITIONS", limit),
    ):
        yield
