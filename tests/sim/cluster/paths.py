"""The protocol of the simulated clients, and the way in which the brokers load their parts."""

import random
from typing import Final

from duolog_cluster.sim import SimCluster

FIRST_KAFKA_SEED: Final = 1_000_000
"""All seeds from this one on use Kafka's protocol; half of the earlier ones do."""


def choose_paths(cluster: SimCluster, seed: int, family_size: int = 1) -> None:
    """Let the family of a seed choose both, without changing its other random choices."""
    rng = random.Random(f"{seed // family_size} paths")
    if rng.random() < 0.5 or seed >= FIRST_KAFKA_SEED:
        cluster.wire_protocol = "kafka"
    cluster.loads_late = rng.random() < 0.5
