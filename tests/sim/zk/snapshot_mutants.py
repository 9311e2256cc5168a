"""Planted bugs of the transfer and installation of snapshots."""

from typing import Final

from tests.sim.planted import Edit, mutant
from zkserver.server.learner_history import LearnerHistory
from zkserver.storage import recovery, removal
from zkserver.storage.recovery import DataDirectory
from zkserver.storage.snapshot import SnapshotWriter
from zkserver.zab import leader
from zkserver.zab.epoch_ends import EpochEnds
from zkserver.zab.follower import Follower
from zkserver.zab.leader import Leader

SNAPSHOT_MUTANTS: Final = (
    mutant(
        "snapshot_renamed_before_its_sync",
        "A received snapshot is renamed before its sync (ZOOKEEPER-2872).",
        Edit(SnapshotWriter, "seal", "self._file.sync()", "pass"),
    ),
    mutant(
        "snapshot_name_not_synced_before_log_removal",
        "The directory is not synced before the old log is removed.",
        Edit(SnapshotWriter, "publish", "self._files.sync_dir(self._directory)", "pass"),
        Edit(removal, "folder_for", "files.sync_dir(directory)", "pass"),
    ),
    mutant(
        "log_emptied_before_the_snapshot_is_published",
        "The log is emptied before the received snapshot is published (ZOOKEEPER-4643).",
        Edit(
            DataDirectory,
            "begin_install",
            "writer.publish()",
            "self.log.restart_at(zxid)\n        writer.publish()",
        ),
    ),
    mutant(
        "snapshot_installed_without_a_new_log",
        "A received snapshot is installed, but the old log remains.",
        Edit(
            DataDirectory,
            "finish_install",
            "self.log.restart_at(zxid)",
            "self.log.last_zxid = self.log.durable_zxid = zxid",
        ),
    ),
    mutant(
        "interrupted_installation_not_completed",
        "After a restart, an interrupted installation of a snapshot is not completed.",
        Edit(recovery, "received_files", "return numbered(", "return [] and numbered("),
    ),
    mutant(
        "epoch_adopted_before_the_snapshot",
        "A follower adopts the epoch before it has the snapshot (ZOOKEEPER-4643).",
        Edit(
            Follower,
            "_on_snapshot_begin",
            "ledger.receive_snapshot(zxid)",
            "ledger.receive_snapshot(zxid)\n    ledger.adopt_epoch(self.epoch)",
        ),
        Edit(
            Follower,
            "on_epoch_adopted",
            "assert epoch == self.epoch and self._phase is Phase.ADOPTING, (epoch, self._phase)",
            "if self._phase is not Phase.ADOPTING: return",
        ),
    ),
    mutant(
        "history_after_a_snapshot_with_a_gap",
        "The history sent after a snapshot lacks its first record (ZOOKEEPER-4925).",
        Edit(
            LearnerHistory,
            "_read_snapshot",
            "LogCursor(data.log, zxid)",
            "LogCursor(data.log, min(zxid + 1, data.log.durable_zxid))",
        ),
    ),
    mutant(
        "in_flight_proposals_not_sent_after_history",
        "Proposals in flight are not sent after the history (ZOOKEEPER-962).",
        Edit(
            Leader,
            "on_history_sent",
            "self._send_in_flight(learner, zxid)",
            "self._send_in_flight(learner, self._broadcast.proposed_zxid)",
        ),
    ),
    mutant(
        "purged_history_planned",
        "The leader plans to send records that were purged.",
        Edit(
            leader,
            "plan_sync",
            "if common is None:",
            "if common is None: common = log.first_zxid_before\n    if common is None:",
        ),
    ),
    mutant(
        "purge_not_recorded",
        "The leader does not record which records were purged.",
        Edit(EpochEnds, "forget_before", "if zxid <= self.first_zxid_before:", "if True:"),
    ),
)
