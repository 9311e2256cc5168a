"""Planted bugs of the ZAB core: known bugs of ZooKeeper and broken rules of the protocol."""

from typing import Final

from tests.sim.planted import Edit, mutant
from zkserver.storage import epoch_files
from zkserver.storage.txnlog import TxnLog
from zkserver.zab import leader
from zkserver.zab.broadcast import Broadcast
from zkserver.zab.follower import Follower
from zkserver.zab.leader import Leader
from zkserver.zab.ledger import Ledger
from zkserver.zab.peer import Peer

CORE_MUTANTS: Final = (
    mutant(
        "ack_before_durable",
        "A follower acknowledges a proposal before it is durable (ZOOKEEPER-3911).",
        Edit(
            Follower,
            "_on_proposal",
            "self._ledger.append(message.records, message.first_zxid, message.last_zxid)",
            "self._ledger.append(message.records, message.first_zxid, message.last_zxid)\n"
            "    if self._phase in (Phase.ADOPTED, Phase.BROADCAST):\n"
            "        self._send(Ack(message.last_zxid))",
        ),
        Edit(Follower, "on_logged", "self._send(Ack(zxid))", "pass"),
    ),
    mutant(
        "new_leader_ack_before_durable",
        "A follower acknowledges NEWLEADER before the history is durable (ZOOKEEPER-3911, 4646).",
        Edit(
            Follower,
            "_on_new_leader",
            "self._ledger.adopt_epoch(epoch)",
            "self._send(NewLeaderAck(epoch)); self._ledger.adopt_epoch(epoch)",
        ),
        Edit(Follower, "on_epoch_adopted", "self._send(NewLeaderAck(epoch))", "pass"),
    ),
    mutant(
        "epoch_adopted_before_history",
        "A follower adopts the epoch before it has the history (ZOOKEEPER-4643).",
        Edit(
            Follower,
            "_ack_epoch",
            "self._phase = Phase.SYNCHRONIZATION",
            "self._phase = Phase.SYNCHRONIZATION\n    ledger.adopt_epoch(self.epoch)",
        ),
        Edit(
            Follower,
            "on_epoch_adopted",
            "assert epoch == self.epoch and self._phase is Phase.ADOPTING, (epoch, self._phase)",
            "if self._phase is not Phase.ADOPTING: return",
        ),
        Edit(Ledger, "truncate_to", 'assert self.is_idle, "truncate', 'assert True, "truncate'),
    ),
    mutant(
        "promise_before_durable",
        "A follower promises an epoch before the promise is durable.",
        Edit(
            Follower,
            "_on_leader_info",
            "self._ledger.accept_epoch(epoch)",
            "self._ledger.accept_epoch(epoch)\n        self._ack_epoch(is_promise=True)",
        ),
        Edit(Follower, "_ack_epoch", "assert ledger.is_idle", "assert True"),
        Edit(
            Follower,
            "on_epoch_accepted",
            "assert epoch == self.epoch and self._phase is Phase.PROMISING, (epoch, self._phase)",
            "return",
        ),
    ),
    mutant(
        "lower_epoch_accepted",
        "Lower epochs are accepted, also by the leader (ZOOKEEPER-335, 582).",
        Edit(Follower, "_on_leader_info", "epoch >= accepted", "True"),
        Edit(
            Leader,
            "_on_follower_info",
            "self.epoch and message.accepted_epoch > self.epoch",
            "False",
        ),
        Edit(
            Leader,
            "_on_accepted_epoch",
            "max(self._ledger.epoch_floor, *self._accepted.values()) + 1",
            "self._ledger.accepted_epoch + 1",
        ),
    ),
    mutant(
        "repeated_promise_counted",
        "The leader counts the repeated promise of an epoch.",
        Edit(Follower, "_on_leader_info", "is_promise=False", "is_promise=True"),
    ),
    mutant(
        "history_with_a_gap",
        "The history sent to a learner lacks its first record (ZOOKEEPER-4925).",
        Edit(
            Leader,
            "_sync",
            "SendHistory(learner.link, plan.after_zxid)",
            "SendHistory(learner.link, min(plan.after_zxid + 1, self._ledger.durable_zxid))",
        ),
    ),
    mutant(
        "in_flight_proposals_not_sent_to_a_new_learner",
        "A new learner does not get the proposals in flight (ZOOKEEPER-962).",
        Edit(Leader, "_send_in_flight", "self._broadcast.in_flight_after(zxid)", "()"),
    ),
    mutant(
        "in_flight_proposals_sent_twice",
        "A new learner gets the proposals in flight twice (ZOOKEEPER-962).",
        Edit(
            Leader,
            "_send_in_flight",
            "for proposal in self._broadcast.in_flight_after(zxid):",
            "for proposal in 2 * self._broadcast.in_flight_after(zxid):",
        ),
    ),
    mutant(
        "proposals_not_sent_to_syncing_learners",
        "Learners do not get new proposals while they synchronize (ZOOKEEPER-3104).",
        Edit(Leader, "on_propose", "LearnerStage.SYNCING", "LearnerStage.SYNCED"),
    ),
    mutant(
        "proposals_sent_before_history",
        "Learners get new proposals before the history (ZOOKEEPER-4925).",
        Edit(Leader, "on_propose", "LearnerStage.SYNCING", "LearnerStage.CATCHING_UP"),
    ),
    mutant(
        "no_truncation",
        "Records that only a learner has are not truncated (ZOOKEEPER-1154).",
        Edit(Leader, "_sync", "plan.truncate_to is not None", "False"),
    ),
    mutant(
        "truncated_too_far",
        "A truncation removes up to three records too many (ZOOKEEPER-1156).",
        Edit(
            leader,
            "plan_sync",
            "common = log.last_common(learner_zxid)",
            "common = log.last_common(learner_zxid)\n"
            "    common = common and max(common - 3, common >> 32 << 32, 0)\n"
            "    common = common if common and log.holds(common) else 0",
        ),
    ),
    mutant(
        "committed_without_a_quorum",
        "Records are committed as soon as one server has them.",
        Edit(
            Broadcast,
            "advance",
            "quorums.committed_zxid(self._durable)",
            "max(self._durable.values())",
        ),
    ),
    mutant(
        "leader_acknowledges_before_its_sync",
        "The leader counts its own acknowledgement before its sync (ZOOKEEPER-4646).",
        Edit(
            Leader,
            "on_propose",
            "self._broadcast.propose(proposal)",
            "self._broadcast.propose(proposal)\n"
            "    self._broadcast.acknowledge(self._config.server_id, last_zxid)",
        ),
    ),
    mutant(
        "established_before_synchronization",
        "A leader is established before a quorum has its history (ZOOKEEPER-1144).",
        Edit(
            Leader,
            "_on_promise",
            "self._ledger.adopt_epoch(self.epoch)",
            "self._ledger.adopt_epoch(self.epoch); self._establish()",
        ),
        Edit(Leader, "_on_synced", "self._establish()", "pass"),
    ),
    mutant(
        "more_recent_follower_ignored",
        "The leader ignores that a follower has a more recent history.",
        Edit(Leader, "_on_ack_epoch", "history > self._history", "False"),
        Edit(
            Peer,
            "_start_election",
            "Vote(ledger.current_epoch, ledger.durable_zxid,",
            "Vote(1, 1,",
        ),
    ),
    mutant(
        "epoch_sent_before_durable",
        "The leader sends its epoch before the epoch is durable.",
        Edit(
            Leader,
            "_on_accepted_epoch",
            "self._ledger.accept_epoch(self.epoch)",
            "self._ledger.accept_epoch(self.epoch)\n"
            "        for learner in self._learners.values():\n"
            "            if learner.stage == LearnerStage.INTRODUCED:\n"
            "                self._send_epoch(learner)",
        ),
        Edit(
            Leader,
            "_on_follower_info",
            "self.epoch and self._ledger.accepted_epoch == self.epoch",
            "self.epoch and learner.stage == LearnerStage.INTRODUCED",
        ),
    ),
    mutant(
        "history_committed_immediately",
        "A new leader counts its history as committed without a quorum (ZOOKEEPER-790).",
        Edit(
            Leader,
            "__init__",
            "self._on_accepted_epoch(config.server_id, ledger.accepted_epoch)",
            "ledger.commit(ledger.log.last_zxid)\n"
            "    self._on_accepted_epoch(config.server_id, ledger.accepted_epoch)",
        ),
    ),
    mutant(
        "votes_during_log_writes",
        "A server votes while its log is still being written (ZOOKEEPER-4712).",
        Edit(Peer, "_elect_if_idle", "not self._ledger.is_idle", "False"),
        Edit(Leader, "__init__", "assert ledger.is_idle", "assert True"),
        Edit(Follower, "__init__", "assert ledger.is_idle", "assert True"),
    ),
    mutant(
        "uncommitted_records_applied",
        "Durable records are applied before they are committed (ZOOKEEPER-2845).",
        Edit(Ledger, "_apply", "min(self.committed_zxid, self.durable_zxid)", "self.durable_zxid"),
    ),
    mutant(
        "applied_before_own_sync",
        "Committed records are applied before this server has synced them (ZOOKEEPER-4882).",
        Edit(
            Ledger,
            "_apply",
            "min(self.committed_zxid, self.durable_zxid)",
            "self.committed_zxid",
        ),
    ),
    mutant(
        "up_to_date_reports_uncommitted_records",
        "UPTODATE reports proposed records as committed.",
        Edit(
            Leader,
            "_on_new_leader_ack",
            "UpToDate(self._broadcast.committed_zxid)",
            "UpToDate(self._broadcast.proposed_zxid)",
        ),
    ),
    mutant(
        "serves_before_up_to_date",
        "A follower serves clients before UPTODATE (ZOOKEEPER-1319).",
        Edit(
            Follower,
            "on_epoch_adopted",
            "self._send(NewLeaderAck(epoch))",
            "self._send(NewLeaderAck(epoch))\n"
            "    self._ledger.effects.append(Serve(self.epoch, self.leader_id))",
        ),
    ),
    mutant(
        "serves_records_that_can_be_truncated",
        "Clients see recovered records that are not committed yet (ZOOKEEPER-790).",
        Edit(
            Follower,
            "_serve_if_committed",
            "not self.is_established and self._ledger.may_serve",
            "not self.is_established",
        ),
    ),
    mutant(
        "records_at_truncated_zxids_not_applied",
        "New records at truncated zxids are not applied.",
        Edit(
            Ledger,
            "truncate_to",
            "self.applied_zxid = min(self.applied_zxid, zxid)",
            "pass",
        ),
    ),
    mutant(
        "sync_without_a_quorum_round",
        "A sync is answered without confirming the leadership (ZOOKEEPER-1675, 2136, 3600).",
        Edit(
            Leader,
            "on_confirm",
            "self._next_round_tokens.append(token)",
            "self._ledger.effects.append(LeadConfirmed(token))",
        ),
    ),
    mutant(
        "sync_confirmed_by_old_pongs",
        "Replies to earlier pings confirm the leadership (ZOOKEEPER-1675, 2136, 3600).",
        Edit(Leader, "_count_pongs", " and learner.round == self._round", ""),
    ),
    mutant(
        "leads_without_a_quorum",
        "A leader continues after it has lost its quorum.",
        Edit(
            Leader,
            "on_link_lost",
            "not self._membership.quorums.has_quorum(supporters)",
            "False",
        ),
    ),
    mutant(
        "commit_sent_before_up_to_date",
        "A learner gets COMMIT before UPTODATE (ZOOKEEPER-4394).",
        Edit(Leader, "_commit", "LearnerStage.SYNCED", "LearnerStage.SYNCING"),
    ),
    mutant(
        "ack_sent_before_new_leader_ack",
        "A follower acknowledges proposals before NEWLEADER (ZOOKEEPER-4685).",
        Edit(Follower, "on_logged", "self._phase in (Phase.ADOPTED, Phase.BROADCAST)", "True"),
    ),
    mutant(
        "full_disk_ignored_by_the_leader",
        "A leader continues although its disk is full (ZOOKEEPER-4882).",
        Edit(
            Leader,
            "on_log_refused",
            'raise RoleFailed("the disk is full: the log cannot be written")',
            "pass",
        ),
    ),
    mutant(
        "silent_leader_not_detected",
        "A follower waits forever for a leader that sends nothing.",
        Edit(Follower, "on_timer", "now_ms >= self.deadline_ms()", "False"),
    ),
    mutant(
        "vote_without_epoch",
        "Votes do not contain the epoch of the history (ZOOKEEPER-1818).",
        Edit(Peer, "_start_election", "Vote(ledger.current_epoch,", "Vote(0,"),
    ),
    mutant(
        "epoch_file_renamed_before_its_sync",
        "An epoch file is renamed before its sync (ZOOKEEPER-2307).",
        Edit(epoch_files, "write_small_file", "file.sync()", "pass"),
    ),
    mutant(
        "epoch_file_name_not_synced",
        "The directory is not synced after an epoch file was renamed.",
        Edit(epoch_files, "write_small_file", "files.sync_dir(directory)", "pass"),
    ),
    mutant(
        "log_file_name_not_synced",
        "The directory is not synced after a log file was created.",
        Edit(TxnLog, "create", "files.sync_dir(directory)", "pass"),
    ),
    mutant(
        "truncation_not_durable",
        "A truncation is not synced (ZOOKEEPER-2832).",
        Edit(TxnLog, "_cut_file", "COPIED)\n        file.sync()", "COPIED)"),
    ),
)
