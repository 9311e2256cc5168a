"""Connects a partition of a fetch session (`fetch_session`) to the follower's replica."""

from collections.abc import Callable
from typing import Final

from duolog_protocol.broker.broker_messages import FetchPartition

from ..network.pure.throttle import Throttle
from .pure.fetch_session import PartitionFetchState
from .replica import Replica

_BEYOND_ANY_LOG: Final = 1 << 60


class FollowedPartition(PartitionFetchState):
    """A partition that this broker follows in one leader epoch, as part of a fetch session.

    See `PartitionFetchState` for the documentation of the overridden methods.
    """

    def __init__(
        self, replica: Replica, on_synced: Callable[[int], None], throttle: Throttle, max_bytes: int
    ) -> None:
        super().__init__(replica.key)
        self.replica = replica
        self._topic: str = replica.key.topic
        self._number: int = replica.key.partition
        self._on_synced = on_synced
        self._throttle = throttle
        self._max_bytes = max_bytes

        self.failures = 0
        """Number of consecutive failed fetches of this partition."""
        self.has_matched = False
        """Whether the leader has accepted a fetch offset of this log in this leader epoch."""
        self.is_behind = False
        """Whether the log ended below the leader's high watermark after the last answer."""
        self.patched_offset = -1
        """The last offset that the leader could not read, and that was therefore looked up in this
        broker's old, damaged log."""
        self.reserved_bytes = 0
        """Bytes charged to the replication throttle in advance, for the fetch in flight."""

    def topic_id(self) -> str:
        return self.replica.topic_id

    def stored_offset(self) -> int:
        return self.replica.stored_end_offset

    def is_stored(self) -> bool:
        return self.replica.is_stored

    def is_blocked(self) -> bool:
        # A replica also sits out if it has refused to truncate committed records, or is paused
        # until the leader confirms that its compacted log has missed no tombstone.
        replica = self.replica
        return replica.log.is_truncating or replica.refusal is not None or replica.is_paused

    def start_sync(self) -> None:
        self.replica.sync_as_follower(self._on_synced)

    def reserve_bytes(self, replica_id: int, now_ms: int) -> int:
        # Only a replica that is catching up is subject to the replication throttle.
        if not self.is_behind:
            return self._max_bytes
        throttle = self._throttle
        throttled_replicas = self.replica.config.follower_replication_throttled_replicas
        if not throttle.applies_to(throttled_replicas, self._number, replica_id):
            return self._max_bytes

        if not self.reserved_bytes:
            self.reserved_bytes = min(throttle.allowed_bytes(now_ms), self._max_bytes)
            throttle.count(self.reserved_bytes)
        return self.reserved_bytes

    def settle_bytes(self, received_bytes: int) -> None:
        """Charge the replication throttle for the bytes received, instead of those reserved."""
        self._throttle.count(received_bytes - self.reserved_bytes)
        self.reserved_bytes = 0

    def position(self, max_bytes: int) -> FetchPartition:
        replica = self.replica
        log = replica.log

        # An empty log may start later than the leader's, and must not join the ISR like that. An
        # impossible offset makes the leader reply with only the bounds of its own log.
        return FetchPartition(
            self._topic,
            self._number,
            replica.state.leader_epoch,
            _BEYOND_ANY_LOG if replica.must_compare_start else log.log_end_offset,
            log.last_record_epoch,
            log.saved_start_offset,
            max_bytes,
        )
