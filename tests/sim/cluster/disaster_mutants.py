"""Planted bugs that lose the last copies of records. Random histories must find them."""

from typing import Final

from kbroker.controller.pure import leader_election
from kbroker.replication import answer_applier
from kbroker.replication.answer_applier import AnswerApplier
from kbroker.replication.repair.log_repairs import LogRepairs
from kbroker.replication.repair.set_aside_upkeep import SetAsideUpkeep
from kbroker.replication.replica_roles import ReplicaRoles
from kbroker.storage import recovery
from kbroker.storage.segment import Segment
from tests.sim.planted import Edit, Mutant, by_name, mutant

_TRUNCATION_DELETES: Final = Edit(
    AnswerApplier, "_on_diverged", "doubt=decision.doubt", "doubt=None"
)

MUTANTS: Final[dict[str, Mutant]] = by_name(
    [
        mutant(
            "repair_deletes_last_copies",
            "A damaged copy is deleted as soon as its replica is in sync again.",
            Edit(
                SetAsideUpkeep,
                "_reason_to_delete",
                "self.missing[copy] = missing_count",
                "self.missing[copy] = 0 if copy.cause is Cause.DAMAGED else missing_count",
            ),
        ),
        mutant(
            "later_start_deletes_the_log",
            "Recovery takes a missing oldest segment for an interrupted truncation.",
            Edit(
                recovery._Recovery,
                "_check_start",
                "self.missing_from, self.log_start_offset = self.log_start_offset, bases[0]",
                "self._delete_files(bases, Reason.UNACKNOWLEDGED); return self._check_start([])",
            ),
        ),
        mutant(
            "older_metadata_elects_oldest_log",
            "After a restore of zkserver, the one log of the same age leads.",
            Edit(
                leader_election,
                "_by_comparison",
                "if len(joined) == 1 and not ahead:",
                "if len(unproven) == 1 and joined.keys() <= brokers.keys():",
            ),
            Edit(LogRepairs, "_defects_of", "if self._logs.is_ahead and", "if False and"),
            Edit(
                answer_applier, "on_divergence", "elections.unproven_epoch > first_epoch", "False"
            ),
        ),
        mutant(
            "dropped_tail_is_deleted",
            "A follower deletes the records that an unclean election has dropped.",
            _TRUNCATION_DELETES,
        ),
        mutant(
            "lost_start_is_an_order",
            "A follower deletes the oldest records, which its leader has only lost.",
            Edit(answer_applier, "on_leader_start", "log.start_offset < lost_end", "False"),
        ),
        mutant(
            "lost_replica_takes_role",
            "A replica leads or fetches before the controller knows of its loss.",
            Edit(ReplicaRoles, "_awaits_repair", "partition.leader_id >= 0", "False"),
        ),
        mutant(
            "segment_shortens_itself",
            "A truncation does not use the one door.",
            Edit(
                Segment,
                "truncate_to",
                "removal.shorten(self.file, position, reason)",
                "self.file.truncate(position)",
            ),
        ),
    ],
    seeds=(0, 3, 9, 31, 37, 99, 189, *range(100, 400)),  # the first ones have found these bugs
)
