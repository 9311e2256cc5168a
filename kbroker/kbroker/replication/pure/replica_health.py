"""The state machine with which one replica recovers from damaged or missing log files. No I/O.

A replica is in one of five stages. This table describes the replica in each stage:

    stage      the replica
    HEALTHY    has no known defect
    DAMAGED    has invalid batches, and serves its valid ones
    UNUSABLE   neither leads nor fetches; the controller does not know of the defect yet
    LOST       neither leads nor fetches; the broker's registration reports the loss and the end
               of the log, which the controller compares with those of the other replicas
    COPYING    has renamed its old log to keep it, and fetches all records into a new one

The state machine receives events, and returns *effects*, which are work that the caller must do.
The event `Found` reports a defect of the log, and the event `Seen` reports new cluster metadata.
These are the effects:

- PATCH: overwrite the invalid batches with those of another replica. The caller then reports the
  event PATCHED or PATCH_FAILED.
- RECORD_LOSS: store the loss on disk, and register the broker again. The caller then reports the
  event `Recorded`.
- RESUME: accept the log as it is. The caller then reports the event RESUMED.
- SET_ASIDE: rename the log, and start an empty one. The caller then reports the event EMPTIED.
- REPAIRED: write a log message that the repair is complete.

Each row of the next table has the old stage, the event, and the resulting stage or effect. In the
events, "it" is this replica.

    from                event                                        to, or effect
    HEALTHY, COPYING    Found an invalid batch                       DAMAGED
    all but LOST        Found another defect                         UNUSABLE
    DAMAGED             DAMAGE_DELETED, by retention                 HEALTHY
    DAMAGED             Seen: another replica is in sync             PATCH; RECORD_LOSS after
                                                                     PATCH_FAILED
    DAMAGED             PATCHED                                      HEALTHY, REPAIRED
    UNUSABLE            Seen: other replicas exist                   RECORD_LOSS
    UNUSABLE, LOST      Seen: it is the only replica, with a log     RESUME
    DAMAGED, UNUSABLE   Recorded                                     LOST
    LOST                Seen: its log is only too short              RESUME
    LOST                Seen: it is elected, with a log              RESUME
    LOST                Seen: it is elected, without a log           UNUSABLE, for another election
    LOST                Seen: another broker leads                   SET_ASIDE; RESUME if the leader
                                                                     lacks the same oldest records
    UNUSABLE, LOST      RESUMED                                      HEALTHY or DAMAGED
    LOST                EMPTIED                                      COPYING
    COPYING             Seen: it is in the ISR                       HEALTHY, REPAIRED

A LOST replica ignores the metadata until its broker has a new broker epoch. Until then, the leader
could still add the replica to the ISR because of a fetch from before the loss (KIP-903).

Source: Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage" (FAST 2018).
"""

from enum import Enum, Flag, auto
from typing import Final

from duolog_protocol.tuples import NamedTuple


class Stage(Enum):
    """How far a replica is in recovering from a damaged log. The module lists the stages."""

    HEALTHY = auto()
    DAMAGED = auto()
    UNUSABLE = auto()
    LOST = auto()
    COPYING = auto()


class LogDefect(Flag):
    """What is wrong with a log."""

    NONE = 0
    BATCH = auto()
    """Some record batches of the log are corrupt."""
    START = auto()
    """The oldest records are missing."""
    END = auto()
    """The newest records are missing."""
    OUTDATED = auto()
    """The log has records that the leader lacks, and that a truncation would destroy."""
    TOO_OLD = auto()
    """The leader has removed tombstones or transaction markers that this log lacks."""
    NO_LOG = auto()
    """The log cannot be opened."""


class Role(Enum):
    """Whether a replica is the leader, in the ISR or outside it, according to the metadata."""

    ONLY_REPLICA = auto()
    ELECTED = auto()
    """The replica is the leader, and was elected in its broker's current broker epoch."""
    IN_SYNC = auto()
    """The replica is a follower that joined the ISR in its broker's current broker epoch."""
    OUTSIDE = auto()
    """Another broker leads with an open log, and this replica is not in the ISR."""
    UNDECIDED = auto()
    """The controller has yet to elect a leader, or to correct the ISR."""


class Found(NamedTuple):
    """The event that a read, a recovery or a fetch has found a defect in the replica's log."""

    defect: LogDefect
    reason: str


class Seen(NamedTuple):
    """New cluster metadata, reduced to the facts about this replica."""

    role: Role
    broker_epoch: int
    has_other_in_sync: bool = False
    has_other_registered: bool = False
    lacks_only_lost_start: bool = False
    """Whether the elected leader has also lost all records before this log's start offset."""


class Recorded(NamedTuple):
    """The event that the broker has noted on disk that this log has lost records.

    Its first registration after `broker_epoch` will report the loss to the controller.
    """

    broker_epoch: int


class Done(Enum):
    """Events that report the end of a repair step."""

    DAMAGE_DELETED = auto()
    """Retention or DeleteRecords has removed all invalid batches."""
    PATCHED = auto()
    PATCH_FAILED = auto()
    RESUMED = auto()
    EMPTIED = auto()


Event = Found | Seen | Recorded | Done


class Effect(Enum):
    """A repair action that the caller of `Health.step` must perform.

    Each metadata update requests the action again, until the caller reports that it is done.
    """

    PATCH = auto()
    """Overwrite the invalid batches with those of another replica; report the result."""
    RECORD_LOSS = auto()
    """Note on disk that the log has lost records, register the broker again, report `Recorded`."""
    RESUME = auto()
    """Return the log to service without its missing records, then report `RESUMED`."""
    SET_ASIDE = auto()
    """Rename and keep the defective log, start an empty one, then report `EMPTIED`."""
    REPAIRED = auto()


class Health(NamedTuple):
    """The defects of one replica's log, and the stage of its repair."""

    stage: Stage = Stage.HEALTHY
    defects: LogDefect = LogDefect.NONE
    reason: str = ""
    """Description of the defect that was found last."""
    complete_epoch: int = -1
    """For a log that has lost records: the last broker epoch in which it counted as complete."""
    has_failed_patch: bool = False

    @property
    def may_take_role(self) -> bool:
        """Whether the replica's log is intact enough for it to be a leader or a follower.

        Even following is unsafe otherwise, because fetching could bring the replica into the ISR.
        """
        return self.stage not in (Stage.UNUSABLE, Stage.LOST)

    @property
    def has_all_newest(self) -> bool:
        """Whether the log is defective, but only in ways that leave its end offset intact.

        These defects are invalid batches and missing oldest records.
        """
        return bool(self.defects) and self.defects in LogDefect.BATCH | LogDefect.START

    def may_compete(self, broker_epoch: int) -> bool:
        """Return whether the replica may be a candidate in an election, in this broker epoch.

        A replica that has lost records must wait until its broker has registered again, which tells
        the controller of the loss.
        """
        if self.stage is Stage.LOST:
            return broker_epoch > self.complete_epoch
        return self.stage is not Stage.UNUSABLE

    def step(self, event: Event) -> tuple[Health, Effect | None]:
        """Apply an event to a replica's repair. Returns the new state, and work for the caller.

        The event `Found` reports a defect of the log, and `Seen` reports new cluster metadata.
        `Recorded` means that the broker has noted a loss of records on disk, and `Done` that a
        repair action has ended.

        A DAMAGED replica has invalid batches but still serves the valid ones. An UNUSABLE replica
        has a worse defect, and neither leads nor fetches. It becomes LOST once the loss is noted on
        disk; the broker then registers again to tell the controller.
        """
        if isinstance(event, Found):
            return self._on_found(event), None
        if isinstance(event, Seen):
            return self._on_seen(event)
        if isinstance(event, Recorded):
            # The controller trusts the log until the broker registers with a newer epoch than this.
            assert self.stage in (Stage.DAMAGED, Stage.UNUSABLE), self
            return self._replace(stage=Stage.LOST, complete_epoch=event.broker_epoch), None

        # Invalid batches go away when retention deletes them or another replica's overwrite them (a
        # patch). That cures only a replica whose state has not worsened meanwhile.
        if event is Done.DAMAGE_DELETED:
            return HEALTHY if self.stage is Stage.DAMAGED else self, None
        if event is Done.PATCHED:
            return (HEALTHY, Effect.REPAIRED) if self.stage is Stage.DAMAGED else (self, None)
        if event is Done.PATCH_FAILED:
            # If another replica is in sync, the next `Seen` gives the log up instead of patching.
            return self._replace(has_failed_patch=self.stage is Stage.DAMAGED), None

        # An UNUSABLE or LOST replica returns to service either with an empty log that copies the
        # leader's (EMPTIED), or by accepting its log as it is (RESUMED).
        assert not self.may_take_role, (self, event)
        if event is Done.EMPTIED:
            return Health(Stage.COPYING), None

        # The event is RESUMED. It excuses missing records, but neither invalid batches nor a log
        # that has become unreadable in the meantime.
        if LogDefect.NO_LOG in self.defects:
            return self, None
        is_damaged = LogDefect.BATCH in self.defects
        return Health(Stage.DAMAGED, LogDefect.BATCH, self.reason) if is_damaged else HEALTHY, None

    def _on_found(self, event: Found) -> Health:
        if event.defect in self.defects:
            return self
        defects = self.defects | event.defect
        stage = self.stage
        if stage is not Stage.LOST:
            stage = Stage.DAMAGED if defects is LogDefect.BATCH else Stage.UNUSABLE
        return self._replace(stage=stage, defects=defects, reason=event.reason)

    def _on_seen(self, seen: Seen) -> tuple[Health, Effect | None]:
        stage = self.stage
        has_log = LogDefect.NO_LOG not in self.defects
        if stage is Stage.COPYING and seen.role in (Role.IN_SYNC, Role.ELECTED):
            return HEALTHY, Effect.REPAIRED
        if stage is Stage.DAMAGED and seen.has_other_in_sync:
            return self, Effect.RECORD_LOSS if self.has_failed_patch else Effect.PATCH
        if self.may_take_role:
            return self, None

        if seen.role is Role.ONLY_REPLICA:
            return self, Effect.RESUME if has_log else None
        if stage is Stage.UNUSABLE:
            return self, Effect.RECORD_LOSS
        return self._on_seen_lost(seen) if self.may_compete(seen.broker_epoch) else (self, None)

    def _on_seen_lost(self, seen: Seen) -> tuple[Health, Effect | None]:
        defects = self.defects
        if seen.role is Role.ELECTED and LogDefect.NO_LOG in defects:
            if not seen.has_other_registered:
                return self, None
            return self._replace(stage=Stage.UNUSABLE), None  # causes another election
        if seen.role is Role.ELECTED or defects is LogDefect.END:
            return self, Effect.RESUME

        if seen.role is not Role.OUTSIDE:
            return self, None
        is_like_leader = defects in LogDefect.START | LogDefect.END and seen.lacks_only_lost_start
        return self, Effect.RESUME if is_like_leader else Effect.SET_ASIDE


HEALTHY: Final = Health()
