"""Tracks the offset below which each compacted log may remove tombstones: its *purge offset*.

The module `pure.purge_rules` explains the offset. This module also answers the compaction
reports of followers, which the module `compaction_reports` sends. An answer has the reported
partitions, and all others that have changed since the follower's last request.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

from duolog_protocol.broker import repair_messages as m
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, StorageError
from duolog_protocol.types import TopicPartition

from ..network.requests import Handler, RequestContext, route
from ..storage.log import Log
from ..storage.manager.log_manager import LogManager
from .pure.divergence import diverging_epoch
from .pure.purge_rules import CompactedLog, leader_purge_offset
from .replica import Replica
from .replica_table import ReplicaTable

MAX_PARTITIONS: Final = 500
"""Maximum number of partitions in a follower's compaction report. The leader's response may add as
many others."""
_USUAL_ROUNDS: Final = 4
"""Rounds of the cleaner after which the leader warns that a live replica delays the removal of
tombstones."""


def has_purge_offset(log: Log) -> bool:
    """Return whether a log is compacted now, or has been compacted in the past."""
    was_compacted = log.compactor.purge.offset > 0 or log.checkpoints.cleaned_offset > 0
    return log.config.compaction is not None or was_compacted


def offsets_of(log: Log) -> CompactedLog:
    """Return the offsets of a log that decide when its tombstones may be removed."""
    cleaned = log.checkpoints.cleaned_offset
    end = log.log_end_offset
    compacted = max(cleaned if cleaned <= end else 0, log.saved_start_offset)
    return CompactedLog(log.log_start_offset, end, compacted, log.compactor.purge.offset)


class _Reports:
    """The compaction progress that a partition's followers have reported in one leader epoch."""

    def __init__(self, leader_epoch: int) -> None:
        self.leader_epoch = leader_epoch
        self.compacted: dict[int, int] = {}
        self.held_ends: dict[int, int] = {}
        self.answered: dict[int, tuple[int, int]] = {}
        """The offsets last sent to each follower: the one below which tombstones may be removed,
        and the one up to which it should compact."""
        self.waited_rounds = 0


class PurgeOffsets:
    """Decides and stores the offset below which each compacted log may remove tombstones."""

    def __init__(self, table: ReplicaTable, logs: LogManager) -> None:
        self._table = table
        self._logs = logs
        self._led: dict[Replica, _Reports] = {}
        self._saving: set[Log] = set()
        self.on_work: Callable[[], None] = lambda: None
        """Called when a log may have become due for compaction."""
        self.handlers: dict[int, Handler] = route(m.REPORT_COMPACTION, self._on_report)

    @property
    def is_saving(self) -> bool:
        """Whether some log's limit for removing tombstones is being written to disk."""
        return bool(self._saving)

    def on_round(self) -> None:
        """Update each log's limit for removing tombstones, once per round of the cleaner.

        This applies changed replica assignments, and retries failed writes of the limit.
        """
        self._led = {
            replica: reports for replica, reports in self._led.items() if replica.state.is_leader
        }
        for replica in self._table.replicas.values():
            purge = replica.log.compactor.purge
            is_behind = purge.offset < replica.log.checkpoints.cleaned_offset
            if is_behind or purge.offset < purge.wanted_end or not purge.is_saved:
                self.update(replica)
                if purge.offset < purge.wanted_end and replica.state.is_leader:
                    self._reports(replica).waited_rounds += 1

    def update(self, replica: Replica) -> None:
        """Update the offset below which a log may remove tombstones, and save it if it changed.

        Only a leader computes the offset, from how far all replicas have compacted. A follower
        saves the one that it got from its leader.
        """
        log = replica.log
        followers = replica.state.followers
        if replica.state.is_leader:
            reports = self._reports(replica)
            purge = log.compactor.purge
            own = offsets_of(log)
            offset = leader_purge_offset(own, followers, reports.compacted)
            if offset > purge.offset:
                purge.lead(offset, compacted_offset=own.compacted_offset)
                reports.waited_rounds = 0

            held_ends = [reports.held_ends.get(broker_id, 0) for broker_id in followers]
            self.want(log, max([purge.held_end, *held_ends]))
        self.save(log)

    def want(self, log: Log, end_offset: int) -> None:
        """Request compaction of this log up to `end_offset`.

        Some replica of the partition has expired tombstones below that offset, and may remove them
        only once all replicas have compacted that far.
        """
        purge = log.compactor.purge
        is_new = end_offset > purge.wanted_end
        purge.want(end_offset)
        if is_new and end_offset > log.checkpoints.cleaned_offset:
            self.on_work()

    def save(self, log: Log) -> None:
        """Store a log's purge offset in the background, if it has changed.

        Compaction may remove tombstones and transaction markers only below this offset, and only
        once the offset is on disk.
        """
        purge = log.compactor.purge

        # A log has one write at a time. `deletions.is_stopped` means that the broker is stopping.
        if purge.is_saved or log in self._saving or log.offline or self._logs.deletions.is_stopped:
            return

        # This captures the present values, which the disk thread then writes.
        write = purge.saving()

        def store() -> None:
            # The directory of a closed log may belong to another log by now. An I/O error is
            # recorded so that the broker refuses its next start.
            if log.offline is None:
                with self._logs.failures.recording_failed_syncs():
                    write()

        def stored(_result: None, error: BaseException | None) -> None:
            self._saving.discard(log)
            if error is not None:
                self._logs.failures.on_background_error("checkpoint_failed", error)
                return
            self.save(log)  # the offset may have changed again during the write

            # Wake the cleaner if it may now remove the tombstones that it last had to keep.
            if purge.is_released:
                self.on_work()

        # A log that has never had a record may not have its files yet.
        try:
            log.create_files()
        except OSError as error:
            stored(None, error)
            return

        self._saving.add(log)
        with suppress(StorageError):  # raised if the thread is already closed
            self._logs.workers.upkeep.submit(store, stored)

    def waits(self) -> Iterator[tuple[TopicPartition, list[int]]]:
        """Yield each partition that cannot remove expired tombstones, with the brokers it awaits.

        A tombstone may be removed only once all replicas have compacted past it. This covers the
        partitions that this broker leads, because only a leader knows how far its followers have
        compacted.
        """
        image = self._table.image
        for replica, reports in self._led.items():
            purge = replica.log.compactor.purge
            state = image.partition(*replica.key)
            is_compacted = replica.state.is_leader and replica.config.is_compacted
            if state is None or not is_compacted or purge.wanted_end <= purge.offset:
                continue

            own = {self._table.broker_id: offsets_of(replica.log).compacted_offset}
            compacted = reports.compacted | own
            is_late = reports.waited_rounds > _USUAL_ROUNDS

            # The result is a warning for operators, so a running broker is named only after several
            # rounds of the cleaner, and not while it is copying a new replica.
            awaited = []
            for broker_id in state.replicas:
                if compacted.get(broker_id, 0) >= purge.wanted_end:
                    continue
                is_down = broker_id not in image.brokers
                is_slow = is_late and broker_id not in state.adding_replicas
                if is_down or is_slow:
                    awaited.append(broker_id)
            if awaited:
                yield replica.key, awaited

    def _reports(self, replica: Replica) -> _Reports:
        reports = self._led.get(replica)
        if reports is None or reports.leader_epoch != replica.state.leader_epoch:
            reports = self._led[replica] = _Reports(replica.state.leader_epoch)
        return reports

    def _on_report(
        self,
        context: RequestContext[m.ReportCompactionResponse],
        request: m.ReportCompactionRequest,
    ) -> None:
        follower = request.replica_id
        registered = self._table.image.brokers.get(follower)
        if registered is None or registered.epoch != request.replica_epoch:
            raise BrokerError(
                f"broker {follower} is not registered with broker epoch {request.replica_epoch}",
                KafkaErrorCode.STALE_BROKER_EPOCH,
            )

        answers = []
        for report in request.partitions:
            answer = self._record_report(follower, report)
            if answer is not None:
                answers.append(answer)
        changed = self._changed_for(follower)
        answers += [self._answer(follower, replica) for replica in changed[:MAX_PARTITIONS]]
        context.answer(m.ReportCompactionResponse(0, tuple(answers)))

    def _changed_for(self, follower: int) -> list[Replica]:
        """Return the replicas with compaction offsets that this follower hasn't been told yet."""
        changed = []
        for replica, reports in self._led.items():
            answered = reports.answered.get(follower)
            if answered is None or follower not in replica.state.followers:
                continue
            purge = replica.log.compactor.purge
            if answered != (purge.offset, purge.wanted_end):
                changed.append(replica)
        return changed

    def _record_report(
        self, follower: int, report: m.FollowerCompaction
    ) -> m.LeaderCompaction | None:
        """Record how far a follower has compacted a partition, and return the leader's response.

        Returns None unless this broker leads the partition in the report's leader epoch, and the
        sender is one of its followers.
        """
        replica = self._table.replicas.get((report.topic, report.partition))
        if replica is None or replica.topic_id != report.topic_id:
            return None
        is_same_epoch = report.leader_epoch == replica.state.leader_epoch
        has_valid_last_epoch = -1 <= report.last_epoch <= report.leader_epoch
        if not (follower in replica.state.followers and is_same_epoch and has_valid_last_epoch):
            return None

        # The offsets of a diverged log refer to other records, so they count as no progress. A
        # follower with a transaction still open below `stable_offset` concludes that it has missed
        # the marker. Sending 0 turns that check off until the logs agree.
        log = replica.log
        reports = self._reports(replica)
        epoch_end = log.end_offset_for_epoch(report.last_epoch)
        if diverging_epoch(report.end_offset, report.last_epoch, epoch_end, log.log_end_offset):
            reports.compacted[follower] = reports.held_ends[follower] = 0
            return self._answer(follower, replica)._replace(stable_offset=0)

        # Tombstones may be removed up to the lowest compacted offset of all replicas, which may now
        # rise. `held_end` is the end of the expired tombstones that this follower has to keep.
        reports.compacted[follower] = report.compacted_offset
        reports.held_ends[follower] = report.held_end
        self.update(replica)
        return self._answer(follower, replica)

    def _answer(self, follower: int, replica: Replica) -> m.LeaderCompaction:
        state = replica.state
        own = offsets_of(replica.log)
        wanted_end = replica.log.compactor.purge.wanted_end
        self._reports(replica).answered[follower] = own.purge_offset, wanted_end

        first_open = replica.producers.first_open_transaction_offset
        return m.LeaderCompaction(
            topic=replica.key.topic,
            topic_id=replica.topic_id,
            partition=replica.key.partition,
            leader_epoch=state.leader_epoch,
            compacted_offset=own.compacted_offset,
            purge_offset=own.purge_offset,
            wanted_end=wanted_end,
            stable_offset=min(
                own.purge_offset, own.end_offset if first_open is None else first_open
            ),
            committed_end=max(state.high_watermark, state.epoch_start_offset),
        )
