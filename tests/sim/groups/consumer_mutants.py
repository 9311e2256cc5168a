"""Planted bugs of the consumer protocol."""

from typing import Final

from kbroker.groups.pure.committed_offsets import CommittedOffsets
from kbroker.groups.pure.consumers import group
from kbroker.groups.pure.consumers.group import ConsumerGroup
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.groups.pure.group_store import GroupStore
from tests.sim.planted import Edit, by_name, mutant

SEEDS: Final = 300
"""Each bug must be found within this many seeds."""


_ALL: Final = (
    mutant(
        "every_commit_is_unstable",
        "A commit that is being written counts as an open transaction.",
        Edit(
            CommittedOffsets,
            "_fetch",
            "is_unstable(topic, number)",
            "(topic, number) in self._pending",
        ),
    ),
    mutant(
        "fetch_overtakes_commit",
        "A fetch of stable offsets misses a commit that arrived before it.",
        Edit(
            PartitionCoordinator,
            "after_pending_commits",
            "self.writer.when_finished(then)",
            "then()",
        ),
    ),
    mutant(
        "assigned_before_release",
        "A member gets its target while the previous owners still read it.",
        Edit(group, "next_progress", "owners.get(each, member) is member", "True"),
    ),
    mutant(
        "silence_confirms_revocation",
        "A heartbeat without a list of partitions counts as a revocation.",
        Edit(group, "next_progress", "owned is None or", "owned is not None and"),
    ),
    mutant(
        "answered_before_stored",
        "A member gets partitions that the next coordinator does not know about.",
        Edit(GroupStore, "when_stored", "if self._ends:", "if self._ends and self.error:"),
    ),
    mutant(
        "replay_forgets_revocations",
        "A new coordinator takes partitions for free whose revocation is not confirmed.",
        Edit(
            ConsumerGroup,
            "restore",
            "decode_progress(value)",
            "decode_progress(value)._replace(revoking={})",
        ),
    ),
    mutant(
        "old_epoch_commits",
        "A delayed commit overwrites the offset of the next owner.",
        Edit(ConsumerGroup, "check_commit", "if epoch == member", "if epoch <= member"),
    ),
    mutant(
        "new_partitions_unnoticed",
        "Partitions that are added to a topic get no owner.",
        Edit(
            ConsumerGroup, "refresh", "self.topics.metadata_hash() != self.metadata_hash", "False"
        ),
    ),
)
MUTANTS: Final = by_name(_ALL, range(SEEDS))
