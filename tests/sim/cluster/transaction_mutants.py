"""Planted bugs of transactions, producer state and groups."""

from typing import Final

from duolog.consumer.commits import Commits
from duolog.producer.pure.partition_queue import PartitionQueue
from duolog.producer.transactions import Transactions
from kbroker.coordinator.pure.pending_values import PendingValues
from kbroker.coordinator.pure.record_writer import RecordWriter
from kbroker.coordinator.pure.replay import Replay
from kbroker.groups.pure.classic.group import ClassicGroup
from kbroker.groups.pure.committed_offsets import CommittedOffsets
from kbroker.produce.producer_state import ProducerStates
from kbroker.replication.replica import Replica
from kbroker.storage import recovery
from kbroker.storage.compaction.transactions import TransactionScan
from kbroker.transactions.pure import transitions
from kbroker.transactions.pure.coordinator import PartitionTransactions
from kbroker.transactions.transaction_coordinator import TransactionCoordinator
from kbroker.transactions.transaction_verifier import TransactionVerifier
from tests.sim.groups.classic_mutants import MUTANTS as GROUP_MUTANTS
from tests.sim.planted import Edit, by_name, mutant

from .transaction_world import CLUSTER_SHARE, version_of

SEEDS: Final = 1000


def seeds_with(*, brokers: int = 1, version: int | None = None) -> list[int]:
    """Return seeds with at least so many brokers, and with a version of transactions."""
    step = CLUSTER_SHARE if brokers > 1 else 1
    seeds = range(step - 1, SEEDS * step, step)
    return [each for each in seeds if version in (None, version_of(each))]


_ALL: Final = (
    mutant(
        "previous_epoch_stays_valid",
        "A delayed commit or abort counts as a retry although the next transaction has begun.",
        Edit(transitions, "add_partitions", "previous=None", "previous=current.previous"),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "retry_of_end_is_fenced",
        "A producer that has missed its new epoch cannot repeat the commit.",
        Edit(transitions, "end_with_epoch", "previous=current.producer", "previous=None"),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "commit_after_timeout_succeeds",
        "A commit after the abort by the timeout counts as a retry.",
        Edit(transitions, "repeat_end", "KafkaErrorCode.PRODUCER_FENCED", "OK"),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "partition_not_added",
        "A batch is stored although its partition was not added to the transaction.",
        Edit(
            TransactionVerifier,
            "verify",
            "if previous is None and self._is_verified(transactional_id, writers):",
            "if adds or previous is None and self._is_verified(transactional_id, writers):",
        ),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "marker_has_old_epoch",
        "The markers have the epoch of the transaction instead of the next one.",
        Edit(
            TransactionCoordinator,
            "_complete",
            "decided.producer_epoch,",
            "decided.producer_epoch - bool(decided.version),",
        ),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "late_marker_accepted",
        "A delayed marker of the same coordinator ends the next transaction.",
        Edit(ProducerStates, "is_late_marker", "epoch < MAX_PRODUCER_EPOCH and", "False and"),
        seeds=seeds_with(brokers=3, version=2),
    ),
    mutant(
        "late_state_ignored",
        "A state that commits after its timeout takes effect only at the next restart.",
        Edit(RecordWriter, "_settle_timed_out", "if batch.error_code is _OK:", "if False:"),
        seeds=range(2, SEEDS, 5),
    ),
    mutant(
        "new_producer_id_forgotten",
        "After the last epoch, the coordinator keeps the old producer id.",
        Edit(transitions, "complete", "= current.producer", "= current[:2]"),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "sequence_continues",
        "The producer does not begin the next epoch with sequence number 0.",
        Edit(PartitionQueue, "join_transaction", "self.next_sequence = 0", "pass"),
        seeds=seeds_with(version=2),
    ),
    mutant(
        "producers_not_restored",
        "A restarted leader does not read the producers from its log.",
        Edit(recovery, "restore_producers", "if header.producer_id < 0:", "if True:"),
    ),
    mutant(
        "retry_stored_twice",
        "A batch whose acknowledgement was lost is stored again.",
        Edit(
            Replica,
            "append",
            "if conflict is not None:",
            "if conflict is not None and not isinstance(conflict, Duplicate):",
        ),
    ),
    mutant(
        "sequence_gap_accepted",
        "A batch overtakes an earlier one that has failed.",
        Edit(ProducerStates, "check", "if sequence == expected:", "if sequence >= expected:"),
    ),
    mutant(
        "epoch_before_append",
        "A new epoch is given out before its record is stored (KAFKA-9666).",
        Edit(
            PartitionTransactions,
            "init_producer",
            "previous), on_written)",
            "previous), on_written if value.state in OPEN else reply(value) or _ignore)",
        ),
    ),
    mutant(
        "clock_decides_timeout",
        "A transaction stays open after the wall clock was set back (as in KAFKA-8803).",
        Edit(
            PartitionTransactions,
            "_start_timeout",
            "max(self._clock.wall_ms() - current.start_timestamp_ms, 0)",
            "self._clock.wall_ms() - current.start_timestamp_ms",
        ),
    ),
    mutant(
        "late_end_hits_next",
        "With version 1, the producer keeps its epoch as Kafka's clients do (KAFKA-17754).",
        Edit(Transactions, "_on_unanswered", "self._needs_epoch = True", "pass"),
        seeds=seeds_with(version=1),
    ),
    mutant(
        "batch_not_verified",
        "A delayed batch opens a transaction that no coordinator knows (KIP-890).",
        Edit(TransactionVerifier, "_is_verified", "if not keys:", "if True:"),
    ),
    mutant(
        "old_coordinator_writes",
        "A marker of a former coordinator ends the next transaction.",
        Edit(
            ProducerStates,
            "check_epochs",
            "marker.coordinator_epoch < producer.coordinator_epoch",
            "False",
        ),
        seeds=seeds_with(brokers=3, version=1),
    ),
    mutant(
        "zombie_member_commits",
        "A member commits after others took over its partitions (KIP-447).",
        Edit(ClassicGroup, "check_commit", "is_anonymous(request)", "True"),
    ),
    mutant(
        "unknown_offset_is_zero",
        "An offset that is not known yet is reported as 0.",
        Edit(
            CommittedOffsets,
            "_fetch",
            "no_offset(topic, number, KafkaErrorCode.UNSTABLE_OFFSET_COMMIT)",
            "no_offset(topic, number)._replace(offset=0)",
        ),
    ),
    mutant(
        "zombie_producer_continues",
        "The coordinator accepts an older epoch.",
        Edit(transitions, "producer_problem", "producer_epoch != owner_epoch", "False"),
    ),
    mutant(
        "decision_not_continued",
        "A new coordinator does not write the markers of a stored decision.",
        Edit(
            PartitionTransactions,
            "start",
            "current.state in OPEN",
            "current.state is State.ONGOING",
        ),
    ),
    mutant(
        "fence_commits",
        "The transaction of a fenced producer is committed.",
        Edit(transitions, "fence", "State.PREPARE_ABORT", "State.PREPARE_COMMIT"),
    ),
    mutant(
        "open_records_readable",
        "read_committed reads up to the high watermark.",
        Edit(
            ProducerStates,
            "last_stable_offset",
            "if not self._open and not self._ended:",
            "if True:",
        ),
    ),
    mutant(
        "aborted_offsets_count",
        "The offsets of an aborted transaction take effect.",
        Edit(PendingValues, "end", "if is_committed:", "if True:"),
    ),
    mutant(
        "pending_offsets_not_loaded",
        "A new coordinator forgets the offsets of open transactions.",
        Edit(Replay, "apply_some", "chain(committed, self._pending)", "committed"),
    ),
    mutant(
        "compaction_keeps_aborted",
        "Compaction takes aborted records for committed ones.",
        Edit(TransactionScan, "on_marker", "marker == ABORT and", "False and"),
    ),
    mutant(
        "consumer_not_rewound",
        "A consumer continues after the records of an aborted transaction.",
        Edit(Commits, "rewind", "each.go_back(", "int("),
    ),
    mutant(
        "rebalance_unnoticed",
        "Records from before a rebalance are committed in the next generation.",
        Edit(Commits, "transaction_offsets", "if gone:", "if False:"),
    ),
    GROUP_MUTANTS["ended_member_blocks_rebalance"]._replace(seeds=()),
    GROUP_MUTANTS["acknowledged_before_durable"]._replace(seeds=()),
)
MUTANTS: Final = by_name(_ALL, range(SEEDS))
