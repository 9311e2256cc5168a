"""Plant known bugs in transactions, producer state and groups, one at a time.

python -m tests.sim.cluster.transaction_mutants  a seed that finds each of them
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable
from typing import Any, Final

from duolog.consumer.group_member import GroupMember
from duolog.core.partition_queue import PartitionQueue
from duolog.producer.transactions import Transactions
from kbroker.groups.committed_offsets import CommittedOffsets
from kbroker.groups.coordinator import PartitionCoordinator
from kbroker.groups.pending_values import PendingValues
from kbroker.groups.replay import Replay
from kbroker.partitions.producer_state import ProducerStates
from kbroker.server.coordinators.transaction_coordinator import TransactionCoordinator
from kbroker.server.coordinators.transaction_verifier import TransactionVerifier
from kbroker.server.replication.replica import Replica
from kbroker.storage import recovery
from kbroker.storage.transactions import TransactionScan
from kbroker.transactions import transitions
from kbroker.transactions.coordinator import PartitionTransactions
from tests.sim.groups.classic_mutants import GROUP_MUTANTS
from tests.sim.zk.core_mutants import CoreMutant, Edit

from .transaction_world import CLUSTER_SHARE, TransactionWorld, version_of


def _mutant(name: str, bug: str, *edits: Edit) -> CoreMutant:
    return CoreMutant(name, bug, edits)


_OF_GROUPS: Final = (
    "ended_member_blocks_rebalance",
    "acknowledged_before_durable",
)
OF_VERSION_2: Final = (
    _mutant(
        "previous_epoch_stays_valid",
        "A delayed commit or abort counts as a retry although the next transaction has begun.",
        Edit(transitions, "add_partitions", "previous=None", "previous=current.previous"),
    ),
    _mutant(
        "retry_of_end_is_fenced",
        "A producer that has missed its new epoch cannot repeat the commit.",
        Edit(transitions, "end_with_epoch", "previous=current.producer", "previous=None"),
    ),
    _mutant(
        "commit_after_timeout_succeeds",
        "A commit after the abort by the timeout counts as a retry.",
        Edit(transitions, "repeat_end", "end(is_committed, current, wall_ms)", "OK"),
    ),
    _mutant(
        "partition_not_added",
        "A batch is stored although its partition was not added to the transaction.",
        Edit(
            TransactionVerifier,
            "verify",
            "if previous is None and self._is_verified(transactional_id, writers):",
            "if adds or previous is None and self._is_verified(transactional_id, writers):",
        ),
    ),
    _mutant(
        "marker_has_old_epoch",
        "The markers have the epoch of the transaction instead of the next one.",
        Edit(
            TransactionCoordinator,
            "_complete",
            "decided.producer_epoch,",
            "decided.producer_epoch - bool(decided.version),",
        ),
    ),
    _mutant(
        "late_marker_accepted",
        "A delayed marker of the same coordinator ends the next transaction.",
        Edit(ProducerStates, "is_late_marker", "epoch < MAX_PRODUCER_EPOCH and", "False and"),
    ),
    _mutant(
        "new_producer_id_forgotten",
        "After the last epoch, the coordinator keeps the old producer id.",
        Edit(transitions, "complete", "= current.producer", "= current[:2]"),
    ),
    _mutant(
        "sequence_continues",
        "The producer does not begin the next epoch with sequence number 0.",
        Edit(PartitionQueue, "join_transaction", "self.next_sequence = 0", "pass"),
    ),
)
MUTANTS: Final = (
    *OF_VERSION_2,
    _mutant(
        "producers_not_restored",
        "A restarted leader does not read the producers from its log.",
        Edit(recovery, "restore_producers", "if header.producer_id < 0:", "if True:"),
    ),
    _mutant(
        "retry_stored_twice",
        "A batch whose acknowledgement was lost is stored again.",
        Edit(
            Replica,
            "append",
            "seen = self.producers.check(header)",
            "seen = self.producers.check(header); seen = None if isinstance(seen, Duplicate) "
            "else seen",
        ),
    ),
    _mutant(
        "sequence_gap_accepted",
        "A batch overtakes an earlier one that has failed.",
        Edit(ProducerStates, "check", "if sequence == expected:", "if sequence >= expected:"),
    ),
    _mutant(
        "epoch_before_append",
        "A new epoch is given out before its record is stored (KAFKA-9666).",
        Edit(
            PartitionTransactions,
            "init_producer",
            "previous), on_written)",
            "previous), on_written if value.state in OPEN else reply(value) or _ignore)",
        ),
    ),
    _mutant(
        "clock_decides_timeout",
        "A transaction stays open after the wall clock was set back (as in KAFKA-8803).",
        Edit(
            PartitionTransactions,
            "_start_timeout",
            "max(self._clock.wall_ms() - current.start_timestamp_ms, 0)",
            "self._clock.wall_ms() - current.start_timestamp_ms",
        ),
    ),
    _mutant(
        "late_end_hits_next",
        "With version 1, the producer keeps its epoch as Kafka's clients do (KAFKA-17754).",
        Edit(Transactions, "_on_unanswered", "self._needs_epoch = True", "pass"),
    ),
    _mutant(
        "batch_not_verified",
        "A delayed batch opens a transaction that no coordinator knows (KIP-890).",
        Edit(TransactionVerifier, "_is_verified", "if not keys:", "if True:"),
    ),
    _mutant(
        "old_coordinator_writes",
        "A marker of a former coordinator ends the next transaction.",
        Edit(
            ProducerStates,
            "check_epochs",
            "marker.coordinator_epoch < producer.coordinator_epoch",
            "False",
        ),
    ),
    _mutant(
        "zombie_member_commits",
        "A member commits after others took over its partitions (KIP-447).",
        Edit(PartitionCoordinator, "commit_offsets", 'member == (-1, "", None)', "True"),
    ),
    _mutant(
        "unknown_offset_is_zero",
        "An offset that is not known yet is reported as 0.",
        Edit(
            CommittedOffsets,
            "_fetch",
            "no_offset(topic, number, KafkaErrorCode.UNSTABLE_OFFSET_COMMIT)",
            "no_offset(topic, number)._replace(offset=0)",
        ),
    ),
    _mutant(
        "zombie_producer_continues",
        "The coordinator accepts an older epoch.",
        Edit(transitions, "producer_problem", "producer_epoch != owner_epoch", "False"),
    ),
    _mutant(
        "decision_not_continued",
        "A new coordinator does not write the markers of a stored decision.",
        Edit(
            PartitionTransactions,
            "start",
            "current.state in OPEN",
            "current.state is State.ONGOING",
        ),
    ),
    _mutant(
        "fence_commits",
        "The transaction of a fenced producer is committed.",
        Edit(transitions, "fence", "State.PREPARE_ABORT", "State.PREPARE_COMMIT"),
    ),
    _mutant(
        "open_records_readable",
        "read_committed reads up to the high watermark.",
        Edit(
            ProducerStates,
            "last_stable_offset",
            "if not self._open and not self._ended:",
            "if True:",
        ),
    ),
    _mutant(
        "aborted_offsets_count",
        "The offsets of an aborted transaction take effect.",
        Edit(PendingValues, "end", "if is_committed:", "if True:"),
    ),
    _mutant(
        "pending_offsets_not_loaded",
        "A new coordinator forgets the offsets of open transactions.",
        Edit(Replay, "apply_some", "chain(committed, self._pending)", "committed"),
    ),
    _mutant(
        "compaction_keeps_aborted",
        "Compaction takes aborted records for committed ones.",
        Edit(TransactionScan, "on_marker", "marker == ABORT and", "False and"),
    ),
    _mutant(
        "consumer_not_rewound",
        "A consumer continues after the records of an aborted transaction.",
        Edit(GroupMember, "rewind", "if start is not None and", "if False and"),
    ),
    _mutant(
        "rebalance_unnoticed",
        "Records from before a rebalance are committed in the next generation.",
        Edit(GroupMember, "transaction_offsets", "if gone:", "if False:"),
    ),
    *[each.mutant for each in GROUP_MUTANTS if each.mutant.name in _OF_GROUPS],
)
NEED_SEVERAL_BROKERS: Final = {"old_coordinator_writes", "late_marker_accepted"}
NEED_VERSION_1: Final = {"late_end_hits_next", "old_coordinator_writes"}


def first_seed(
    mutant: CoreMutant, seeds: Iterable[int], world: Any = TransactionWorld
) -> tuple[int, str] | None:
    """Return the first seed that fails with the mutant and passes without it, and the violation."""
    for seed in seeds:
        with mutant():
            try:
                world(seed).simulate()
                continue
            except (AttributeError, NameError, TypeError):
                raise  # the mutant is outdated
            except Exception as violation:
                found = repr(violation)
        world(seed).simulate()
        return seed, found
    return None


def main() -> int:
    """Run the mutants. The exit status is 1 if one of them was not found."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seeds", type=int, default=1000, help="maximum number of seeds")
    options.add_argument("--only", nargs="+", choices=[each.name for each in MUTANTS])
    given = options.parse_args()
    survivors = 0
    for mutant in MUTANTS:
        if given.only is None or mutant.name in given.only:
            step = CLUSTER_SHARE if mutant.name in NEED_SEVERAL_BROKERS else 1
            seeds: Iterable[int] = range(step - 1, given.seeds * step, step)
            if mutant in OF_VERSION_2 or mutant.name in NEED_VERSION_1:
                version = 2 if mutant in OF_VERSION_2 else 1
                seeds = [each for each in seeds if version_of(each) == version]
            found = first_seed(mutant, seeds)
            survivors += found is None
            result = f"seed {found[0]}, {found[1]}" if found else "not found"
            print(f"{mutant.name}: {result}"[:160], flush=True)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
