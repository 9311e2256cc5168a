"""Planted bugs that acknowledge records which a follower has not stored."""

from typing import Final

from kbroker.replication.fetches.follower_fetches import FollowerFetches
from kbroker.replication.followed_partition import FollowedPartition
from tests.sim.planted import Edit, by_name, mutant

CI_SEEDS: Final = range(20)
"""The seeds that the short form of `make sim` runs."""

MUTANTS: Final = by_name(
    [
        mutant(
            "leader_ignores_stored_offset",
            "A leader takes the fetch offset as stored, although the follower has said otherwise.",
            Edit(FollowerFetches, "_record", "stored_offsets[index])", "stored_offset)"),
        ),
        mutant(
            "follower_reports_too_early",
            "A follower that fetches ahead reports the end of its log as stored.",
            Edit(FollowedPartition, "stored_offset", "stored_end_offset", "log.log_end_offset"),
        ),
    ],
    CI_SEEDS,
)
