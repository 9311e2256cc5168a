"""Plant known bugs in the consumer protocol, one at a time.

python -m tests.sim.groups.consumer_mutants     the first seed that finds each of them
"""

from __future__ import annotations

import asyncio
import sys
from typing import Final

from kbroker.groups.consumers import group, heartbeats
from kbroker.groups.consumers.group import ConsumerGroup
from kbroker.groups.group_store import GroupStore
from tests.sim.violation import Violation
from tests.sim.zk.core_mutants import CoreMutant, Edit

from .consumer_world import ConsumerGroupWorld

SEEDS: Final = 300
"""Each bug must be found within this many seeds."""


def _mutant(name: str, bug: str, *edit: object) -> CoreMutant:
    return CoreMutant(name, bug, (Edit(*edit),))


MUTANTS: Final = (
    _mutant(
        "assigned_before_release",
        "A member gets its target while the previous owners still read it.",
        *(group, "next_progress", "owners.get(each, member) is member", "True"),
    ),
    _mutant(
        "silence_confirms_revocation",
        "A heartbeat without a list of partitions counts as a revocation.",
        *(group, "next_progress", "owned is None or", "owned is not None and"),
    ),
    _mutant(
        "answered_before_stored",
        "A member gets partitions that the next coordinator does not know about.",
        *(GroupStore, "when_stored", "if self._ends:", "if self._ends and self.error:"),
    ),
    _mutant(
        "replay_forgets_revocations",
        "A new coordinator takes partitions for free whose revocation is not confirmed.",
        *(ConsumerGroup, "restore", "decode_progress(value)"),
        "decode_progress(value)._replace(revoking={})",
    ),
    _mutant(
        "old_epoch_commits",
        "A delayed commit overwrites the offset of the next owner.",
        *(heartbeats, "commit_problem", "if epoch == now.epoch or", "if epoch <= now.epoch or"),
    ),
    _mutant(
        "new_partitions_unnoticed",
        "Partitions that are added to a topic get no owner.",
        *(ConsumerGroup, "refresh", "self.topics.metadata_hash() != self.metadata_hash", "False"),
    ),
)


def first_seed(mutant: CoreMutant) -> tuple[int, str] | None:
    """Return the first seed that finds a mutant, with the violation."""
    with mutant(), asyncio.Runner() as runner:
        for seed in range(SEEDS):
            try:
                runner.run(ConsumerGroupWorld(seed).run())
            except Violation as violation:
                return seed, str(violation)
    return None


def main() -> int:
    """Run the mutants. The exit status is 1 if one of them was not found."""
    found = {each.name: first_seed(each) for each in MUTANTS}
    for name, result in found.items():
        print(f"{name}: found by seed {result}"[:200])
    return int(None in found.values())


if __name__ == "__main__":
    sys.exit(main())
