"""Planted bugs of planned changes of leader, and of the waits that protect records."""

from typing import Final

from kbroker.controller.pure.planned_moves import PlannedMoves
from kbroker.network.admission import Flow
from kbroker.network.client_requests import Request
from kbroker.replication.pure.handover import Handover
from kbroker.replication.pure.partition import Partition
from kbroker.server.controlled_shutdown import ControlledShutdown
from tests.sim.planted import Edit, by_name, mutant

MUTANTS: Final = by_name(
    [
        mutant(
            "no_handover",
            "The controller replaces a healthy leader without asking it, as Kafka does.",
            Edit(PlannedMoves, "admit", "not needs_handover(image, change)", "True"),
        ),
        mutant(
            "new_epoch_fails_writes",
            "A leader fails its pending writes in a new epoch, although it still leads.",
            Edit(
                Partition,
                "lead",
                "self.is_leader = True",
                "self.leave(leader); self.is_leader = True",
            ),
        ),
        mutant(
            "appends_while_paused",
            "A leader keeps appending after it has offered its partition.",
            Edit(Handover, "holds_writes", "return is_paused", "return False"),
        ),
        mutant(
            "offers_before_replication",
            "A leader offers its partition before the followers have its records.",
            Edit(Handover, "_has_caught_up", "not state.is_leader", "True"),
        ),
    ],
    seeds=range(60),
)

WAIT_MUTANTS: Final = by_name(
    [
        mutant(
            "pauses_whatever_the_lag",
            "A leader pauses its writes for as long as a slow follower needs.",
            Edit(Handover, "_is_last_attempt", ">= MAX_SETBACKS", ">= 0"),
        ),
        mutant(
            "no_throttle",
            "A fast producer outruns a reassignment.",
            Edit(Flow, "throttle", "+ delay_ms", ""),
        ),
        mutant(
            "waits_for_removed_replica",
            "A reassignment waits for the replica that it removes.",
            Edit(Handover, "leave_behind", "if member in removed", "if False"),
        ),
        mutant(
            "stop_keeps_slow_follower",
            "A stop leaves a follower in the ISR that lacks records.",
            Edit(Handover, "leave_behind", "self._urgency is Urgency.OVERDUE", "False"),
        ),
        mutant(
            "new_records_extend_stop",
            "A stop waits for the records that keep arriving with acks=0.",
            Edit(ControlledShutdown, "_must_wait_for", "self._final_ends.get(replica, 0)", "1e18"),
        ),
        mutant(
            "stop_skips_zab_election",
            "A stop gives up its handover while zkserver elects a leader.",
            Edit(ControlledShutdown, "_hand_over", " and not self._has_successor()", ""),
        ),
        mutant(
            "refusal_narrows_window",
            "A batch that is refused without an append counts as a stall.",
            Edit(Request, "answer", " and _reports_stall(message)", ""),
        ),
        mutant(
            "fixed_stall_time",
            "A disk that is steadily slow counts as stalled.",
            Edit(Flow, "_patience_ms", "2 * self._usual_gap_ms", "0"),
        ),
    ],
    seeds=[5, 3, 22, 0, 54, 12, *range(100)],  # the first ones find them soonest
)
