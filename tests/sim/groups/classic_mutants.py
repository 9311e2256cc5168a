"""Plant known bugs in the group coordinator, its replay and compaction, one at a time.

python -m tests.sim.groups.classic_mutants --seeds 300     the first seed that finds each of them

Each mutant names the number of seeds within which the simulation `groups` must find it.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from typing import Final, NamedTuple

from kbroker.groups.classic.membership import Membership
from kbroker.groups.group import Group
from kbroker.groups.replay import Replay
from kbroker.server.coordinators import internal_topic
from kbroker.server.coordinators.group_coordinator import GroupCoordinator
from kbroker.storage.offset_map import OffsetMap
from tests.sim.zk.core_mutants import CoreMutant, Edit

from .classic_world import GroupWorld


class GroupMutant(NamedTuple):
    """A planted bug and its limit."""

    mutant: CoreMutant
    within_seeds: int


def _mutant(within_seeds: int, name: str, bug: str, *edits: Edit) -> GroupMutant:
    return GroupMutant(CoreMutant(name, bug, edits), within_seeds)


GROUP_MUTANTS: Final = (
    _mutant(
        30,
        "old_generation_commits",
        "A member that was suspended commits after others took over its partitions.",
        Edit(
            Membership,
            "_generation_problem",
            "generation_id != self.generation_id",
            "generation_id > self.generation_id",
        ),
    ),
    _mutant(
        30,
        "leader_never_syncs",
        "A group waits forever for the SyncGroup request of a leader that has ended (KAFKA-12890).",
        Edit(Membership, "_on_phase_expired", "elif self._unsynced:", "elif False:"),
        Edit(
            Membership,
            "_on_session_expired",
            "if member.is_new or not is_waiting:",
            "if self.state is not GroupState.COMPLETING and (member.is_new or not is_waiting):",
        ),
    ),
    _mutant(
        30,
        "static_member_without_assignment",
        "A static member that returns during a rebalance gets no partitions (KAFKA-9801).",
        Edit(
            Membership,
            "_replace_static",
            'self._prepare_rebalance(f"static member {instance_id} was replaced")',
            "pass",
        ),
    ),
    _mutant(
        30,
        "static_member_not_fenced",
        "Two processes with the same group.instance.id replace each other forever.",
        Edit(
            Membership,
            "_member_problem",
            "if current_id is not None and current_id != member_id:",
            "if False:",
        ),
        Edit(
            Membership,
            "_replace_static",
            "join_error(KafkaErrorCode.FENCED_INSTANCE_ID, old_id)",
            "join_error(KafkaErrorCode.UNKNOWN_MEMBER_ID, old_id)",
        ),
    ),
    _mutant(
        30,
        "offsets_expire_in_rebalance",
        "Offsets expire while the group rebalances (KAFKA-13636).",
        Edit(Group, "expired_partitions", "return []", "pass"),
    ),
    _mutant(
        30,
        "rebalance_not_announced",
        "Heartbeats do not tell the members that a rebalance has begun.",
        Edit(
            Membership,
            "heartbeat",
            "return KafkaErrorCode.REBALANCE_IN_PROGRESS if self.state is GroupState.PREPARING "
            "else OK",
            "return OK",
        ),
    ),
    _mutant(
        30,
        "ended_member_blocks_rebalance",
        "A rebalance waits forever for a member that has ended (KAFKA-9752).",
        Edit(Membership, "_on_phase_expired", "self._complete_join()", "self._try_complete_join()"),
        Edit(
            Membership,
            "_on_session_expired",
            "if member.is_new or not is_waiting:",
            "if self.state is not GroupState.PREPARING and not is_waiting:",
        ),
    ),
    _mutant(
        30,
        "acknowledged_before_durable",
        "A commit is acknowledged before its record is durable.",
        Edit(
            internal_topic._Append,
            "try_complete",
            "if code is None:\n        return False",
            "code = code or 0",
        ),
    ),
    _mutant(
        30,
        "replay_ends_early",
        "The coordinator loads only the first part of the log.",
        Edit(
            GroupCoordinator,
            "_load",
            "replay.add(batches)",
            "replay.add(batches)\n            break",
        ),
    ),
    _mutant(
        30,
        "replay_ignores_deletions",
        "Deleted groups and offsets return after a restart.",
        Edit(
            Replay,
            "add",
            'zip((key or b"" for key in columns.keys), columns.values, strict=True)',
            "(key, value) for key, value in zip(columns.keys, columns.values) if value",
        ),
    ),
    _mutant(
        30,
        "compaction_keeps_older_value",
        "Compaction removes the last record of a key.",
        Edit(OffsetMap, "newest", "base_offset - self", "base_offset - 1 - self"),
    ),
)


def first_seed(mutant: CoreMutant, seeds: range) -> tuple[int, str] | None:
    """Return the first seed that finds a mutant, with the violation."""
    with mutant(), asyncio.Runner() as runner:
        for seed in seeds:
            try:
                runner.run(GroupWorld(seed).run())
            except Exception as violation:
                if isinstance(violation, AttributeError | NameError | TypeError):
                    raise  # the mutant is outdated
                return seed, str(violation)
    return None


def main() -> int:
    """Run the mutants. The exit status is 1 if one of them was not found within its limit."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seeds", type=int, default=300, help="maximum number of seeds")
    options.add_argument("--only", choices=[each.mutant.name for each in GROUP_MUTANTS])
    given = options.parse_args()
    survivors = 0
    for mutant, within_seeds in GROUP_MUTANTS:
        if given.only in {None, mutant.name}:
            found = first_seed(mutant, range(given.seeds))
            survivors += found is None or found[0] >= within_seeds
            print(
                f"{mutant.name}: limit {within_seeds} seeds, found by seed {found}"[:300],
                flush=True,
            )
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
