"""The leader's side of a planned change of leader, for one partition. No I/O.

Before the controller replaces a healthy leader, that leader stops appending and lets its followers
catch up. It can then acknowledge every batch that it has accepted, and its successor has them all.

    from          to         when
    CATCHING_UP   PAUSED     the ISR has the records that the log had at the first request, or is
                             still copying them after `CATCH_UP_MS`
    CATCHING_UP   ENDED      the controller withdraws or goes silent, or the ISR makes no progress
    PAUSED        REVOKING   the same
    REVOKING      ENDED      the controller can no longer use the leader's offer, or on a timeout
    any           ENDED      a newer leader epoch has begun, or the replica is removed

A paused leader whose ISR has caught up *offers* its partition epoch, which the controller's write
is conditional on. To revoke the offer, the leader rewrites the partition's state itself. Only one
of the two writes can succeed, so even a very slow controller cannot replace a leader that has
resumed.

Source: leadership transfer in Raft (Ongaro's dissertation, section 3.10).
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

from .partition import NO_EPOCH, Partition

CATCH_UP_MS: Final = 1_000
"""Time that followers get to catch up before the pause. A fast producer can outrun them forever."""
REVOCATION_TIMEOUTS: Final = 10
"""Timeouts after which a leader gives up on a zkserver that is connected but accepts no write."""


class HandoverStage(Enum):
    """The module lists the transitions."""

    CATCHING_UP = auto()
    PAUSED = auto()
    REVOKING = auto()
    ENDED = auto()


class Handover:
    """Prepares the end of one leader epoch, which this broker may not have learned of yet."""

    def __init__(
        self, leader_epoch: int, state: Partition, log_end_offset: int, now_ms: int, timeout_ms: int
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
        self._target_offset = log_end_offset
        """End offset (exclusive) of the records that the ISR must store in this stage."""
        self._offered_epoch = NO_EPOCH

    def holds_writes(self, state: Partition) -> bool:
        """Return whether the leader must not append."""
        is_paused = self.stage in (HandoverStage.PAUSED, HandoverStage.REVOKING)
        return is_paused and state.leader_epoch <= self.leader_epoch

    def on_requested(self, now_ms: int) -> None:
        """Record that the controller still wants this handover."""
        self._requested_ms = now_ms

    def on_withdrawn(self, now_ms: int) -> None:
        """Let the next step give the handover up, because the controller no longer wants it."""
        self._requested_ms = now_ms - self._timeout_ms

    def on_replica_removed(self) -> None:
        """End the handover, which must not pause a later topic of the same name."""
        self.stage = HandoverStage.ENDED

    def step(
        self, state: Partition, log_end_offset: int, now_ms: int, *, has_zkserver: bool
    ) -> None:
        """Advance a planned change of leader, on the old leader's side.

        The followers first catch up. The leader then pauses its appends and, once the ISR has every
        record, offers the controller to replace it. If the handover expires, the leader must revoke
        that offer before it appends again. A newer leader epoch completes the handover.
        """
        if state.leader_epoch > self.leader_epoch:
            self._enter(HandoverStage.ENDED, now_ms)
            return

        # The handover expires if the controller stops asking or the ISR stops making progress.
        has_caught_up = self._has_caught_up(state)
        is_copying = state.replicated_end_offset > self._replicated_end_offset
        self._replicated_end_offset = state.replicated_end_offset
        if has_caught_up or is_copying:
            self._progress_ms = now_ms
        has_expired = now_ms >= min(self._requested_ms, self._progress_ms) + self._timeout_ms

        if self.stage is HandoverStage.CATCHING_UP:
            # A fast producer can outrun the followers forever, so the pause also begins after a
            # time limit, but only on a sign of progress: it would not help a dead follower.
            is_late = now_ms >= self._stage_start_ms + CATCH_UP_MS
            if has_expired:
                self._enter(HandoverStage.ENDED, now_ms)
            elif has_caught_up or (is_copying and is_late):
                self._target_offset = log_end_offset
                self._enter(HandoverStage.PAUSED, now_ms)
        elif self.stage is HandoverStage.PAUSED and has_expired:
            self._enter(HandoverStage.REVOKING, now_ms)

        # The caller revokes the offer with a write to zkserver. If that write does not succeed, the
        # leader eventually resumes anyway, so that an outage of zkserver does not block producers.
        # It gives up sooner when disconnected, counting from `_connected_ms`.
        if has_zkserver:
            self._connected_ms = now_ms
        is_revoking = self.stage is HandoverStage.REVOKING
        if is_revoking and (not self.has_open_offer(state) or now_ms >= self._give_up_ms()):
            self._enter(HandoverStage.ENDED, now_ms)

    def _give_up_ms(self) -> int:
        """Return when the leader resumes even though it could not revoke its offer."""
        # The controller may have used the offer, and a busy broker can take seconds to learn that.
        # But in a lasting outage of zkserver there will be no answer, and leaders keep serving.
        outage_ms = max(self._stage_start_ms, self._connected_ms) + self._timeout_ms
        return min(outage_ms, self._stage_start_ms + REVOCATION_TIMEOUTS * self._timeout_ms)

    def offer(self, state: Partition, requested_epoch: int) -> int | None:
        """Return the partition epoch that the controller may replace; None if it must wait."""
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
        return not state.is_leader or state.replicated_end_offset >= self._target_offset

    def _enter(self, stage: HandoverStage, now_ms: int) -> None:
        self.stage = stage
        self._stage_start_ms = now_ms
