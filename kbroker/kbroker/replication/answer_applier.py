"""Applies fetch responses to a follower's logs: appends, truncates, repairs, or retries later.

The module `fetch_session` has already dropped the stale responses, and decides which offsets the
follower acknowledges. The module `truncation_rules` decides which records may be removed.

Source: Kafka `AbstractFetcherThread`, `ReplicaFetcherThread`.
"""

from collections.abc import Callable
from typing import Final

from duolog_protocol.batches.batch_headers import HEADER_BYTES, CorruptBatchError, read_header
from duolog_protocol.broker.broker_messages import EpochEndOffset, FetchPartitionResponse
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import DiskFullError, StorageError
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..network.pure.throttle import SLICE_MS
from ..storage.log_types import OutOfOrderAppendError
from ..storage.maintenance import LogJob
from ..storage.manager.log_manager import LogManager
from ..storage.repair.salvage import batch_at
from ..storage.repair.set_aside import Cause
from ..storage.truncation import Keep, truncate
from .followed_partition import FollowedPartition
from .pure.fetch_session import FetchSession, is_answer
from .pure.truncation_rules import (
    Doubt,
    FollowerLog,
    LostByLeader,
    PastElections,
    RefusedTruncation,
    on_divergence,
    on_leader_start,
    on_out_of_range,
)
from .replica import Replica

FIRST_BACKOFF_MS: Final = 20
"""Delay after a partition's first failed fetch, which doubles up to the maximum. It is short,
because a new leader often learns of its election a few ms later than its followers."""
MAX_AHEAD_BYTES: Final = 64 * 1024
"""Maximum size of a partition's fetched records after which the follower fetches again before they
are synced. Bulk traffic is limited by throughput, so more requests would only cost CPU time."""
_THROTTLED: Final = int(KafkaErrorCode.THROTTLING_QUOTA_EXCEEDED)
_OUT_OF_RANGE: Final = int(KafkaErrorCode.OFFSET_OUT_OF_RANGE)
_CAUSES: Final = {Doubt.UNCLEAN_ELECTION: Cause.DROPPED, Doubt.UNPROVEN_ELECTION: Cause.UNCONFIRMED}


class AnswerApplier:
    """Applies one leader's fetch responses to the logs of this broker's follower replicas."""

    def __init__(
        self,
        session: FetchSession[FollowedPartition],
        logs: LogManager,
        *,
        clock: Clock,
        log: Logger,
        on_ready: Callable[[], None],
        max_backoff_ms: int,
        check: Callable[[Replica], None] | None,
    ) -> None:
        """`on_ready` is called when the follower may be able to send another fetch.

        `check` gets each replica that must ask the leader whether it has missed tombstones.
        """
        self._session = session
        self._logs = logs
        self._clock = clock
        self._log = log
        self._on_ready = on_ready
        self._max_backoff_ms = max_backoff_ms
        self._check = check

    def send_again(self, key: TopicPartition) -> None:
        """Send a partition's offsets to the leader again, because its log has changed locally."""
        if (partition := self._session.partitions.get(key)) is not None:
            self._session.send_again(partition)
            self._on_ready()

    def try_to_apply(
        self,
        partition: FollowedPartition,
        answer: FetchPartitionResponse,
        wall_ms: int,
        is_ahead_useful: bool = False,
    ) -> bool:
        """Apply one partition's fetch response. Returns false after a fatal storage error."""
        try:
            self._apply(partition, answer, wall_ms, is_ahead_useful)
        except DiskFullError as error:
            # The leader's log start can free the space.
            partition.replica.follow_offsets(answer.high_watermark, answer.log_start_offset)
            self.delay(partition, str(error))
        except (CorruptBatchError, OutOfOrderAppendError) as error:
            self.delay(partition, str(error))
        except StorageError as error:
            self._logs.failures.halt(error)
            return False
        return True

    def _apply(
        self,
        partition: FollowedPartition,
        answer: FetchPartitionResponse,
        wall_ms: int,
        is_ahead_useful: bool,
    ) -> None:
        """Apply the leader's fetch response for one partition: append, truncate, or retry later."""
        replica = partition.replica
        key = replica.key
        log = replica.log
        records = answer.records
        code: int = answer.error_code
        high_watermark: int = answer.high_watermark
        leader_start: int = answer.log_start_offset
        partition.may_fetch_ahead = False

        # A follower normally deletes its records below the leader's log start.
        if leader_start > log.log_start_offset and self._protect(partition, leader_start):
            return

        # The leader's log can begin in the middle of a batch, and an empty log must then start at
        # that batch (KAFKA-6975).
        if log.log_start_offset == log.log_end_offset and len(records) >= HEADER_BYTES:
            base_offset = read_header(records, 0).base_offset
            if base_offset < log.log_end_offset:
                # The receive buffer may be reused before the truncation ends.
                detached = answer._replace(records=bytes(records))
                self._truncate(partition, base_offset, fully=True, then=detached)
                return

        # This follower's throttle was charged in advance, and is now corrected to the real size.
        # After a mere update of the high watermark (not `is_answer`), the records may still come.
        if partition.reserved_bytes and is_answer(answer):
            partition.settle_bytes(len(records))

        # The leader's own throttle has no quota left in this time slice.
        if code == _THROTTLED:
            partition.retry_at_ms = self._clock.now_ms() + SLICE_MS // 2
            return

        if code == _OUT_OF_RANGE and (fresh := on_out_of_range(_log_of(replica), leader_start)):
            self._log.warning(
                "replica_restarted",
                topic=key.topic,
                partition=key.partition,
                log_end_offset=log.log_end_offset,
                leader_log_start_offset=leader_start,
            )
            self._truncate(partition, fresh.offset, fully=True, doubt=fresh.doubt)
        elif code:
            self.delay(partition, KafkaErrorCode(code).name)
            if code == KafkaErrorCode.KAFKA_STORAGE_ERROR:
                # The leader cannot read this batch, but an old log kept on this broker may have it.
                self._patch(partition, answer)
            return
        elif answer.diverging_epoch is not None:
            self._on_diverged(partition, answer.diverging_epoch, leader_start)
            partition.is_behind = log.log_end_offset < high_watermark
            return
        elif self._logs.space.refusal and len(records) and key.topic not in INTERNAL_TOPICS:
            # The last free space is reserved for the internal topics.
            raise DiskFullError(self._logs.space.refusal)
        elif replica.append_as_follower(records, high_watermark, leader_start, wall_ms):
            # The append has reported that the log needs a sync.
            partition.start_sync()
            if is_ahead_useful and len(records) <= MAX_AHEAD_BYTES:
                partition.may_fetch_ahead = log.log_end_offset >= high_watermark

        # A compacted log pauses before it joins the ISR, to check with the leader that it has
        # missed no transaction marker.
        if replica.is_paused and self._check is not None:
            self._check(replica)
        partition.is_behind = log.log_end_offset < high_watermark
        partition.failures = 0
        partition.has_matched = True

        # The log now continues the leader's, or restarts where that one starts. So even if it is
        # empty, it need not ask whether the leader has older records.
        replica.is_start_proven = True

    def _protect(self, partition: FollowedPartition, leader_start: int) -> bool:
        """Save the records below the leader's log start if they must not be deleted, and say so."""
        replica = partition.replica
        decision = on_leader_start(
            _log_of(replica),
            _elections_of(replica),
            leader_start,
            has_matched=partition.has_matched,
        )
        if isinstance(decision, LostByLeader):
            if self._session.remove(replica.key):
                self._on_ready()
            replica.listener.on_outdated(
                replica.key, f"the leader has lost the records below offset {decision.end_offset}"
            )
        elif decision is not None:
            self._truncate(partition, decision.offset, fully=True, doubt=decision.doubt)
            self.send_again(replica.key)
        return decision is not None

    def _on_diverged(
        self, partition: FollowedPartition, leader: EpochEndOffset, leader_start: int
    ) -> None:
        """Truncate the log to where it agrees with the leader's, but protect committed records.

        `leader` has the leader's last epoch that is not newer than ours, with its end (KIP-101).
        """
        replica = partition.replica
        log = partition.replica.log

        # This is no real divergence: an empty log has fetched an impossible offset to learn where
        # the leader's log starts. If that is earlier, the log restarts there, or it would join the
        # ISR without the oldest records.
        if replica.must_compare_start:
            if leader_start < log.log_start_offset:
                self._truncate(partition, leader_start)
            else:
                replica.is_start_proven = True
            return

        known = log.end_offset_for_epoch(leader.leader_epoch)
        decision = on_divergence(_log_of(replica), _elections_of(replica), leader, known)
        if isinstance(decision, RefusedTruncation):
            self._refuse_truncation(partition, decision)
        else:
            self._truncate(partition, decision.offset, doubt=decision.doubt)

    def _patch(self, partition: FollowedPartition, failed: FetchPartitionResponse) -> None:
        """Look in this follower's former log for a batch that the leader cannot read; append it.

        A follower keeps its damaged log under another name while it fetches a new one. If the
        leader's log is damaged at a different offset, the former log can fill that gap. The next
        fetch checks that the leader has the same leader epoch at that offset.

        `failed` is the leader's answer with the storage error.
        """
        replica = partition.replica
        set_aside = self._logs.set_aside
        log = replica.log
        offset = replica.log.log_end_offset
        paths = [
            set_aside.path_of(damaged.name)
            for damaged in set_aside.copies.values()
            if damaged.cause is Cause.DAMAGED
            and damaged.is_of(replica.topic_id, replica.key.partition)
        ]

        # The leader repeats its error at each retry, but one search per offset is enough.
        if not paths or partition.patched_offset == offset:
            return
        partition.patched_offset = offset

        def read() -> bytes | None:
            return next(
                filter(None, (batch_at(set_aside.files, path, offset) for path in paths)), None
            )

        def append(batch: bytes | None, _error: BaseException | None) -> None:
            # The replica may have changed while the disk thread was reading.
            is_current = (
                self._session.partitions.get(replica.key) is partition
                and log.log_end_offset == offset
            )
            if not batch or not is_current or not log.is_available:
                return

            # The batch is applied as if the leader had sent it, so its epoch must not be newer than
            # the leader's. `send_again` then tells the leader the new fetch offset.
            is_known = read_header(batch).leader_epoch <= replica.state.leader_epoch
            response = failed._replace(error_code=0, records=batch)
            if is_known and self.try_to_apply(partition, response, self._clock.wall_ms()):
                self.send_again(replica.key)

        self._logs.workers.search.submit(read, append)

    def _refuse_truncation(self, partition: FollowedPartition, refused: RefusedTruncation) -> None:
        """Refuse to truncate committed records that the leader lacks, and log an error.

        The follower stops fetching the partition until the next leader epoch.
        """
        replica = partition.replica
        state = partition.replica.state
        replica.refusal = (
            f"its leader, broker {state.leader.leader_id}, lacks the acknowledged records from "
            f"offset {refused.offset} to {refused.committed_end - 1}"
        )
        topic, number = replica.key
        self._log.error("truncation_refused", topic=topic, partition=number, reason=replica.refusal)

    def _truncate(
        self,
        partition: FollowedPartition,
        offset: int,
        *,
        fully: bool = False,
        doubt: Doubt | None = None,
        then: FetchPartitionResponse | None = None,
    ) -> None:
        """Start to truncate a follower's log in the background, while other partitions fetch.

        `fully` empties the log and restarts it at `offset`. With `doubt`, the removed records are
        saved in another directory. `then` is a fetch response to apply after the truncation.
        """
        log = partition.replica.log
        state = partition.replica.state
        key = partition.replica.key

        # Another job may be using the log's files.
        if obstacle := log.maintenance.obstacle(LogJob.TRUNCATION):
            self.delay(partition, obstacle)  # the leader will repeat its answer
            return
        old_end_offset = log.log_end_offset
        high_watermark = state.high_watermark

        def on_truncated() -> None:
            """Resume fetching (`_on_ready`) after the attempt to truncate the log to `offset`."""
            # The high watermark must stay within the log's new bounds.
            state.on_truncated(log.log_start_offset, log.log_end_offset)

            # The leader may have removed tombstones from the part that must now be fetched again,
            # so `_check` pauses a compacted log until it has asked. This applies only if the
            # partition is still followed, and no answer of the leader (`then`) is waiting.
            if (
                self._check is not None
                and then is None
                and self._session.partitions.get(key) is partition
            ):
                self._check(partition.replica)

            # A truncation has to write checkpoints, so a full disk leaves the log unchanged.
            if log.log_end_offset > offset or (fully and log.log_start_offset < offset):
                self.delay(partition, "the disk has no space for a truncation")
                self._on_ready()
                return

            if not fully:
                self._log.info(
                    "replica_truncated",
                    topic=key.topic,
                    partition=key.partition,
                    log_end_offset=log.log_end_offset,
                    before=old_end_offset,
                    high_watermark=high_watermark,
                )

            # Applying the waiting answer fails only on a storage error, which stops the broker.
            if then is None or self.try_to_apply(partition, then, self._clock.wall_ms()):
                self._on_ready()

        # Requests run between the steps of the truncation, so the high watermark is lowered first:
        # it must never be beyond the end of the log.
        state.on_truncated(min(log.log_start_offset, offset), min(old_end_offset, offset))
        keep = None if doubt is None else Keep(self._logs.set_aside, _CAUSES[doubt])
        self._logs.deletions.truncate(
            log, truncate(log, offset, fully=fully, keep=keep), on_truncated
        )

    def delay(self, partition: FollowedPartition, why: str) -> None:
        """Fetch a partition again after a delay, which grows with each consecutive error."""
        delay_ms = min(FIRST_BACKOFF_MS << min(partition.failures, 10), self._max_backoff_ms)
        partition.failures += 1
        partition.retry_at_ms = self._clock.now_ms() + delay_ms
        key = partition.replica.key
        if partition.failures == 4:  # the first errors are usual after an election
            self._log.info(
                "replica_fetch_delayed", topic=key.topic, partition=key.partition, reason=why
            )


def _log_of(replica: Replica) -> FollowerLog:
    log = replica.log
    return FollowerLog(
        start_offset=log.log_start_offset,
        end_offset=log.log_end_offset,
        high_watermark=replica.state.high_watermark,
        cleaned_offset=log.checkpoints.cleaned_offset,
        is_compacted=log.config.compaction is not None,
        last_epoch=log.last_record_epoch,
        epoch_at=log.epochs.epoch_for_offset,
    )


def _elections_of(replica: Replica) -> PastElections:
    metadata = replica.metadata
    return PastElections(metadata.unclean_epoch, metadata.unproven_epoch, metadata.lost_below)
