"""State of one partition on this broker: role, in-sync replicas and high watermark. No I/O.

Each row below is a change of this broker's role, with the method that performs it and its cause:

    (created) -> not leading     initial state
    not leading -> leading       `lead`: the metadata names this broker as leader
    leading -> leading           `lead`: this broker is the leader in a newer leader epoch
    leading -> not leading       `leave`: another broker leads the partition, or none

The topic setting `durability` decides when a record counts as stored on a broker: once it is synced
to disk (`fsync`), or once it is appended (`replicated`). Followers report the end of their stored
records with every fetch. The high watermark is the lowest of these end offsets in the *maximal
ISR*. The maximal ISR consists of the in-sync replicas, and of the replicas whose addition to the
ISR is still being written to ZooKeeper.

Source: Kafka `Partition`; KIP-101, KIP-497 (maximal ISR), KIP-903 (broker epochs), KIP-966 (no
progress below `min.insync.replicas`).
"""

from collections.abc import Container, Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.types import LeaderAndEpoch

NO_LEADER: Final = LeaderAndEpoch(-1, -1)
NO_EPOCH: Final = -1
NO_OFFSET: Final = -1
ACKS_LEADER: Final = 1


class IsrChange(NamedTuple):
    """A change of the ISR that the leader wants to write."""

    isr: tuple[int, ...]
    partition_epoch: int
    """Partition epoch that the ISR change replaces. If zkserver has another, the write fails."""
    leader_epoch: int


class FollowerState:
    """What the leader knows about one follower in the current leader epoch."""

    __slots__ = (
        "broker_epoch",
        "caught_up_ms",
        "fetched_ms",
        "is_caught_up",
        "leader_end_ms",
        "leader_end_offset",
        "log_start_offset",
        "stored_end_offset",
    )

    def __init__(self, now_ms: int) -> None:
        self.stored_end_offset = NO_OFFSET
        """End offset (exclusive) of the follower's stored records; -1 before its first fetch."""
        self.log_start_offset = NO_OFFSET
        self.broker_epoch = NO_EPOCH
        """Broker epoch of the last fetch."""
        self.caught_up_ms = now_ms
        """Last time at which the follower had all records of the leader."""
        self.is_caught_up = False
        """Whether the follower has all records of the leader."""
        self.fetched_ms = now_ms
        """Time of the last fetch."""
        self.leader_end_offset = NO_OFFSET
        """The leader's log end offset at `leader_end_ms`. A follower that reaches this offset
        counts as caught up at that time."""
        self.leader_end_ms = now_ms

    def on_fetch(self, offset: int, broker_epoch: int, leader_end_offset: int, now_ms: int) -> None:
        """Record a fetch at `offset`: the follower has stored all records below it.

        Under load, a follower always fetches behind the end of the log. Once it reaches an earlier
        end of the log, it has caught up with that time, however many fetches this took.
        """
        self.is_caught_up = offset >= leader_end_offset
        if self.is_caught_up:
            self.caught_up_ms = now_ms
        elif 0 <= self.leader_end_offset <= offset:
            self.caught_up_ms = max(self.caught_up_ms, self.leader_end_ms)

        if offset >= self.leader_end_offset:
            self.leader_end_offset = leader_end_offset
            self.leader_end_ms = now_ms

        self.stored_end_offset = offset
        self.broker_epoch = broker_epoch
        self.fetched_ms = now_ms


class Tenure:
    """An unbroken period in which this broker leads a partition. It can span leader epochs.

    The log is never truncated during this period.
    """

    __slots__ = ("final_high_watermark",)

    def __init__(self) -> None:
        self.final_high_watermark = NO_OFFSET
        """The high watermark when this broker stopped leading; -1 until then."""


class Partition:
    """One partition on this broker: its leader, ISR, high watermark and followers' progress."""

    __slots__ = (
        "_required",
        "epoch_start_offset",
        "followers",
        "has_eligible",
        "high_watermark",
        "is_leader",
        "isr",
        "leader",
        "leader_epoch",
        "min_isr",
        "partition_epoch",
        "pending_change",
        "stored_end_offset",
        "tenure",
    )

    def __init__(self, high_watermark: int = 0, min_isr: int = 1) -> None:
        self.leader = NO_LEADER
        """Leader id (-1 if there is none) and the newest leader epoch that this broker knows."""
        self.leader_epoch = NO_EPOCH
        self.is_leader = False
        """Whether this broker leads the partition."""
        self.tenure = Tenure()
        """This broker's current period of leadership, or its next one if it is not the leader."""
        self.isr: tuple[int, ...] = ()
        """Ids of the replicas in sync; empty unless this broker is the leader."""
        self.partition_epoch = NO_EPOCH
        """Partition epoch of the metadata from which `isr` comes."""
        self.min_isr = min_isr
        """`min.insync.replicas` of the topic."""
        self.has_eligible = False
        """Whether the partition has eligible leader replicas (KIP-966). The controller may elect
        them, so the high watermark must not advance, even if `min_isr` was lowered meanwhile."""
        self.followers: dict[int, FollowerState] = {}
        """The other replicas by broker id; empty unless this broker is the leader."""
        self.pending_change: IsrChange | None = None
        """The change of the ISR that is being written."""
        self._required: tuple[FollowerState, ...] = ()
        """The followers that must store a record before the high watermark can pass it."""
        self.stored_end_offset = 0
        """End offset (exclusive) of the records that are stored on this broker."""
        self.epoch_start_offset = 0
        """End of the log when this broker became the leader; 0 without followers."""
        self.high_watermark = high_watermark
        """End offset (exclusive) of the records that consumers can read.

        It never decreases within a leader epoch.
        """

    @property
    def knows_high_watermark(self) -> bool:
        """Whether the high watermark has reached all records of earlier leader epochs.

        Until then, a new leader's high watermark may be lower than its predecessor's, so it must
        not be reported as the end of the partition (KIP-207).
        """
        return self.high_watermark >= self.epoch_start_offset

    @property
    def has_min_isr(self) -> bool:
        """Whether the ISR meets `min.insync.replicas`, and no eligible leader replicas remain."""
        return len(self.isr) >= self.min_isr and not self.has_eligible

    @property
    def replicated_end_offset(self) -> int:
        """End offset (exclusive) of the records that the ISR and its pending additions have.

        Unlike the high watermark, it also rises while the ISR is too small.
        """
        end_offset = self.stored_end_offset
        for follower in self._required:
            end_offset = min(end_offset, follower.stored_end_offset)
        return max(end_offset, self.high_watermark)

    # ---- roles ---------------------------------------------------------------------------------

    def lead(
        self,
        leader: LeaderAndEpoch,
        isr: tuple[int, ...],
        stored_end_offset: int,
        *,
        replicas: Iterable[int] = (),
        partition_epoch: int = NO_EPOCH,
        log_end_offset: int = 0,
        now_ms: int = 0,
    ) -> None:
        """Become the leader, or continue as the leader in a newer leader epoch.

        `replicas` has the ids of all replicas; without followers, it can be empty.

        `stored_end_offset` is the end of the records that are as durable as the topic requires.
        """
        assert leader.leader_epoch > self.leader_epoch, (leader, self.leader)
        assert leader.leader_id in isr, (leader, isr)

        self.leader = leader
        self.leader_epoch = leader.leader_epoch
        self.is_leader = True
        self.stored_end_offset = stored_end_offset

        # A follower's position in an earlier epoch proves nothing, since it may have truncated.
        self.followers = {
            replica_id: FollowerState(now_ms)
            for replica_id in replicas
            if replica_id != leader.leader_id
        }
        self._set_isr(isr, partition_epoch)

        # The previous leader may have committed more than this broker knows, so the high watermark
        # is reliable only from `epoch_start_offset` on (KIP-207). A sole replica has no such doubt:
        # whatever it has stored is committed.
        if self.followers:
            self.epoch_start_offset = log_end_offset
            self.high_watermark = min(self.high_watermark, log_end_offset)
            self._advance_high_watermark()
        else:
            self.epoch_start_offset = 0
            self.high_watermark = stored_end_offset

    def leave(self, leader: LeaderAndEpoch) -> None:
        """Stop leading: another broker leads the partition, or none."""
        self.tenure.final_high_watermark = self.high_watermark
        self.tenure = Tenure()

        self.leader = leader
        self.leader_epoch = leader.leader_epoch
        self.is_leader = False
        self.followers = {}
        self._set_isr((), NO_EPOCH)

    # ---- the leader's own records --------------------------------------------------------------

    def on_stored(self, end_offset: int) -> bool:
        """Record that the records below `end_offset` are stored on this broker.

        Returns whether the stored end has advanced, so that waiting Produce requests may complete.
        """
        if end_offset <= self.stored_end_offset:
            return False  # smaller when a topic changes from durability=replicated to fsync
        self.stored_end_offset = end_offset
        if self.followers:
            self._advance_high_watermark()
        else:
            self.high_watermark = end_offset
        return True

    def is_acknowledged(self, end_offset: int, acks: int) -> bool:
        """Return whether the leader may acknowledge the records below `end_offset`."""
        stored = self.stored_end_offset if acks == ACKS_LEADER else self.high_watermark
        return stored >= end_offset

    def epoch_problem(self, current_leader_epoch: int) -> KafkaErrorCode | None:
        """Return the error for a request with an older or newer leader epoch (KIP-320).

        -1 means that the client does not know the leader epoch; it is accepted.
        """
        if current_leader_epoch in {NO_EPOCH, self.leader_epoch}:
            return None
        if current_leader_epoch < self.leader_epoch:
            return KafkaErrorCode.FENCED_LEADER_EPOCH
        return KafkaErrorCode.UNKNOWN_LEADER_EPOCH

    def nearest_follower(self, near: Container[int], offset: int) -> int:
        """Return the follower in sync from which a consumer should read; -1 means the leader.

        `near` has the brokers in the consumer's rack (KIP-392).
        """
        if self.leader.leader_id in near:
            return -1
        candidates = [
            (follower.stored_end_offset, replica_id)
            for replica_id, follower in self.followers.items()
            if replica_id in near and replica_id in self.isr
            if follower.log_start_offset <= offset <= follower.stored_end_offset
        ]
        return max(candidates)[1] if candidates else -1

    def has_deleted_below(self, offset: int) -> bool:
        """Return whether all in-sync followers have moved their log start to at least `offset`."""
        return all([follower.log_start_offset >= offset for follower in self._required])

    def on_appended(self, now_ms: int) -> None:
        """Record that the leader has new records. Followers that had all records lag from now on.

        Their lag must not count from their last fetch offset, which can be hours old if the
        partition was idle.
        """
        for follower in self.followers.values():
            if follower.is_caught_up:
                follower.is_caught_up = False
                follower.caught_up_ms = now_ms

    # ---- followers, as the leader sees them ----------------------------------------------------

    def on_fetch(
        self, replica_id: int, broker_epoch: int, offset: int, log_end_offset: int, now_ms: int
    ) -> bool:
        """Record a follower's fetch in this leader epoch. Returns whether the high watermark rose.

        The log of the follower must agree with this broker's log below `offset`. A fetch that an
        earlier process of the follower has sent is ignored.
        """
        follower = self.followers[replica_id]
        if broker_epoch < follower.broker_epoch:
            return False
        follower.on_fetch(offset, broker_epoch, log_end_offset, now_ms)
        return self._advance_high_watermark()

    def expansion(
        self,
        replica_id: int,
        registered_epoch: int | None,
        log_end_offset: int,
        now_ms: int,
        max_lag_ms: int,
    ) -> IsrChange | None:
        """Return the change that adds a follower to the ISR, None if it must not be added now.

        The follower must have every record that consumers may have read, also from earlier leaders,
        and must have caught up within `max_lag_ms`: `shrinkage` would remove it again otherwise.
        `registered_epoch` is its broker epoch in the metadata; None if it is not registered. A
        broker that has restarted since its last fetch may have lost records.
        """
        follower = self.followers.get(replica_id)
        if follower is None or replica_id in self.isr or self.pending_change is not None:
            return None
        if follower.stored_end_offset < max(self.high_watermark, self.epoch_start_offset):
            return None
        if follower.broker_epoch != registered_epoch:
            return None
        if self._is_out_of_sync(follower, log_end_offset, now_ms - max_lag_ms):
            return None
        return self._change((*self.isr, replica_id))

    def shrinkage(
        self,
        log_end_offset: int,
        now_ms: int,
        max_lag_ms: int,
        registered_epochs: Mapping[int, int] = MappingProxyType({}),
    ) -> IsrChange | None:
        """Return the change that removes followers from the ISR, None if all are in sync.

        A follower is out of sync if it has not caught up for more than `max_lag_ms`, if it has lost
        records below the high watermark, or if it may have: `registered_epochs` has newer broker
        epochs of followers that have restarted since their last fetch (KIP-903).
        """
        if self.pending_change is not None or not self.followers:
            return None

        kept = list(self.isr)
        for replica_id, follower in self.followers.items():
            has_restarted = 0 <= follower.broker_epoch < registered_epochs.get(replica_id, NO_EPOCH)
            is_behind = self._is_out_of_sync(follower, log_end_offset, now_ms - max_lag_ms)
            if replica_id in kept and (has_restarted or is_behind):
                kept.remove(replica_id)

        return None if len(kept) == len(self.isr) else self._change(tuple(kept))

    def awaited_followers(self) -> list[int]:
        """Return the in-sync followers that lack records which this leader has stored."""
        return [
            replica_id
            for replica_id, follower in self.followers.items()
            if replica_id in self.isr and follower.stored_end_offset < self.stored_end_offset
        ]

    def lagging_followers(self, end_offset: int, since_ms: int) -> list[int]:
        """Return the in-sync followers that lack records which the leader had at `since_ms`."""
        return [
            replica_id
            for replica_id, follower in self.followers.items()
            if replica_id in self.isr and self._is_out_of_sync(follower, end_offset, since_ms)
        ]

    def early_shrinkage(self, stopped: Container[int], since_ms: int) -> IsrChange | None:
        """Return an ISR change that removes hung followers early, or None.

        Early means before `replica.lag.time.max.ms` has passed. `stopped` has the brokers that have
        neither fetched nor received bytes since `since_ms`. They are removed only if they hold back
        the high watermark while another follower is past the high watermark, which shows that the
        leader is not at fault.
        """
        removed = [
            replica_id
            for replica_id in self.awaited_followers()
            if replica_id in stopped and self.followers[replica_id].fetched_ms < since_ms
        ]
        kept = tuple([replica_id for replica_id in self.isr if replica_id not in removed])
        if not removed or self.pending_change is not None or len(kept) < max(self.min_isr, 2):
            return None

        for replica_id, follower in self.followers.items():
            is_ahead = follower.stored_end_offset > self.high_watermark
            if replica_id in kept and is_ahead and replica_id not in stopped:
                return self._change(kept)
        return None

    def renewal(self) -> IsrChange | None:
        """Return an ISR change that keeps all members, and only raises the partition epoch.

        Returns None while another ISR change is being written.
        """
        return self._change(self.isr) if self.pending_change is None else None

    def _is_out_of_sync(self, follower: FollowerState, log_end_offset: int, since_ms: int) -> bool:
        if NO_OFFSET < follower.stored_end_offset < self.high_watermark:
            return True
        return follower.stored_end_offset < log_end_offset and follower.caught_up_ms < since_ms

    def _change(self, isr: tuple[int, ...]) -> IsrChange:
        return IsrChange(isr, self.partition_epoch, self.leader_epoch)

    def on_min_isr(self, min_isr: int) -> bool:
        """Apply a changed `min.insync.replicas`. Returns whether the high watermark rose."""
        self.min_isr = min_isr
        return self.is_leader and bool(self.followers) and self._advance_high_watermark()

    def on_eligible(self, has_eligible: bool) -> bool:
        """Record whether eligible leader replicas exist. Returns if the high watermark rose."""
        self.has_eligible = has_eligible
        return self._advance_high_watermark()

    # ---- writes of the ISR ---------------------------------------------------------------------

    def begin_change(self, change: IsrChange) -> None:
        """Record that an ISR change is being written. Added replicas count as in sync at once."""
        assert self.pending_change is None, (self.pending_change, change)
        assert change.partition_epoch == self.partition_epoch, (change, self.partition_epoch)
        self.pending_change = change
        self._update_required()

    def eligible(self, change: IsrChange, registered_epochs: Mapping[int, int]) -> tuple[int, ...]:
        """Return the ISR that `change` proposes, minus the followers that may no longer join.

        A follower may not join if its broker has restarted or stopped since its last fetch.
        """
        return tuple(
            [
                replica_id
                for replica_id in change.isr
                if replica_id in self.isr
                or self.followers[replica_id].broker_epoch == registered_epochs.get(replica_id)
            ]
        )

    def end_change(self, change: IsrChange, isr: tuple[int, ...], partition_epoch: int) -> bool:
        """Record the result of writing an ISR change: the new ISR and its partition epoch.

        Returns whether the high watermark rose. Does nothing if newer metadata came first. If the
        result is unknown, the change must stay pending until the metadata shows what was written.
        """
        if self.pending_change is not change:
            return False
        if len(isr) > len(self.isr) and len(isr) >= self.min_isr:
            self.has_eligible = False  # the write has removed them
        self._set_isr(isr, partition_epoch)
        return self._advance_high_watermark()

    def on_metadata(
        self, replicas: Iterable[int], isr: tuple[int, ...], partition_epoch: int, now_ms: int
    ) -> bool:
        """Apply new replicas and a new ISR from the metadata, within the same leader epoch.

        Returns whether the high watermark rose.
        """
        assert self.is_leader, self.leader
        if partition_epoch <= self.partition_epoch:
            return False

        previous = self.followers
        self.followers = {
            replica_id: previous.get(replica_id) or FollowerState(now_ms)
            for replica_id in replicas
            if replica_id != self.leader.leader_id
        }
        self._set_isr(isr, partition_epoch)
        return self._advance_high_watermark()

    def _set_isr(self, isr: tuple[int, ...], partition_epoch: int) -> None:
        self.isr = isr
        self.partition_epoch = partition_epoch
        self.pending_change = None
        self._update_required()

    def _update_required(self) -> None:
        change = self.pending_change
        maximal_isr = set(self.isr) if change is None else {*self.isr, *change.isr}
        self._required = tuple(
            [
                follower
                for replica_id, follower in self.followers.items()
                if replica_id in maximal_isr
            ]
        )

    def _advance_high_watermark(self) -> bool:
        """Raise the high watermark to what the ISR and its pending additions have stored."""
        if self.has_eligible or len(self.isr) < min(self.min_isr, 1 + len(self.followers)):
            return False
        end_offset = self.replicated_end_offset
        if end_offset <= self.high_watermark:
            return False
        self.high_watermark = end_offset
        return True

    # ---- the follower's role -------------------------------------------------------------------

    def on_leader_high_watermark(self, high_watermark: int, log_end_offset: int) -> None:
        """Adopt the high watermark of a fetch response, after its batches have been appended."""
        assert not self.is_leader, self.leader
        self.high_watermark = max(self.high_watermark, min(high_watermark, log_end_offset))

    def on_truncated(self, log_start_offset: int, log_end_offset: int) -> None:
        """Record that the log of this follower was truncated, or begins at a higher offset."""
        assert not self.is_leader, self.leader
        self.high_watermark = max(log_start_offset, min(self.high_watermark, log_end_offset))
