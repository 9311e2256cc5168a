"""Applies new cluster metadata: opens and closes replicas, and makes them leaders or followers.

This module neither fetches records for the follower replicas, nor writes the ISR changes of the
leader replicas. It leaves both to the interface `Replication`, which the module `links` implements.
The package `repair` deals with damaged logs.

No method awaits between reading and changing the state of a replica.

Source: Kafka `ReplicaManager`.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from enum import Enum, auto
from functools import cache, partial
from itertools import groupby
from typing import Protocol

from duolog_protocol.broker.min_isr import effective_min_isr
from duolog_protocol.errors import (
    ConfigError,
    CorruptRecordError,
    DataDirectoryError,
    DiskFullError,
    LogOfflineError,
)
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import LeaderAndEpoch, TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk.executor import DiskExecutor, run_on_disk
from duolog_runtime.logs import Logger

from ..controller.control_plane import OLDER_METADATA_ADVICE
from ..controller.pure.leader_election import isr_with_current_epoch
from ..controller.pure.lifecycle import BrokerLifecycle, BrokerStage
from ..controller.pure.planning import NO_STATE
from ..metadata.metadata_image import BrokerInfo, MetadataImage, PartitionImage, TopicImage
from ..metadata.topic_rules.topic_config import TopicConfig
from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..storage.directory.text_files import CheckpointFormatError
from ..storage.log import Log
from ..storage.manager.log_manager import LogManager, OpenedLog
from .append_notifier import AppendNotifier
from .isrs import Isrs
from .partition_work import SLICE_PARTITIONS, PartitionWork, slices
from .pure.partition import NO_LEADER, IsrChange
from .pure.purgatory import Purgatory
from .pure.replica_health import LogDefect
from .purge_offsets import has_purge_offset
from .repair.log_repairs import LogRepairs, RepairLinks
from .repair.replacements import Replacements
from .repair.replica_faults import ReplicaFaults
from .replica import Replica
from .replica_events import ReplicaEvents
from .replica_table import ReplicaTable, config_of
from .unassigned_logs import Closed, UnassignedLogs, facts_of


class _Obstacle(Enum):
    """Why partitions of a topic are not open."""

    NO_ROOM = auto()
    INVALID_SETTINGS = auto()
    """The topic's settings in zkserver are invalid, perhaps because another tool wrote them."""


class _Assigned(NamedTuple):
    """The metadata of a partition that has a replica on this broker."""

    state: PartitionImage
    topic_id: str
    config: TopicConfig


class LeadershipListener(Protocol):
    """Callbacks for changes of the leadership of one topic, and for deleted topics."""

    def on_gained(self, partition: int, leader_epoch: int) -> None:
        """This broker has become the leader of the partition, or has a newer leader epoch."""
        ...

    def on_lost(self, partition: int) -> None:
        """This broker has stopped leading the partition."""
        ...

    def on_topics_deleted(self, topics: frozenset[str]) -> None:
        """Handle the deletion of topics, which can be any topics of the cluster."""
        ...


class Replication(RepairLinks, Protocol):
    """What replicas need from the network: fetching from leaders, and writing ISR changes."""

    def follow(self, replica: Replica) -> None:
        """Fetch from the leader in `replica.state.leader`, in a new leader epoch."""
        ...

    def on_brokers(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Learn the addresses of the registered brokers."""
        ...

    def write_isr(self, replica: Replica, change: IsrChange) -> None:
        """Start to write an ISR change to zkserver. `Isrs.on_written` gets the result."""
        ...


class ReplicaRoles:
    """Opens and closes replicas, and makes them leaders or followers, as the metadata says."""

    def __init__(
        self,
        table: ReplicaTable,
        logs: LogManager,
        disk: DiskExecutor,
        purgatory: Purgatory,
        topic_defaults: TopicConfig,
        *,
        isrs: Isrs,
        notifier: AppendNotifier,
        faults: ReplicaFaults,
        replication: Replication | None,
        accepts_older_metadata: bool,
        lowers_min_isr: bool,
        clock: Clock,
        log: Logger,
    ) -> None:
        """If `replication` is None, followers never fetch from their leaders."""
        self._table = table
        self._replicas = table.replicas
        self._lowers_min_isr = lowers_min_isr
        """Whether `min.insync.replicas` is capped at the replication factor, as in Kafka's
        `effectiveMinIsr`. False if the broker is pinned to a release that did not do so."""
        self._isrs = isrs
        self._notifier = notifier
        self._replication = replication
        self._logs = logs
        self._disk = disk
        self._purgatory = purgatory
        self._topic_defaults = topic_defaults
        self._clock = clock
        self._log = log

        self._listeners: dict[str, LeadershipListener] = {}
        self.on_start_moved: Callable[[TopicPartition, int], None] = lambda _key, _offset: None
        """Called with the new log start offset of a replica."""
        self._obstacles: dict[str, _Obstacle] = {}
        self._stuck: set[TopicPartition] = set()
        """See `UnassignedLogs.stuck`. These partitions stay closed, and each image retries them."""
        self.undeleted_ids: frozenset[str | None] = frozenset()
        """See DataPlane."""

        self._faults = faults
        self._work = PartitionWork(disk, logs.failures, log)
        self._replacements = Replacements(
            table, logs, work=self._work, faults=faults, remove=self._remove, log=log
        )
        self._repairs = LogRepairs(
            table,
            logs,
            disk,
            work=self._work,
            faults=faults,
            replacements=self._replacements,
            replication=replication,
            remove=self._remove,
        )
        self._events = ReplicaEvents(
            table, notifier, faults, self._replacements, topic_defaults, clock=clock
        )

        self._accepts_older_metadata = accepts_older_metadata
        self._is_disk_checked = False
        self._unpaced_count = 0

    def identify(self, broker_id: int) -> None:
        """Set the id of this broker, before any cluster metadata is applied."""
        assert self._table.broker_id in {-1, broker_id}, (self._table.broker_id, broker_id)
        self._table.broker_id = broker_id

    def on_lifecycle(self, lifecycle: BrokerLifecycle) -> None:
        """Apply a change of this broker's registration, such as the loss of its session.

        A fenced broker stops leading the partitions that have followers.
        """
        previous_epoch = self._table.lifecycle.broker_epoch
        self._table.lifecycle = lifecycle
        if lifecycle.stage is BrokerStage.SERVING:
            is_newer = lifecycle.broker_epoch > previous_epoch
            assert is_newer or self._accepts_older_metadata, (lifecycle, previous_epoch)
            if self._replication is not None:  # the leaders need the new broker epoch
                self._replication.on_brokers(self._table.image.brokers)
            return

        for replica in self._replicas.values():
            # Without a session, a leader would not notice an unclean election of another replica.
            may_stay = (
                lifecycle.refusal is None and not replica.config.unclean_leader_election_enable
            )
            if replica.state.followers and not may_stay:
                self._resign(replica, LeaderAndEpoch(-1, replica.state.leader_epoch))

    def is_offline(self, topic: str) -> bool:
        """Return whether a topic has invalid settings or partitions that could not be opened."""
        if topic in self._obstacles or any(key.topic == topic for key in self._stuck):
            return True
        healths = (health for key, health in self._faults.healths.items() if key.topic == topic)
        return any(LogDefect.NO_LOG in health.defects for health in healths)

    def listen(self, topic: str, listener: LeadershipListener) -> None:
        """Register a listener for a topic's leadership, before the topic's metadata is applied."""
        self._listeners[topic] = listener

    async def apply_image(self, image: MetadataImage) -> bool:
        """Open, close and repair replicas, and set their roles, to match new cluster metadata.

        Calls must not overlap. Returns false if some logs could not be opened or deleted for lack
        of room (disk space or file descriptors); the next call retries them. Raises StorageError.
        """
        try:
            with self._logs.failures.recording_failed_syncs():
                return await self._apply_image(image)
        except OSError as error:
            # The next image would be compared with this one, and skip the rest of its changes.
            raise LogOfflineError(f"{self._logs.directory}: {error}") from error

    async def _apply_image(self, image: MetadataImage) -> bool:
        previous = self._table.image
        self._table.image = image
        self._unpaced_count = 0  # partitions handled since requests last had a turn

        # Old logs go first, because a new topic may have the name of a deleted one.
        stuck_topics = {key.topic for key in self._stuck}
        unassigned = await self._release(previous, image)
        if deleted := image.deleted_since(previous):
            for listener in self._listeners.values():
                listener.on_topics_deleted(deleted)

        # Repairs depend on who leads and who is in sync. They can close a damaged log, or a
        # compacted one that must be fetched again, and return the topics to reopen below.
        self._replacements.on_image()
        repaired = await self._repairs.perform_due()
        repaired |= await self._replacements.start_due()

        # Images share their unchanged topics, which need no work unless their logs must be opened
        # again.
        assigned: dict[TopicPartition, _Assigned] = {}
        for name, topic in image.topics.items():
            lacks_room = self._obstacles.get(name) is _Obstacle.NO_ROOM
            may_open = lacks_room or name in repaired or name in stuck_topics
            if previous.topics.get(name) is not topic or may_open:
                assigned |= self._assigned_of(topic)

            # Working in slices lets requests run in between.
            if len(assigned) >= SLICE_PARTITIONS:
                await self._apply_assigned(assigned, unassigned)
                assigned = {}
        await self._apply_assigned(assigned, unassigned)

        # The reasons why a topic could not be opened are dropped when the topic is deleted.
        self._obstacles = {
            name: obstacle for name, obstacle in self._obstacles.items() if name in image.topics
        }

        # The registered brokers have changed. Fetchers need their leaders' new addresses, and a
        # follower that has restarted leaves the ISRs, because it may have lost records.
        if image.brokers is not previous.brokers and image.brokers != previous.brokers:
            if self._replication is not None:
                self._replication.on_brokers(image.brokers)
            self._isrs.shrink_all()
        return unassigned.is_complete and _Obstacle.NO_ROOM not in self._obstacles.values()

    def _assigned_of(self, topic: TopicImage) -> dict[TopicPartition, _Assigned]:
        """Return this broker's partitions of a topic; none if its settings are invalid."""
        local = {
            TopicPartition(topic.name, number): partition
            for number, partition in topic.partitions.items()
            if self._table.broker_id in partition.replicas
        }

        try:
            config = config_of(topic, self._topic_defaults) if local else self._topic_defaults
        except ConfigError as error:
            # The topic stays offline: with default settings, retention could delete its records.
            if self._obstacles.get(topic.name) is not _Obstacle.INVALID_SETTINGS:
                self._obstacles[topic.name] = _Obstacle.INVALID_SETTINGS
                self._log.error("topic_config_refused", topic=topic.name, error=str(error))
            return {}

        self._obstacles.pop(topic.name, None)
        return {key: _Assigned(state, topic.topic_id, config) for key, state in local.items()}

    async def _apply_assigned(
        self, assigned: Mapping[TopicPartition, _Assigned], unassigned: UnassignedLogs
    ) -> None:
        """Open the assigned logs, and make each a leader or a follower, in groups of partitions.

        Small topics share a group, and thus its disk syncs.
        """
        if not unassigned.is_complete:
            blocked = filter(unassigned.is_waiting, assigned.keys() - self._replicas.keys())
            self._obstacles |= {key.topic: _Obstacle.NO_ROOM for key in blocked}

        for keys in slices(list(assigned)):
            await self._pace(len(keys))
            await self._open_missing(keys, assigned)

            if winners := self._replacements.winners(keys):
                if not await self._replacements.put_back(winners):
                    self._obstacles |= {key.topic: _Obstacle.NO_ROOM for key in winners}
                await self._open_missing(winners, assigned)

            for _, group in groupby(keys, lambda key: key.topic):
                of_topic = list(group)
                states = {key: assigned[key].state for key in of_topic}
                self._apply_partitions(assigned[of_topic[0]].config, states)

    async def _open_missing(
        self, keys: list[TopicPartition], assigned: Mapping[TopicPartition, _Assigned]
    ) -> None:
        """Open the logs that aren't open. If disk space runs out for a topic, skip that topic."""
        while missing := {key: assigned[key] for key in keys if self._should_open(key)}:
            if await self._open(missing):
                return
            failed = next(filter(self._should_open, missing))
            self._obstacles[failed.topic] = _Obstacle.NO_ROOM

    def _should_open(self, key: TopicPartition) -> bool:
        if key in self._replicas or key in self._stuck or key.topic in self._obstacles:
            return False
        return LogDefect.NO_LOG not in self._faults.health(key).defects

    async def _pace(self, count: int) -> None:
        """Yield to client requests whenever enough partitions have been handled in a row."""
        self._unpaced_count += count
        if self._unpaced_count > SLICE_PARTITIONS:
            self._unpaced_count = count
            await asyncio.sleep(0)

    def _apply_partitions(
        self, config: TopicConfig, partitions: Mapping[TopicPartition, PartitionImage]
    ) -> None:
        with_min_isr = cache(lambda min_isr: replace(config, min_insync_replicas=min_isr))
        for key, partition in partitions.items():
            effective = config
            min_isr = effective_min_isr(config.min_insync_replicas, partition.replicas_count)
            # Unlike Kafka, a small cluster creates its internal topics with fewer replicas.
            if not self._lowers_min_isr and key.topic not in INTERNAL_TOPICS:
                min_isr = max(min_isr, config.min_insync_replicas)
            if min_isr != config.min_insync_replicas:
                effective = with_min_isr(min_isr)

            replica = self._replicas.get(key)
            if replica is None:
                continue
            replica.log.compactor.purge.on_assigned(partition.replicas)
            if replica.config != effective:
                replica.configure(effective)
                self._logs.configure(replica.log, effective)
        self._update_roles(partitions)

    async def _open(self, partitions: Mapping[TopicPartition, _Assigned]) -> bool:
        """Open or create the logs of assigned partitions, and add replicas without a role yet.

        Returns false if it had to stop because disk space or file descriptors ran out.
        """
        opened: dict[TopicPartition, OpenedLog] = {}
        refused: dict[TopicPartition, Exception] = {}

        def open_one(key: TopicPartition) -> None:
            state, topic_id, config = partitions[key]

            # If other replicas can supply the rest, a damaged log opens up to its readable end.
            has_others = len(state.replicas) > 1
            try:
                opened[key] = self._logs.open_or_create(
                    key, topic_id, config, has_others=has_others
                )
            except (CorruptRecordError, CheckpointFormatError) as error:
                refused[key] = error

        # The logs open in the disk thread, and their syncs run together at the end of the block.
        # Requests cannot see them until they are added below.
        async with self._logs.opening_syncs.together():
            has_room = await self._work.while_room(list(partitions), open_one)

        # A corrupt log is queued for repair, and does not keep the others from opening.
        for key, error in refused.items():
            self._faults.on_found(key, LogDefect.NO_LOG, error)
        for key, opened_log in opened.items():
            log = opened_log.log
            state, topic_id, config = partitions[key]

            # Removing a tombstone must wait for the other replicas, if there are any.
            log.compactor.purge.on_assigned(state.replicas)
            self._logs.add(key, log)
            self._replicas[key] = self._new_replica(key, topic_id, opened_log, config)

            # Records of an epoch that zkserver does not know stop the broker. Defects that the
            # recovery has found are queued for repair.
            self._check_epoch(key, log, state)
            self._repairs.on_opened(key, opened_log, state, config)

        # A log that has lost its end but needs no repair gets a lower checkpointed high watermark.
        await self._repairs.accept_short_logs(opened)
        return has_room

    def _check_epoch(self, key: TopicPartition, log: Log, partition: PartitionImage) -> None:
        """Raise DataDirectoryError if a log has a newer leader epoch than zkserver knows."""
        is_ahead = log.last_record_epoch > partition.leader_epoch
        if is_ahead and partition.partition_epoch != NO_STATE and not self._accepts_older_metadata:
            raise DataDirectoryError(
                f"{key.topic}-{key.partition} has records of leader epoch {log.last_record_epoch}, "
                f"but zkserver has epoch {partition.leader_epoch}. Either this log is damaged "
                '(see "A damaged leader epoch" in docs/reference/rare-failures.md), or '
                f"{OLDER_METADATA_ADVICE}"
            )

    def _update_roles(self, partitions: Mapping[TopicPartition, PartitionImage]) -> None:
        """Make replicas leaders or followers in newer leader epochs, and apply changed ISRs."""
        self._update_isrs(partitions)
        for key, partition in partitions.items():
            replica = self._replicas.get(key)

            # For a partition that has lost its leader, `note_election` makes the broker report its
            # log end, or that it has no log, so that the controller can elect the best replica.
            is_leaderless = partition.leader_id < 0 <= partition.leader_epoch
            if replica is None or replica.log.offline:
                self._faults.note_election(key, is_awaited=is_leaderless)
                continue

            # A role begins at the end of the log, which a running truncation is still changing.
            if replica.log.is_truncating:
                self._logs.deletions.after_truncation(
                    replica.log, partial(self._update_role_later, key, partition)
                )
                continue

            # A log with records of a newer epoch shows that the metadata is outdated, as after a
            # restore of zkserver. It takes no role, and reports its end for a new election.
            is_ahead = replica.log.last_record_epoch > partition.leader_epoch
            self._faults.note_election(key, is_awaited=is_ahead or is_leaderless)

            # An unusable log takes no role before its repair. A leader that has restarted since its
            # election may have lost records, so it waits to be elected in a new epoch.
            # `_skip_lost_offsets` comes last because it changes the log: a new leader continues
            # after any offsets that it has lost, so that none is reused. A full disk prevents that.
            if (
                partition.leader_epoch > replica.state.leader_epoch
                and not is_ahead
                and not self._awaits_repair(key, partition)
                and not self._awaits_election(replica, partition)
                and self._skip_lost_offsets(replica, partition)
            ):
                self._take_role(replica, partition)

    def _skip_lost_offsets(self, replica: Replica, partition: PartitionImage) -> bool:
        """If a new leader's log has lost its newest records, move its end past their offsets.

        This keeps the offsets from being reused. Returns false if the disk is full.
        """
        if partition.leader_id != self._table.broker_id:
            return True
        topic, number = replica.key
        try:
            skipped = self._logs.lost_offsets.skip(
                replica.log, replica.topic_id, number, partition.leader_epoch, self._clock.wall_ms()
            )
        except DiskFullError:
            self._obstacles[topic] = _Obstacle.NO_ROOM
            return False

        if skipped:
            text = f"the offsets {skipped[0]} to {skipped[-1]} are lost, and will not be reused"
            self._table.shortened.setdefault(replica.key, text)
            self._log.warning("offsets_skipped", topic=topic, partition=number, reason=text)
        return True

    def _update_role_later(self, key: TopicPartition, partition: PartitionImage) -> None:
        self._update_roles({key: partition})
        self._faults.report_soon(key)

    def _awaits_repair(self, key: TopicPartition, partition: PartitionImage) -> bool:
        """Whether a replica's log is so defective that it must not lead or fetch until repaired."""
        return partition.leader_id >= 0 and not self._faults.health(key).may_take_role

    def _awaits_election(self, replica: Replica, partition: PartitionImage) -> bool:
        """Whether this broker has restarted since it was elected, and may have lost records.

        If it led the partition again in the same epoch, its followers could not notice that. The
        controller elects a leader in a new epoch.
        """
        if partition.leader_id != self._table.broker_id or len(partition.replicas) == 1:
            return False
        has_current_epoch = self._table.broker_id in isr_with_current_epoch(
            partition, self._table.image.brokers
        )
        return not replica.state.is_leader and not has_current_epoch

    def _update_isrs(self, partitions: Mapping[TopicPartition, PartitionImage]) -> None:
        """Apply ISR changes from the metadata to the partitions that this broker still leads."""
        now_ms = self._clock.now_ms()
        for key, partition in partitions.items():
            replica = self._replicas.get(key)
            if replica is None or not replica.state.is_leader:
                continue
            state = replica.state
            if partition.leader_epoch != state.leader_epoch:
                continue

            epoch = partition.partition_epoch
            has_eligible = bool(partition.eligible)
            if epoch > state.partition_epoch:
                state.has_eligible = has_eligible
                state.on_metadata(partition.replicas, partition.isr, epoch, now_ms)
                self._purgatory.on_changed(key)
            elif epoch == state.partition_epoch and state.on_eligible(has_eligible):
                self._purgatory.on_changed(key)

    def _new_replica(
        self,
        key: TopicPartition,
        topic_id: str,
        opened: OpenedLog,
        config: TopicConfig,
    ) -> Replica:
        opened.log.watch_start(partial(self._report_start, key, opened.log))
        replica = Replica(
            key,
            topic_id,
            opened.log,
            opened.producers,
            config,
            high_watermark=self._logs.high_watermark(key),
            purgatory=self._purgatory,
            group_commit=self._logs.syncs,
            listener=self._events,
        )
        ceiling = self._logs.lost_offsets.ceiling(topic_id, key.partition)
        replica.ceiling = max(replica.ceiling, ceiling)
        return replica

    def _report_start(self, key: TopicPartition, log: Log) -> None:
        self._purgatory.on_changed(key)
        self.on_start_moved(key, log.log_start_offset)

    def _take_role(self, replica: Replica, partition: PartitionImage) -> None:
        """Make a replica the leader or a follower in a new leader epoch."""
        leader = LeaderAndEpoch(partition.leader_id, partition.leader_epoch)
        log = replica.log
        has_led = replica.state.is_leader

        # A follower's refusal to truncate committed records holds only for one leader epoch.
        replica.refusal = None

        if partition.leader_id == self._table.broker_id:
            if self._replication is not None:
                self._replication.unfollow(replica)
            log.assign_epoch(partition.leader_epoch)

            # Compaction may remove tombstones below the purge offset. An unfinished copy can have
            # inherited one beyond its end, which must not cover the records it now appends.
            log.compactor.purge.lower(log.log_end_offset)

            # A compacted log from before an unclean election is fetched again when it next follows.
            # A leader's log is the valid one, so it is marked as exempt from that.
            if has_purge_offset(log):
                log.compactor.purge.on_matched(partition.unclean_epoch)

            # Eligible leader replicas (KIP-966) are outside the ISR but must have all committed
            # records, so the high watermark stands still while there are any.
            replica.state.has_eligible = bool(partition.eligible)
            replica.state.lead(
                leader,
                partition.isr,
                replica.stored_end_offset,
                replicas=partition.replicas,
                partition_epoch=partition.partition_epoch,
                log_end_offset=log.log_end_offset,
                now_ms=self._clock.now_ms(),
            )

            # Unsynced records from the time as a follower would hold the high watermark back.
            replica.sync_as_new_leader()
        else:
            replica.state.leave(leader)
            replica.metadata = partition

            # An empty follower normally truncates back to the leader's log start, to fetch the
            # older records. One that is in the ISR or eligible, and has kept its log, skips that:
            # it has the leader's history, and its end must not go back while it can be elected.
            replica.is_start_proven = self._faults.is_candidate(replica.key, partition)
            if self._replication is not None:
                self._replication.follow(replica)

        self._log.info(
            "leadership_changed",
            topic=replica.key.topic,
            partition=replica.key.partition,
            leader_id=partition.leader_id,
            leader_epoch=partition.leader_epoch,
            log_end_offset=log.log_end_offset,
        )

        # Waiting requests may now need an error or a redirect. `publish` wakes those of followers.
        self._purgatory.on_changed(replica.key)
        self._notifier.publish([replica.key])

        # Coordinators load or drop their state with the leadership of their internal topic.
        listener = self._listeners.get(replica.key.topic)
        if listener is None:
            return
        if partition.leader_id == self._table.broker_id:
            listener.on_gained(replica.key.partition, partition.leader_epoch)
        elif has_led:
            listener.on_lost(replica.key.partition)

    def _resign(self, replica: Replica, leader: LeaderAndEpoch) -> None:
        """Make a replica stop leading, and answer the requests that wait for it."""
        key = replica.key
        has_led = replica.state.is_leader
        replica.state.leave(leader)
        self._purgatory.on_changed(key)
        self._notifier.publish([key])
        if has_led and key.topic in self._listeners:
            self._listeners[key.topic].on_lost(key.partition)

    async def _release(self, previous: MetadataImage, image: MetadataImage) -> UnassignedLogs:
        """Dispose of the logs that are no longer assigned to this broker.

        Records are deleted only if the controller has ordered that. Other logs are set aside:
        renamed, and kept for an operator.
        """
        unassigned = UnassignedLogs(
            self._logs,
            image,
            self._table.broker_id,
            accepts_older_metadata=self._accepts_older_metadata,
            log=self._log,
        )

        if self._logs.leftovers.paths and self._is_disk_checked:  # else `scan` does this
            await run_on_disk(self._disk, unassigned.clean_up)

        taken_away = dict.fromkeys([*self._taken_away(previous, image), *sorted(self._stuck)])
        for keys in slices(list(taken_away)):
            # `release` decides from facts such as a log's topic id and last epoch. `_close` takes
            # them from an open replica, and `release` reads those of the others from their files.
            unopened = [key for key in keys if key not in self._replicas]
            closed = {key: self._close(key, previous) for key in keys if key in self._replicas}

            # Known defects and warnings about lost records leave with the replica.
            for key in keys:
                self._faults.forget(key)
                self._table.shortened.pop(key, None)

            await run_on_disk(self._disk, partial(unassigned.release, closed, unopened))

        # Comparing two images misses partitions that moved away while this broker was down, or
        # while their topic's znodes were invalid (`unreadable`). Scanning the disk finds those,
        # and the logs for which an earlier round had no room.
        if not self._is_disk_checked or previous.unreadable - image.unreadable:
            await run_on_disk(self._disk, partial(unassigned.scan, set(self._replicas)))

        # Deleting a topic also deletes the records that were set aside from it earlier.
        if names := unassigned.ordered_copies():
            await run_on_disk(self._disk, partial(unassigned.delete_copies, names))

        self._is_disk_checked = unassigned.is_complete
        self._stuck = unassigned.stuck
        self.undeleted_ids = unassigned.undeleted_ids()
        return unassigned

    def _taken_away(
        self, previous: MetadataImage, image: MetadataImage
    ) -> Iterator[TopicPartition]:
        """Yield the partitions that the new metadata no longer assigns to this broker."""
        own_id = self._table.broker_id
        for name, old in previous.topics.items():
            if (new := image.topics.get(name)) is old or name in image.unreadable:
                continue
            states = new.partitions if new and new.topic_id == old.topic_id else {}
            for number, before in old.partitions.items():
                is_kept = number in states and own_id in states[number].replicas
                if own_id in before.replicas and not is_kept:
                    yield TopicPartition(name, number)

    def _close(self, key: TopicPartition, previous: MetadataImage) -> Closed:
        isr = previous.topics[key.topic].partitions[key.partition].isr
        facts = facts_of(
            self._replicas[key],
            self._logs.directory_id,
            was_in_sync=self._table.broker_id in isr,
            is_outdated=LogDefect.OUTDATED in self._faults.health(key).defects,
        )
        return facts, self._remove(key)

    def _remove(self, key: TopicPartition) -> Log | None:
        """Remove a replica from memory, and return its log."""
        replica = self._replicas.pop(key)
        if handover := self._table.handovers.pop(key, None):
            handover.on_replica_removed()
        self._notifier.on_dropped(key)
        if self._replication is not None:
            self._replication.unfollow(replica)
        self._resign(replica, NO_LEADER)
        return self._logs.forget(key)
