"""Planted bugs in the detection of foreign histories."""

from typing import Final

from tests.sim.planted import Edit, by_name, mutant
from zkserver.server.proof_keeper import ProofKeeper
from zkserver.storage import foreign_history
from zkserver.zab.leader import Leader
from zkserver.zab.lineage import Lineage

_ALL: Final = (
    mutant(
        "only_zxids_compared",
        "The leader asks for no proof, as in ZooKeeper.",
        Edit(Leader, "_is_foreign", "proof is not None", "False"),
    ),
    mutant(
        "epoch_ids_ignored",
        "Epochs with the same number count as the same epoch.",
        Edit(Lineage, "is_foreign", "}) > 1", "}) > 2"),
    ),
    mutant(
        "epoch_ids_lost_at_restart",
        "A restarted server knows only the ids of the epochs that begin in its log.",
        Edit(ProofKeeper, "recover_lineage", "saved.up_to(log.first_zxid_before)", "Lineage()"),
    ),
    mutant(
        "committed_tail_truncated",
        "A learner is told to truncate records that it knows to be committed.",
        Edit(Lineage, "is_foreign", "common_zxid < proof.committed_zxid", "False"),
    ),
    mutant(
        "leader_yields_to_a_stranger",
        "A serving leader steps down for the higher epoch of a foreign history.",
        Edit(Leader, "_on_follower_info", "self._is_foreign(learner)", "False"),
    ),
    mutant(
        "foreign_snapshots_stay",
        "Only the logs of a foreign history are set aside.",
        Edit(foreign_history, "_history_files", "snapshot_files(files, directory)", "()"),
    ),
)
MUTANTS: Final = by_name(_ALL, range(100))
