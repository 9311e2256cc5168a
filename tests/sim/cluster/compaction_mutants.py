"""Planted bugs in the replication of compacted logs. Random histories must find them."""

from typing import Final

from kbroker.replication import compaction_reports, purge_offsets
from kbroker.replication.repair.replacements import Replacements
from kbroker.replication.repair.replica_faults import ReplicaFaults
from kbroker.storage.compaction.log_compactor import LogCompactor
from kbroker.storage.manager.log_cleaner import LogCleaner
from tests.sim.planted import Edit, Mutant, by_name, mutant

_NO_NEW_COPY: Final = Edit(
    compaction_reports, "follower_purge_offset", "return None", "return own.purge_offset"
)

MUTANTS: Final[dict[str, Mutant]] = by_name(
    [
        mutant(
            "each_replica_purges_alone",
            "A replica removes tombstones and markers by its own clock, as in 0.7.0.",
            Edit(LogCompactor, "start", "self.purge.limit", "1 << 62"),
            Edit(
                compaction_reports.CompactionReports,
                "_copy_again",
                "replica.pause_offset = 0",
                "replica.pause_offset = NO_PAUSE; return self._on_resumed()",
            ),
        ),
        mutant(
            "absent_replica_is_not_awaited",
            "The purge offset passes a replica that is out of sync.",
            Edit(
                purge_offsets.PurgeOffsets,
                "update",
                "replica.state.followers",
                "replica.state.followers.keys() & replica.state.isr",
            ),
        ),
        mutant(
            "unclean_election_only_truncates",
            "A compacted log continues after an unclean election, as in 0.10.0.",
            Edit(compaction_reports, "predates_election", "not is_empty and", "False and"),
        ),
        mutant(
            "empty_log_agrees_with_any",
            "An emptied replica joins the ISR without the leader's earlier records, as in 0.11.0.",
            Edit(ReplicaFaults, "is_candidate", "return False", "return True"),
        ),
        mutant(
            "unfinished_replacement_leads",
            "A log is given up before its replacement is complete, as in 0.11.0.",
            Edit(Replacements, "prepare", "replica.key not in self._fallbacks", "False"),
        ),
        mutant("old_backup_continues", "A restored log only fetches its end.", _NO_NEW_COPY),
        mutant(
            "released_log_is_not_compacted",
            "An idle log keeps its tombstones after the wait has ended.",
            Edit(LogCleaner, "_due", "purge.is_released", "False"),
        ),
    ],
    seeds=range(400),
)
