"""The choice of the partition for records without a key (KIP-794). See also `key_hash`.

All such records go to one "sticky" partition until it has got `batch_size` bytes; then another one
is chosen at random. Partitions with fewer waiting batches are more likely, so that a slow broker
does not accumulate records. The caller supplies the random generator.
"""

import random
from collections.abc import Sequence


def choose_sticky(pending_counts: Sequence[int], rng: random.Random) -> int:
    """Return a random index, with the weight `highest count + 1 - its own count`."""
    assert pending_counts
    longest = max(pending_counts)
    if longest == min(pending_counts):
        return rng.randrange(len(pending_counts))
    weights = [longest + 1 - count for count in pending_counts]
    point = rng.randrange(sum(weights))
    for index, weight in enumerate(weights):
        point -= weight
        if point < 0:
            return index
    raise AssertionError((pending_counts, point))
