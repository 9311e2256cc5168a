"""Scenarios of an ensemble that random seeds rarely produce, written step by step.

A scenario exists for a bug that needs several events in a specific order. All invariants are
checked as for random seeds; a scenario can add conditions of its own. `SCENARIOS` lists them all.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_cluster.sim.disk import PowerLoss
from tests.sim.violation import Violation

from .ensemble_faults import FaultMix
from .ensemble_machine import Machine
from .ensemble_server import Life
from .ensemble_world import EnsembleWorld

MOST_POINTS: Final = 100
LIMIT_MS: Final = 20_000
"""Maximum virtual time for each condition of a scenario."""


class Stage(EnsembleWorld):
    """Three voters without random faults."""

    def __init__(self, seed: int = 1, *, snap_count: int = 1_000_000) -> None:
        super().__init__(seed, FaultMix(snap_count=snap_count, log_file_bytes=400))
        for machine in self.machines:
            self._start(machine)
        self.until("Progress", self._all_serve)

    def _all_serve(self) -> bool:
        return all(each.life and each.life.serving_epoch for each in self.machines)

    def until(self, name: str, holds: Callable[[], bool]) -> None:
        """Advance the time until a condition holds. Raises a Violation with the given name."""
        deadline_us = self.scheduler.now_us + LIMIT_MS * 1_000
        while not holds():
            if self.scheduler.now_us >= deadline_us:
                raise Violation(f"{name}: not reached within {LIMIT_MS} ms")
            self.scheduler.run_for(1)

    def leader(self) -> Life:
        """Return the leader with the newest epoch."""
        return max((each for each in self.lives() if each.is_leading), key=lambda x: x.peer.epoch)

    def life(self, machine: Machine) -> Life:
        """Return the running process of a machine."""
        assert machine.life is not None, machine.server_id
        return machine.life

    def isolate(self, machine: Machine) -> None:
        """Cut all connections of a machine, so that neither end learns it."""
        self.network.faults.silent_rate = 1.0
        for other in self.machines:
            if other is not machine:
                self.network.cut(machine.server_id, other.server_id)
                self.network.cut(other.server_id, machine.server_id)

    def rejoin(self) -> None:
        """Restore all connections, and start all servers that are down."""
        self.network.heal_all()
        for machine in self.machines:
            if machine.life is None:
                self._start(machine)
        self.until("Progress", self._all_serve)

    def crash_for_long(self, machine: Machine, *, power_lost: bool = False) -> None:
        """End a process that only the scenario starts again."""
        self.mix.mean_down_ms = 10_000_000
        self.crash(machine, power_lost=power_lost)

    def leave_alone(self, count: int) -> Machine:
        """Isolate the leader with `count` records that only it has, and let the others elect."""
        old = self.leader()
        self.isolate(old.machine)
        old.propose(count)
        self.until("Progress", lambda: len(old.durable) == len(old.records))
        self.crash_for_long(old.machine)
        self.until("Progress", lambda: any(life.is_leading for life in self.lives()))
        return old.machine

    def leave_far_behind(self) -> Machine:
        """As `leave_alone`; then purge so many records that the server needs a snapshot."""
        far = self.leave_alone(2)
        for _ in range(6):
            self.leader().propose(5)
            self.scheduler.run_for(100)
        if self.marks.get("log purged", 0) < 2:
            raise Violation("NotReached: a log was not purged")
        return far

    def until_event(self, what: str, holds: Callable[[], bool]) -> None:
        """Run single events until a condition holds."""
        deadline_us = self.scheduler.now_us + LIMIT_MS * 1_000
        while not holds() and self.scheduler.run_next():
            if self.scheduler.now_us >= deadline_us:
                raise Violation(f"NotReached: {what}")

    def until_mark(self, mark: str) -> None:
        """Run single events until this mark is reached."""
        self.until_event(mark, lambda: bool(self.marks.get(mark)))


def a_deposed_leader_receives_a_sync_request() -> None:
    """Another leader is established before the old one has detected the loss of its followers."""
    stage = Stage()
    stage.leader().propose(2)
    stage.scheduler.run_for(100)
    old = stage.leader()
    stage.isolate(old.machine)
    for _ in range(LIMIT_MS):
        if not old.serves_as_leader:
            break
        if stage.leader() is not old:
            stage.mark("asked")
            old.confirm_lead()
        stage.scheduler.run_for(1)
    else:
        raise Violation("LosesItsQuorum: the old leader continues alone")
    if not stage.marks.get("asked"):
        raise Violation("NotReached: the old leader ended before a new one was established")


def uncommitted_records_are_recovered() -> None:
    """A follower restarts with uncommitted records that only it and its leader have."""
    stage = Stage()
    leader = stage.leader()
    back, other = (each for each in stage.machines if each is not leader.machine)
    stage.network.stall(leader.server_id, other.server_id, 1_000)
    stage.network.faults.silent_rate = 1.0
    stage.network.cut(back.server_id, leader.server_id)
    leader.propose(1)
    stage.until("Progress", lambda: len(back.durable) == 1)
    stage.crash_for_long(back)
    stage.network.heal(back.server_id, leader.server_id)
    stage._start(back)
    life = stage.life(back)
    if not life.state or leader.applied_count:
        raise Violation("NotReached: the records are already committed")
    stage.until("Progress", lambda: bool(life.serving_epoch))
    if stage.leader() is not leader:
        raise Violation("NotReached: another leader")


def recovered_records_are_truncated() -> None:
    """A server restarts with records that no other server has, and no later record is written."""
    stage = Stage()
    back = stage.leave_alone(3)
    stage.rejoin()
    if stage.life(back).state:
        raise Violation("Truncation: truncated records are visible")


def the_power_fails_after_a_truncation() -> None:
    """A server has truncated its log and adopted the epoch. Then it loses all unsynced data."""
    stage = Stage()
    back = stage.leave_alone(3)
    stage.rejoin()
    if back.durable or stage.life(back).peer.current_epoch != stage.leader().peer.epoch:
        raise Violation("NotReached: its log was not truncated")
    back.disk.faults.drop_rate = 1.0
    stage.crash_for_long(back, power_lost=True)
    stage.rejoin()


def _have_promised(machines: list[Machine], epoch: int) -> bool:
    return all(each.accepted_epoch == epoch for each in machines)


def the_leader_has_promised_a_lower_epoch() -> None:
    """Two servers promised epochs that were never established while the next leader was down."""
    stage = Stage()
    stage.leader().propose(1)
    stage.scheduler.run_for(100)
    *others, away = stage.machines
    stage.isolate(away)
    for epoch in (2, 3):
        for each in others:
            stage.crash_for_long(each)
        for each in others:
            stage._start(each)
        stage.until_event(f"epoch {epoch}", partial(_have_promised, others, epoch))
        if any(each.current_epoch > 1 for each in others):
            raise Violation("NotReached: the epoch was adopted")
    for each in stage.machines:
        stage.crash_for_long(each)
    if away.accepted_epoch > 1:
        raise Violation("NotReached: it has promised the same epochs")
    stage.rejoin()
    if stage.leader().machine is not away:
        raise Violation("NotReached: another leader")


def the_power_fails_during_a_snapshot_installation() -> None:
    """The power fails before or after each sync and rename, and unsynced data is lost or kept."""
    for seed, drop_rate in enumerate((1.0, 0.0, *[0.5] * 6)):
        for point in range(1, MOST_POINTS):
            if not _loses_its_power_at(point, drop_rate, seed):
                break
        else:
            raise Violation("NotReached: the installation does not end")
        if point < 10:
            raise Violation(f"NotReached: only {point} points")


def _loses_its_power_at(point: int, drop_rate: float, seed: int) -> bool:
    """Lose power at one of the points. Return whether the installation has that many points."""
    stage = Stage(seed, snap_count=8)
    far = stage.leave_far_behind()
    seen = 0

    def count(when: str, kind: str, path: str) -> None:
        nonlocal seen
        if any(part in path for part in ("received", "snapshot", "log.")) or far.taking_over:
            seen += 1
            if seen == point:
                raise PowerLoss

    far.disk.crash_points = count
    far.disk.faults.drop_rate = far.disk.faults.name_drop_rate = drop_rate
    stage.mix.mean_down_ms, stage.mix.power_loss_rate = 10, 1.0
    stage.rejoin()
    if not stage.marks.get("snapshot installed"):
        raise Violation("NotReached: no snapshot was sent")
    stage.leader().propose(1)
    stage.until("Convergence", lambda: len(far.durable) == len(stage.leader().durable))
    far.disk.crash_points = None
    stage.crash(far, power_lost=True)
    stage.rejoin()
    return seen >= point


def a_learner_with_half_a_snapshot_votes() -> None:
    """The leader of an epoch that no quorum has adopted ends while it sends its snapshot."""
    stage = Stage(snap_count=8)
    far = stage.leave_far_behind()
    leader, other = stage.leader(), next(each for each in stage.lives() if not each.is_leading)
    stage.scheduler.run_for(500)
    acknowledged = len(stage.ensemble.acknowledged)
    stage.crash_for_long(other.machine)
    stage.network.heal_all()
    stage.until("NotReached", lambda: not leader.is_leading)
    stage._start(far)
    stage.until_mark("snapshot sent")
    stage.scheduler.run_for(8)  # long enough for the epoch file, but not for the snapshot
    if far.taking_over or len(far.durable) > 2:
        raise Violation("NotReached: it already has the complete snapshot")
    stage.crash_for_long(leader.machine)
    stage._start(other.machine)
    stage.until("Progress", lambda: any(life.is_leading for life in stage.lives()))
    stage.rejoin()
    if not acknowledged or len(stage.leader().records) < acknowledged:
        raise Violation("NoAckedWriteLost: acknowledged records are missing")


def the_leader_ends_during_a_snapshot_installation() -> None:
    """The learner votes only after its disk has completed the installation."""
    stage = Stage(snap_count=8)
    far = stage.leave_far_behind()
    stage.network.heal_all()
    stage._start(far)
    stage.until_mark("snapshot sent")
    stage.mix.pace.mean_work_us = 100_000
    stage.until_mark("snapshot installed")
    stage.crash_for_long(stage.leader().machine)
    stage.scheduler.run_for(1_000)
    stage.mix.pace.heal()
    stage.until("Progress", lambda: any(life.is_leading for life in stage.lives()))
    stage.rejoin()


SCENARIOS: Final[dict[str, Callable[[], None]]] = {
    each.__name__: each
    for each in (
        a_deposed_leader_receives_a_sync_request,
        uncommitted_records_are_recovered,
        recovered_records_are_truncated,
        the_power_fails_after_a_truncation,
        the_leader_has_promised_a_lower_epoch,
        the_power_fails_during_a_snapshot_installation,
        a_learner_with_half_a_snapshot_votes,
        the_leader_ends_during_a_snapshot_installation,
    )
}
