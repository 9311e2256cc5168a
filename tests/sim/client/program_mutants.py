"""Planted bugs in the hand-over of records from a consumer to its program."""

from typing import Final

from duolog.consumer.assignment import Assignment
from duolog.consumer.commits import Commits
from duolog.consumer.hand_over import HandOver
from duolog.consumer.pure.backlog import Backlog
from duolog.consumer.pure.job_queue import JobQueue
from duolog.consumer.pure.progress import Progress
from duolog.consumer.pure.retry_gate import RetryGate
from duolog.consumer.selection import Selection
from tests.sim.planted import Edit, Mutant, by_name, mutant

from .call_world import CallWorld

_ALL: Final = (
    mutant(
        "commit_covers_records_in_progress",
        "An automatic commit covers the records that the program still handles.",
        Edit(Commits, "_changed_positions", "finished=True", "finished=False"),
        Edit(Commits, "release", "state.go_back(", "int("),
    ),
    mutant(
        "stop_finishes_records",
        "`stop` commits the records in progress.",
        Edit(
            HandOver,
            "close",
            "self._is_closed = True",
            "self._is_closed = [*map(self._taker.finish, receipts())] is not None",
        ),
    ),
    mutant(
        "start_is_not_committed",
        "A partition without a committed offset moves, and its next owner starts at the end.",
        Edit(Commits, "commit_starts", "if starts:", "if False:"),
    ),
)
MUTANTS: Final = by_name(_ALL, range(200))

_OF_HANDLERS: Final = (
    mutant(
        "abandoned_records_are_finished",
        "The end of `run` commits the records whose handlers have not returned.",
        Edit(Backlog, "abandon", "on_abandoned", "on_finished"),
    ),
    mutant(
        "commit_passes_running_handlers",
        "A commit reaches up to the position, also while handlers run.",
        Edit(Progress, "committable", "min(offset, each.start)", "offset"),
    ),
    mutant(
        "keys_are_ignored",
        "Records with the same key are handled at the same time.",
        Edit(JobQueue, "add", "record.key if", "None if"),
    ),
    mutant(
        "finished_records_stay_in_progress",
        "All records are handled, and none is committed.",
        Edit(JobQueue, "_finish", "queued.progress.on_finished(queued.span)", "pass"),
    ),
    mutant(
        "finished_records_are_forgotten",
        "A commit does not list the finished records behind its offset.",
        Edit(Commits, "_bitmap", "self._sends_bitmaps", "False"),
    ),
    mutant(
        "wrong_records_are_listed",
        "A commit lists the record after each finished one.",
        Edit(JobQueue, "_finish", "queued.record.offset", "queued.record.offset + 1"),
    ),
    mutant(
        "gate_stays_open",
        "An outage uses the attempts of all records.",
        Edit(RetryGate, "on_failed", "self._close(start)", "pass"),
    ),
    mutant(
        "split_forgets_the_keys",
        "After the split of a batch, the records of one key may run at the same time.",
        Edit(JobQueue, "_put_back", "not queued.has_predecessor", "True"),
        Edit(JobQueue, "_release_key", "assert not queued.has_predecessor, queued.number", "pass"),
    ),
    mutant(
        "rebalance_leaves_handlers_running",
        "A partition moves while its handlers run.",
        Edit(HandOver, "until_finished", "began_ms + handler_wait_ms", "began_ms"),
    ),
)
HANDLER_MUTANTS: Final = by_name(_OF_HANDLERS, range(200))


def _seek_before_a_rebalance() -> None:
    """Random sequences rarely seek away from a manual commit just before a rebalance."""
    for seed in range(20):
        CallWorld(seed, ["subscribe", "read", "commit", "seek_to_edge", "subscribe"]).simulate()


_OF_CALLS: Final = (
    mutant(
        "assigned_partitions_stay",
        "`subscribe` keeps the partitions of an earlier `assign`.",
        Edit(Selection, "change", "(origin, assignment.origin)", "(origin,)"),
    ),
    mutant(
        "dropped_partitions_are_not_committed",
        "`assign` forgets the positions of the partitions that it replaces.",
        Edit(Commits, "drop", "due[tp] = state", "pass"),
    ),
    Mutant(
        "rebalance_ends_a_seek",
        "A partition returns from a rebalance without the program's seek.",
        (Edit(Assignment, "add", "self._revoked.pop(partition, None)", "None"),),
        scenarios=(_seek_before_a_rebalance,),
    ),
)
CALL_MUTANTS: Final = by_name(_OF_CALLS, range(400))
