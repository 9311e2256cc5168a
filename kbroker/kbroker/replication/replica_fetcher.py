"""The follower's side of replication from one leader: builds fetches and applies their responses.

The module `fetch_session` decides what a request lists and which answers count, `answer_applier`
changes the logs, and `leader_link` has the connection. This module passes the events between them.
"""

from collections.abc import Callable
from functools import partial

from duolog_protocol.broker.broker_messages import FetchRequest, FetchResponse
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..network.pure.throttle import Throttle
from ..storage.manager.log_manager import LogManager
from .answer_applier import AnswerApplier
from .followed_partition import FollowedPartition
from .pure.fetch_session import DEFAULT_LIMITS, FetchSession, FollowerFetchLimits
from .replica import Replica


class ReplicaFetcher:
    """Replicates the partitions that this broker follows from one leader."""

    def __init__(
        self,
        logs: LogManager,
        *,
        clock: Clock,
        log: Logger,
        on_ready: Callable[[], None],
        limits: FollowerFetchLimits = DEFAULT_LIMITS,
        throttle: Throttle | None = None,
        check: Callable[[Replica], None] | None = None,
    ) -> None:
        """`on_ready` is called when the follower may be able to send another fetch.

        `check` gets each replica that was truncated, or has reached its `pause_offset`, so that a
        compacted log can ask the leader whether it has missed tombstones.
        """
        self._logs = logs
        self._clock = clock
        self._on_ready = on_ready
        self._max_bytes: int = limits.max_bytes
        self._throttle = throttle or Throttle()
        self.session: FetchSession[FollowedPartition] = FetchSession(limits)
        self._applier = AnswerApplier(
            self.session,
            logs,
            clock=clock,
            log=log,
            on_ready=on_ready,
            max_backoff_ms=limits.backoff_ms,
            check=check,
        )

    def __len__(self) -> int:
        return len(self.session.partitions)

    def add(self, replica: Replica) -> None:
        """Start to fetch a partition, or restart its fetching in a new leader epoch."""
        self.remove(replica.key)
        on_synced = partial(self._on_synced, replica.key)
        self.session.add(FollowedPartition(replica, on_synced, self._throttle, self._max_bytes))

    def remove(self, key: TopicPartition) -> None:
        """Stop fetching a partition. Does nothing if it is not being fetched."""
        if self.session.remove(key):
            self._on_ready()  # the next request may wait for a sync whose callback is now lost

    def on_connected(self) -> None:
        """Begin a session on a new connection."""
        self.session.begin()

    def next_due_ms(self) -> int | None:
        """Return when a fetch offset or a completed sync can next be sent; None if none waits."""
        return None if self.session.is_idle else self.session.next_due_ms(self._clock.now_ms())

    def next_request(self, replica_id: int, replica_epoch: int) -> FetchRequest | None:
        """Return the next fetch of this broker; None if it must wait."""
        return self.session.next_request(replica_id, replica_epoch, self._clock.now_ms())

    def _on_synced(self, key: TopicPartition, _durable_end_offset: int) -> None:
        partition = self.session.partitions.get(key)
        if partition is not None:
            self.session.on_synced(partition)

            # The leader waits for another report, even if no later append has asked for a sync.
            replica = partition.replica
            if not replica.is_stored and not replica.log.is_truncating:
                partition.start_sync()
        self._on_ready()

    def on_refused(self, why: str) -> None:
        """Begin a new session after a delay: the leader has refused a request."""
        self.session.begin()
        for partition in self.session.partitions.values():
            self._applier.delay(partition, why)

    def on_response(self, request: FetchRequest, response: FetchResponse) -> None:
        """Apply the leader's fetch response. An error in one partition delays only that one."""
        session = self.session
        if not session.accept_response(request, response):
            return
        request_number: int = request.session_epoch
        wall_ms: int = self._clock.wall_ms()

        # On a fast or idle disk, the additional requests of fetching ahead would gain nothing.
        syncs = self._logs.syncs
        is_ahead_useful = syncs.sync_time.is_slow and syncs.is_syncing
        for answer in response.partitions:
            partition = session.accept_answer(request_number, answer)
            if partition is None:
                continue
            log = partition.replica.log
            start_offset = log.log_start_offset

            # This fails only after a storage error, which stops the broker.
            if not self._applier.try_to_apply(partition, answer, wall_ms, is_ahead_useful):
                return

            # The log has adopted the leader's later start, so its old segments can be deleted.
            if log.log_start_offset > start_offset:
                self._logs.deletions.moved_starts.add(partition.key)
                # DeleteRecords waits for the followers, so the new start is sent once it is saved.
                self._logs.save_log_start(log, partial(self._applier.send_again, partition.key))

        # The leader has created no session, so the next request must list all partitions again.
        if not response.session_id:
            session.begin()
