"""The leader's side of a planned change of leader, for one partition. No I/O.

Before the controller replaces a healthy leader, that leader stops appending and lets its followers
catch up. It can then acknowledge every batch that it has accepted, and its successor has them all.

    from          to            when
    CATCHING_UP   PAUSED        the end is near (`catch_up`), or the move can wait no longer
    CATCHING_UP   ENDED         the controller withdraws or goes silent, or the ISR is stuck
    PAUSED        REVOKING      the same
    PAUSED        CATCHING_UP   the estimate was wrong: the ISR is still behind after `MAX_PAUSE_MS`
    REVOKING      ENDED         the controller can no longer use the leader's offer, or on a timeout
    any           ENDED         a newer leader epoch has begun, or the replica is removed

A paused leader whose ISR has caught up *offers* its partition epoch, which the controller's write
is conditional on. To revoke the offer, the leader rewrites the partition's state itself. Only one
of the two writes can succeed, so even a very slow controller cannot replace a leader that has
resumed.

Source: leadership transfer in Raft (Ongaro's dissertation, section 3.10).
"""

from collections.abc import Container
from enum import Enum, IntEnum, auto
from typing import Final

from .catch_up import LONG_PAUSE_MS, MAX_PAUSE_MS, SHORT_PAUSE_MS, Backlog, CatchUp
from .partition import NO_EPOCH, IsrChange, Partition

ELECTION_BACKOFF_MS: Final = 30_000
"""Time until an optional leader election pauses writes again, once the followers have twice failed
to catch up during a pause."""
MAX_SETBACKS: Final = 12
"""Number of failed attempts to let the followers catch up, after which a reassignment or a shutdown
pauses writes for as long as it takes."""
MAX_LONG_PAUSE_MS: Final = LONG_PAUSE_MS + MAX_PAUSE_MS
"""Maximum time that a stopping leader pauses writes for a follower that is slower than
estimated."""
MAX_STALL_MS: Final = 4_000
"""Time for which a stopping leader waits for any progress of a follower that is needed for
`min.insync.replicas`. After 5 s without progress, the broker stops anyway."""
REVOCATION_TIMEOUTS: Final = 10
"""Number of timeout periods after which a leader resumes writes, although a connected zkserver has
not accepted the write that cancels the handover."""


class HandoverStage(Enum):
    """The stage of a planned change of leader. The module's docstring lists the transitions."""

    CATCHING_UP = auto()
    PAUSED = auto()
    REVOKING = auto()
    ENDED = auto()


class Urgency(IntEnum):
    """How much a change of leader may disturb producers. Each level allows more than the last."""

    OPTIONAL = auto()
    """A requested election: the leader waits until it needs to pause writes only briefly."""
    REQUIRED = auto()
    """A reassignment: the leader also throttles producers if its followers cannot catch up."""
    STOPPING = auto()
    """A controlled shutdown: once writes are paused, the leader does not resume and try again."""
    OVERDUE = auto()
    """A shutdown that takes too long: the leader removes far-behind followers from the ISR."""


class Handover:
    """One planned change of a partition's leader: pauses writes until the ISR has caught up.

    It ends the given leader epoch, which this broker's metadata may not show yet.
    """

    def __init__(
        self, leader_epoch: int, state: Partition, backlog: Backlog, now_ms: int, timeout_ms: int
    ) -> None:
        """`timeout_ms` limits each wait: for the controller, for progress, and for zkserver."""
        self.leader_epoch = leader_epoch
        self.stage = HandoverStage.CATCHING_UP
        self._timeout_ms = timeout_ms
        self._stage_start_ms = now_ms
        self._requested_ms = now_ms
        self._progress_ms = now_ms
        self._connected_ms = now_ms
        """Last time at which this broker was connected to zkserver."""
        self._replicated_end_offset = state.replicated_end_offset
        self.target_offset = backlog.log_end_offset
        """End offset (exclusive) that the ISR must reach. It stops moving when writes pause."""
        self._offered_epoch = NO_EPOCH
        self._urgency = Urgency.OPTIONAL
        self._began_before_overdue = False
        self._isr = state.isr
        self._catch_up = CatchUp(backlog, now_ms)
        self._failed_pauses_count = 0
        self.left_behind: set[int] = set()
        """The followers that must stay out of the ISR until the handover ends."""

    @property
    def delay_ms_per_byte(self) -> float:
        """The throttle for producers while the followers catch up; 0 means none.

        After an append, the producer's next request is delayed by this much per appended byte.
        """
        if self.stage is HandoverStage.CATCHING_UP and self._urgency >= Urgency.REQUIRED:
            return self._catch_up.delay_ms_per_byte
        return 0.0

    def holds_writes(self, state: Partition) -> bool:
        """Return whether the leader must not append."""
        is_paused = self.stage in (HandoverStage.PAUSED, HandoverStage.REVOKING)
        return is_paused and state.leader_epoch <= self.leader_epoch

    def on_requested(self, now_ms: int) -> None:
        """Record that the controller still wants this handover."""
        self._requested_ms = now_ms

    def on_withdrawn(self, now_ms: int) -> None:
        """Record that the controller has cancelled the handover. `step` treats it as a timeout."""
        self._requested_ms = now_ms - self._timeout_ms

    def on_replica_removed(self) -> None:
        """End the handover, which must not pause a later topic of the same name."""
        self.stage = HandoverStage.ENDED

    def step(
        self,
        state: Partition,
        backlog: Backlog,
        now_ms: int,
        *,
        urgency: Urgency,
        has_zkserver: bool,
    ) -> None:
        """Pause writes, resume them or end the handover, depending on the ISR and the timeouts."""
        if state.leader_epoch > self.leader_epoch:
            self._enter(HandoverStage.ENDED, now_ms)
            return

        self._urgency = urgency
        self._began_before_overdue |= urgency < Urgency.OVERDUE
        if self.stage is HandoverStage.CATCHING_UP:
            self.target_offset = backlog.log_end_offset

        # The handover expires if the controller stops asking or the ISR stops making progress.
        has_caught_up = self._has_caught_up(state)
        is_copying = state.replicated_end_offset > self._replicated_end_offset
        self._replicated_end_offset = state.replicated_end_offset
        if has_caught_up or is_copying:
            self._progress_ms = now_ms
        has_expired = self._has_expired(state, now_ms)

        # Another ISR has another rate, and a member that leaves would look like a fast copy.
        if state.isr != self._isr:
            self._isr = state.isr
            self._catch_up = CatchUp(backlog, now_ms)
        elif is_copying and self.stage is HandoverStage.CATCHING_UP:
            self._catch_up.on_progress(backlog, now_ms)

        if self.stage is HandoverStage.CATCHING_UP:
            # A pause would not help a dead follower, so it begins only on a sign of progress.
            if has_expired:
                self._enter(HandoverStage.ENDED, now_ms)
            elif has_caught_up or (is_copying and self._should_pause(state, now_ms)):
                self._enter(HandoverStage.PAUSED, now_ms)
        elif self.stage is HandoverStage.PAUSED:
            if has_expired:
                self._enter(HandoverStage.REVOKING, now_ms)
            elif not has_caught_up and self._should_resume(now_ms):
                self._failed_pauses_count += 1
                self._enter(HandoverStage.CATCHING_UP, now_ms)

        # The caller revokes the offer with a write to zkserver. If that write does not succeed, the
        # leader eventually resumes anyway, so that an outage of zkserver does not block producers.
        # It gives up sooner when disconnected, counting from `_connected_ms`.
        if has_zkserver:
            self._connected_ms = now_ms
        is_revoking = self.stage is HandoverStage.REVOKING
        if is_revoking and (not self.has_open_offer(state) or now_ms >= self._give_up_ms()):
            self._enter(HandoverStage.ENDED, now_ms)

    def _has_expired(self, state: Partition, now_ms: int) -> bool:
        if now_ms >= self._requested_ms + self._timeout_ms:
            return True
        is_stalled = now_ms >= self._progress_ms + self._timeout_ms
        return is_stalled and not self._needs_long_pause(state, now_ms)

    def _should_pause(self, state: Partition, now_ms: int) -> bool:
        backs_off = self._urgency is Urgency.OPTIONAL and self._failed_pauses_count >= 2
        if backs_off and now_ms < self._stage_start_ms + ELECTION_BACKOFF_MS:
            return False

        # Holding up a trickle of writes would not make a stop any faster, unless a follower that is
        # always one sync behind must have them too.
        is_delaying_stop = self._urgency is Urgency.OVERDUE and (
            self._catch_up.load > 0.1 or self._needs_long_pause(state, now_ms)
        )
        return self._catch_up.is_end_near or is_delaying_stop or self._is_last_attempt()

    def _should_resume(self, now_ms: int) -> bool:
        if self._urgency >= Urgency.STOPPING or self._is_last_attempt():
            return False
        has_offered = self._offered_epoch != NO_EPOCH
        return not has_offered and now_ms >= self._stage_start_ms + MAX_PAUSE_MS

    def _is_last_attempt(self) -> bool:
        setbacks_count = self._catch_up.lost_rounds_count + self._failed_pauses_count
        return self._urgency >= Urgency.REQUIRED and setbacks_count >= MAX_SETBACKS

    def leave_behind(
        self, state: Partition, now_ms: int, *, removed: Container[int], fit: Container[int]
    ) -> IsrChange | None:
        """Return an ISR change that removes slow followers, if the handover can do without them.

        They must really leave the ISR. If the handover only stopped waiting for them, writes with
        acks=all would stay unacknowledged, and the controller could elect one of them. `removed`
        has the brokers that lose their replica in a reassignment, and `fit` the brokers that could
        become the leader.
        """
        slow = state.lagging_followers(self.target_offset, now_ms - SHORT_PAUSE_MS)
        ends = {
            member: follower.stored_end_offset
            for member, follower in state.followers.items()
            if member in state.isr and member in fit
        }
        if not ends or state.pending_change is not None:
            return None

        if self._urgency is Urgency.OVERDUE and not self._is_worth_waiting(state, now_ms):
            best_offset = max(ends.values())
            spared = [member for member in slow if ends.get(member) != best_offset]
        else:
            surplus_count = max(len(state.isr) - max(state.min_isr, 2), 0)
            spared = [member for member in slow if member in removed][:surplus_count]
        if not spared:
            return None

        self.left_behind.update(spared)
        isr = tuple(member for member in state.isr if member not in spared)
        return IsrChange(isr, state.partition_epoch, state.leader_epoch)

    def _is_worth_waiting(self, state: Partition, now_ms: int) -> bool:
        """Return whether a leader that is late in shutting down keeps slow followers in the ISR.

        It waits a little longer for followers that have nearly caught up, or that are needed for
        `min.insync.replicas`.
        """
        is_paused = self.stage is HandoverStage.PAUSED
        paused_ms = now_ms - self._stage_start_ms if is_paused else 0
        if is_paused and self._catch_up.is_end_near and paused_ms < MAX_PAUSE_MS:
            return True
        return self._needs_long_pause(state, now_ms) and paused_ms < MAX_LONG_PAUSE_MS

    def _needs_long_pause(self, state: Partition, now_ms: int) -> bool:
        """Return whether a leader that is shutting down should pause writes longer than usual.

        It should if a slow follower will catch up soon, and is needed for `min.insync.replicas`.
        Without that follower in the ISR, the next leader would reject writes with acks=all until
        the follower has caught up. A pause lasts no longer, and only delays the writes.
        """
        if self._urgency < Urgency.STOPPING or now_ms >= self._progress_ms + MAX_STALL_MS:
            return False

        # During a follower's first slow sync there is no estimate yet, so assume that it will catch
        # up. Don't if the shutdown was already overdue when this handover began: an earlier
        # handover has then waited for that follower without success.
        fits = self._catch_up.fits_long_pause
        if not (self._began_before_overdue if fits is None else fits):
            return False

        followers_count = len(state.isr) - 1
        slow = state.lagging_followers(self.target_offset, now_ms - SHORT_PAUSE_MS)
        kept_count = max(followers_count - len(slow), 1)
        return kept_count < state.min_isr <= followers_count

    def _give_up_ms(self) -> int:
        """Return when to resume writes even if the handover could not be cancelled in zkserver."""
        # The controller may have used the offer, and a busy broker can take seconds to learn that.
        # But in a lasting outage of zkserver there will be no answer, and leaders keep serving.
        outage_ms = max(self._stage_start_ms, self._connected_ms) + self._timeout_ms
        return min(outage_ms, self._stage_start_ms + REVOCATION_TIMEOUTS * self._timeout_ms)

    def offer(self, state: Partition, requested_epoch: int) -> int | None:
        """Tell the controller whether it may replace this leader now.

        Returns the partition epoch on which the controller's write must be conditional, or None
        until writes are paused and the ISR has caught up.
        """
        if self.stage is not HandoverStage.PAUSED or not self._has_caught_up(state):
            return None
        if state.is_leader and state.partition_epoch < requested_epoch:
            return None  # the controller knows a newer ISR

        self._offered_epoch = max(self._offered_epoch, state.partition_epoch, requested_epoch)
        return self._offered_epoch

    def has_open_offer(self, state: Partition) -> bool:
        """Return whether the controller could still replace this leader without asking again."""
        return state.is_leader and state.partition_epoch <= self._offered_epoch

    def _has_caught_up(self, state: Partition) -> bool:
        # A broker that has not taken up its role has accepted nothing.
        return not state.is_leader or state.replicated_end_offset >= self.target_offset

    def _enter(self, stage: HandoverStage, now_ms: int) -> None:
        self.stage = stage
        self._stage_start_ms = now_ms
