"""All replicas of this broker: opens and deletes them, and gives them their roles.

The metadata image decides. `replication` fetches for the followers, and writes the changes of the
ISR that the leaders decide.

No method awaits between reading and changing the state of a replica.

Source: Kafka `ReplicaManager`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Final, Protocol

from duolog_protocol.errors import (
    ConfigError,
    CorruptRecordError,
    DataDirectoryError,
    DiskFullError,
    LogOfflineError,
)
from duolog_protocol.types import LeaderAndEpoch, TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.disk import DiskExecutor, run_on_disk
from duolog_runtime.logs import Logger

from ...controller.leader_election import steady_members
from ...controller.metadata_image import (
    BrokerInfo,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from ...controller.planning import NO_STATE
from ...controller.topic_names import TRANSACTION_STATE
from ...partitions.partition import NO_LEADER, IsrChange
from ...partitions.producer_state import ProducerStates
from ...partitions.purgatory import Purgatory
from ...partitions.topic_config import Durability, TopicConfig
from ...storage.checkpoints import CheckpointFormatError
from ...storage.log import Log
from ...storage.log_types import NO_ROOM
from ..control_plane import OLDER_METADATA_ADVICE
from ..logs.log_manager import LogManager
from .follower_news import FollowerNews
from .isrs import Isrs
from .replica import Replica
from .replica_faults import ReplicaFaults
from .replica_table import ReplicaTable

_SLICE_PARTITIONS: Final = 100
"""Number of partitions that are opened, changed or deleted without a pause."""


class LeadershipListener(Protocol):
    """Callbacks for changes of the leadership of one topic, and for deleted topics."""

    def on_gained(self, partition: int, leader_epoch: int) -> None:
        """This broker has become the leader of the partition, or has a newer leader epoch."""
        ...

    def on_lost(self, partition: int) -> None:
        """This broker has stopped leading the partition."""
        ...

    def on_topics_deleted(self, topics: frozenset[str]) -> None:
        """Any topics of the cluster were deleted, not only the topic of this listener."""
        ...


class Replication(Protocol):
    """The connections to other brokers and to the control plane that replicas need."""

    def follow(self, replica: Replica) -> None:
        """Fetch from the leader in `replica.state.leader`, in a new leader epoch."""
        ...

    def unfollow(self, replica: Replica) -> None:
        """Stop fetching for a replica. Does nothing if it was not followed."""
        ...

    def on_brokers(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Learn the addresses of the registered brokers."""
        ...

    def write_isr(self, replica: Replica, change: IsrChange) -> None:
        """Write a change of the ISR, then call `Isrs.on_written`."""
        ...


class ReplicaRoles:
    """Applies metadata to replicas. `purgatory` has the requests that wait for a partition."""

    def __init__(
        self,
        table: ReplicaTable,
        logs: LogManager,
        disk: DiskExecutor,
        purgatory: Purgatory,
        topic_defaults: TopicConfig,
        *,
        isrs: Isrs,
        news: FollowerNews,
        replication: Replication | None,
        clock: Clock,
        log: Logger,
    ) -> None:
        """Without `replication`, no follower fetches."""
        self._table = table
        self._replicas = table.replicas
        self._isrs = isrs
        self._news = news
        self._replication = replication
        self._logs = logs
        self._disk = disk
        self._purgatory = purgatory
        self._topic_defaults = topic_defaults
        self._clock = clock
        self._log = log
        self.prepare: Callable[[MetadataImage], Awaitable[None]] | None = None
        """Called before an image is applied; it can still add listeners."""
        self._listeners: dict[str, LeadershipListener] = {}
        self._incomplete: set[str] = set()
        """Topics with partitions that could not be opened."""
        self._refused_configs: set[str] = set()
        """Topics with invalid settings, which another tool may have written. They are offline."""
        self.faults = ReplicaFaults(table, log)
        self.accepts_older_metadata = False
        """The setting `accept_older_metadata`."""
        self._strays_checked = False
        self._unpaced_count = 0

    def identify(self, broker_id: int) -> None:
        """Set the id of this broker, before the first image."""
        assert self._table.broker_id in {-1, broker_id}, (self._table.broker_id, broker_id)
        self._table.broker_id = broker_id

    def detach(self) -> None:
        """See DataPlane."""
        self._table.is_detached = True
        for replica in self._replicas.values():
            # A replica outside the ISR could be elected, and this leader would not notice that.
            if replica.state.followers and replica.config.unclean_leader_election_enable:
                self._resign(replica, LeaderAndEpoch(-1, replica.state.leader_epoch))

    def fence(self, reason: str) -> None:
        """See DataPlane."""
        self._table.fenced, self._table.is_detached = reason, False
        for replica in self._replicas.values():
            if replica.state.followers:
                self._resign(replica, LeaderAndEpoch(-1, replica.state.leader_epoch))

    def unfence(self, broker_epoch: int) -> None:
        """See DataPlane."""
        known = self._table.broker_epoch
        assert broker_epoch > known or self.accepts_older_metadata, (broker_epoch, known)
        self._table.broker_epoch = broker_epoch
        self._table.fenced = None
        if self._replication is not None:
            self._replication.on_brokers(
                self._table.image.brokers
            )  # the leaders need the new epoch

    def is_offline(self, topic: str) -> bool:
        """Return whether a topic has invalid settings or partitions that could not be opened."""
        is_unusable = any(key.topic == topic for key in self.faults.unusable)
        return is_unusable or topic in self._refused_configs or topic in self._incomplete

    def listen(self, topic: str, listener: LeadershipListener) -> None:
        """Register the listener of a topic, before the first image with that topic."""
        self._listeners[topic] = listener

    async def apply_image(self, image: MetadataImage) -> bool:
        """See DataPlane. Calls must not overlap. Raises StorageError."""
        if self.prepare is not None:
            await self.prepare(image)
        known, self._table.image = self._table.image, image
        self._unpaced_count = 0
        if not self._strays_checked:
            await self._put_strays_aside(image)
            damaged = await run_on_disk(self._disk, self._logs.damaged_partitions)
            self.faults.copying.update(damaged)
            self._strays_checked = True
        deleted = image.deleted_since(known)
        if deleted:
            await self._drop(
                [each.key for key, each in self._replicas.items() if key[0] in deleted]
            )
            for name in sorted(filter(self.is_offline, deleted)):
                await self._drop_unopened(known.topics[name], known.topics[name].partitions)
            for listener in self._listeners.values():
                listener.on_topics_deleted(deleted)
        complete = True
        faulty = await self._repair(image)
        for name, topic in image.topics.items():
            old = known.topics.get(name)
            if old is topic and name not in self._incomplete and name not in faulty:
                continue
            if await self._apply_topic(topic):
                self._incomplete.discard(name)
            else:
                self._incomplete.add(name)
                complete = False
        self._incomplete &= image.topics.keys()
        if image.brokers is not known.brokers and image.brokers != known.brokers:
            if self._replication is not None:
                self._replication.on_brokers(image.brokers)
            self._isrs.shrink_all()
        return complete

    async def _apply_topic(self, topic: TopicImage) -> bool:
        """Apply the image of one topic. Returns false if some partitions could not be opened."""
        mine: dict[TopicPartition, PartitionImage] = {}
        moved: list[TopicPartition] = []
        for number, partition in topic.partitions.items():
            key = TopicPartition(topic.name, number)
            if self._table.broker_id in partition.replicas:
                mine[key] = partition
            elif key in self._replicas:
                moved.append(key)
        await self._drop(moved)
        if self.is_offline(topic.name):
            others = [each for each in topic.partitions if (topic.name, each) not in mine]
            await self._drop_unopened(topic, others)
        if not mine:
            return True
        try:
            config = self._topic_defaults.with_overrides(topic.configs)
        except ConfigError as error:
            # The topic stays offline: with default settings, retention could delete its records.
            if topic.name not in self._refused_configs:
                self._refused_configs.add(topic.name)
                self._log.error("topic_config_refused", topic=topic.name, error=str(error))
            return True
        self._refused_configs.discard(topic.name)
        complete = True
        for keys in _slices(list(mine)):
            await self._pace(len(keys))
            missing = {
                key: mine[key]
                for key in keys
                if key not in self._replicas and key not in self.faults.unusable
            }
            complete = complete and await self._open(missing, topic.topic_id, config)
            self._apply_partitions(config, {key: mine[key] for key in keys})
        return complete

    async def _repair(self, image: MetadataImage) -> set[str]:
        """Take the next step with each faulty replica. Returns the topics that need new roles."""
        faults, me = self.faults, self._table.broker_id
        topics = {key.topic for key in (*faults.lost, *faults.unusable)}
        for key in sorted(faults.unusable):
            if key in self._replicas and self._replicas[key].log.offline:
                log = self._remove(key)
                assert log is not None, key
                await run_on_disk(self._disk, log.abandon)
        for key in sorted(faults.lost):
            replica, state = self._replicas.get(key), image.partition(*key)
            if replica is not None and self._replication is not None:
                self._replication.unfollow(replica)
            if state is None or not faults.is_reported(key):
                continue
            is_elected = state.leader_id == me and me in steady_members(state, image.brokers)
            if replica is not None and (is_elected or key not in faults.damaged):
                # The log is only too short, or an unclean election has chosen it.
                ends = {key: min(replica.log.log_end_offset, self._logs.high_watermark(key))}
                if await self._lower_high_watermarks(ends):
                    faults.unusable.discard(key)
                    del faults.lost[key]
            elif is_elected and len(image.brokers.keys() & state.replicas) > 1:
                del faults.lost[key]  # it cannot serve: the next registration ends its leadership
            elif me not in state.isr and state.leader_id in image.brokers:
                log = None if replica is None else self._remove(key)
                if await self._while_room([key], partial(self._logs.retire_damaged, log=log)):
                    faults.forget(key)
                    faults.copying.add(key)
        for key in sorted(faults.copying):
            state = image.partition(*key)
            if state is not None and me in state.isr and key not in faults.damaged:
                faults.copying.discard(key)
                await self._while_room([key], self._logs.delete_damaged)
                self._log.info("replica_repaired", topic=key.topic, partition=key.partition)
        return topics

    async def _pace(self, count: int) -> None:
        """Let requests run after each slice of partitions, which can be of several topics."""
        self._unpaced_count += count
        if self._unpaced_count > _SLICE_PARTITIONS:
            self._unpaced_count = count
            await asyncio.sleep(0)

    def _apply_partitions(
        self, config: TopicConfig, mine: Mapping[TopicPartition, PartitionImage]
    ) -> None:
        limited = cache(lambda factor: replace(config, min_insync_replicas=factor))
        for key, partition in mine.items():
            own, factor = config, len(partition.replicas) - len(partition.adding_replicas)
            if factor < config.min_insync_replicas:  # Kafka's `effectiveMinIsr`
                own = limited(factor)
            replica = self._replicas.get(key)
            if replica is not None and replica.config != own:
                replica.configure(own)
                self._logs.configure(replica.log, own)
        self._follow(mine)

    async def _open(
        self,
        partitions: Mapping[TopicPartition, PartitionImage],
        topic_id: str,
        config: TopicConfig,
    ) -> bool:
        """Open or create logs. Returns false if some could not be opened for lack of room."""
        opened: dict[TopicPartition, tuple[Log, ProducerStates]] = {}
        refused: dict[TopicPartition, Exception] = {}

        def open_one(key: TopicPartition) -> None:
            try:
                opened[key] = self._logs.open_or_create(key, topic_id, config)
            except (CorruptRecordError, CheckpointFormatError) as error:
                refused[key] = error

        complete = await self._while_room(list(partitions), open_one)
        for key, error in refused.items():
            self.faults.on_damaged(key, error, is_usable=False)
        shortened: dict[TopicPartition, int] = {}
        for key, (log, producers) in opened.items():
            self._logs.add(key, log)
            self._replicas[key] = self._replica(key, topic_id, log, producers, config)
            self._check_epoch(key, log, partitions[key])
            log.damage.on_found = partial(self._on_damaged, key, log)
            for error in log.damage.places.values():
                log.damage.report(error)
            if (high_watermark := self._logs.high_watermark(key)) <= log.log_end_offset:
                continue
            # With `durability=replicated`, the registration has the power failure already.
            if config.durability is Durability.FSYNC and len(partitions[key].replicas) > 1:
                self.faults.on_shortened(key, log.log_end_offset, high_watermark)
            else:
                shortened[key] = log.log_end_offset
        await self._lower_high_watermarks(shortened)
        return complete

    async def _lower_high_watermarks(self, ends: Mapping[TopicPartition, int]) -> bool:
        return await self._while_room([*ends][:1], lambda _: self._logs.lower_high_watermarks(ends))

    def _on_damaged(self, key: TopicPartition, log: Log, error: CorruptRecordError) -> None:
        self.faults.on_damaged(key, error, is_usable=log.offline is None)

    def _check_epoch(self, key: TopicPartition, log: Log, partition: PartitionImage) -> None:
        """Raise DataDirectoryError if a log has records of an election that zkserver lacks."""
        is_ahead = log.last_record_epoch > partition.leader_epoch
        if is_ahead and partition.partition_epoch != NO_STATE and not self.accepts_older_metadata:
            raise DataDirectoryError(
                f"{key.topic}-{key.partition} has records of leader epoch {log.last_record_epoch}, "
                f"but zkserver has epoch {partition.leader_epoch}: {OLDER_METADATA_ADVICE}"
            )

    def _follow(self, partitions: Mapping[TopicPartition, PartitionImage]) -> None:
        """Apply newer leader epochs and ISRs to the replicas."""
        self._update_isrs(partitions)
        for key, partition in partitions.items():
            replica = self._replicas.get(key)
            if replica is None or replica.log.offline:
                continue
            if replica.log.is_truncating:
                self._logs.deletions.after_truncation(
                    replica.log, partial(self._follow_later, key, partition)
                )
                continue
            is_ahead = replica.log.last_record_epoch > partition.leader_epoch
            if is_ahead or partition.leader_id < 0 <= partition.leader_epoch:
                self.faults.waiting.add(key)
            else:
                self.faults.waiting.discard(key)
            if (
                partition.leader_epoch > replica.state.leader_epoch
                and not is_ahead
                and not self._awaits_repair(key, partition)
                and not self._awaits_election(replica, partition)
            ):
                self._take_role(replica, partition)

    def _follow_later(self, key: TopicPartition, partition: PartitionImage) -> None:
        self._follow({key: partition})
        if key in self.faults.waiting:
            self.faults.on_changed()

    def _awaits_repair(self, key: TopicPartition, partition: PartitionImage) -> bool:
        """Whether a replica must neither lead nor fetch, because it could then join the ISR."""
        return partition.leader_id >= 0 and (key in self.faults.unusable or key in self.faults.lost)

    def _awaits_election(self, replica: Replica, partition: PartitionImage) -> bool:
        """Whether this broker has restarted since it was elected, and may have lost records.

        If it led the partition again in the same epoch, its followers could not notice that. The
        controller elects a leader in a new epoch.
        """
        if partition.leader_id != self._table.broker_id or len(partition.replicas) == 1:
            return False
        is_steady = self._table.broker_id in steady_members(partition, self._table.image.brokers)
        return not replica.state.is_leader and not is_steady

    def _update_isrs(self, partitions: Mapping[TopicPartition, PartitionImage]) -> None:
        """Apply newer partition epochs of the leader epochs in which this broker leads."""
        now_ms = self._clock.now_ms()
        for key, partition in partitions.items():
            replica = self._replicas.get(key)
            if replica is None or not replica.state.is_leader:
                continue
            state = replica.state
            if partition.leader_epoch != state.leader_epoch:
                continue
            epoch, has_eligible = partition.partition_epoch, bool(partition.eligible)
            if epoch > state.partition_epoch:
                state.has_eligible = has_eligible
                state.on_metadata(partition.replicas, partition.isr, epoch, now_ms)
                self._purgatory.on_changed(key)
            elif epoch == state.partition_epoch and state.on_eligible(has_eligible):
                self._purgatory.on_changed(key)

    async def _while_room(
        self, keys: list[TopicPartition], work: Callable[[TopicPartition], None]
    ) -> bool:
        """Do blocking work for each partition in the disk thread.

        Returns false, after the first failure, if there is no disk space or no file descriptor.
        """

        def work_for_all() -> tuple[TopicPartition, Exception] | None:
            for key in keys:
                try:
                    with self._logs.marking_failed_syncs():
                        work(key)
                except (DiskFullError, OSError) as error:
                    if isinstance(error, OSError) and error.errno not in NO_ROOM:
                        raise LogOfflineError(f"{key.topic}-{key.partition}: {error}") from error
                    return key, error
            return None

        failed = await run_on_disk(self._disk, work_for_all) if keys else None
        if failed is not None:
            key, error = failed
            self._log.warning("partition_not_opened", partition=key, error=str(error))
        return failed is None

    def _replica(
        self,
        key: TopicPartition,
        topic_id: str,
        log: Log,
        producers: ProducerStates,
        config: TopicConfig,
    ) -> Replica:
        return Replica(
            key,
            topic_id,
            log,
            producers,
            config,
            partial(self._purgatory.on_changed, key),
            self._logs.sync_soon,
            self._news.on_appended,
            self._logs.high_watermark(key),
            self._syncs_transactions,
        )

    def _syncs_transactions(self) -> bool:
        """Return whether the decisions of transactions are synced, and so must their batches be."""
        topic = self._table.image.topics.get(TRANSACTION_STATE)
        default = self._topic_defaults.durability.value
        durability = default if topic is None else topic.configs.get("durability", default)
        return durability != Durability.REPLICATED.value

    def _take_role(self, replica: Replica, partition: PartitionImage) -> None:
        leader = LeaderAndEpoch(partition.leader_id, partition.leader_epoch)
        log, has_led = replica.log, replica.state.is_leader
        replica.refusal = None
        if partition.leader_id == self._table.broker_id:
            if self._replication is not None:
                self._replication.unfollow(replica)
            log.assign_epoch(partition.leader_epoch)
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
            replica.sync_as_new_leader()
        else:
            replica.state.leave(leader)
            replica.unclean_epoch = partition.unclean_epoch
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
        self._purgatory.on_changed(replica.key)
        self._news.publish([replica.key])
        listener = self._listeners.get(replica.key.topic)
        if listener is None:
            return
        if partition.leader_id == self._table.broker_id:
            listener.on_gained(replica.key.partition, partition.leader_epoch)
        elif has_led:
            listener.on_lost(replica.key.partition)

    def _resign(self, replica: Replica, leader: LeaderAndEpoch) -> None:
        """End the role of a replica, and answer the requests that wait for it."""
        key, has_led = replica.key, replica.state.is_leader
        replica.state.leave(leader)
        self._purgatory.on_changed(key)
        self._news.publish([key])
        if has_led and key.topic in self._listeners:
            self._listeners[key.topic].on_lost(key.partition)

    async def _drop(self, keys: list[TopicPartition]) -> None:
        for some in _slices(keys):
            await self._drop_together(some)

    async def _drop_together(self, keys: list[TopicPartition]) -> None:
        """Delete replicas, with one write of the checkpoints for all of them."""
        logs = {key: self._remove(key) for key in keys}
        await self._while_room(sorted(self.faults.copying & {*keys}), self._logs.delete_damaged)
        for key in keys:
            self.faults.forget(key)
        await run_on_disk(self._disk, lambda: self._logs.delete(logs))
        for key in keys:
            self._log.info("partition_dropped", topic=key.topic, partition=key.partition)

    def _remove(self, key: TopicPartition) -> Log | None:
        """Remove a replica from memory, and return its log."""
        replica = self._replicas.pop(key)
        self._news.on_dropped(key)
        if self._replication is not None:
            self._replication.unfollow(replica)
        self._resign(replica, NO_LEADER)
        return self._logs.forget(key)

    async def _drop_unopened(self, topic: TopicImage, numbers: Iterable[int]) -> None:
        """Delete the directories of partitions that are deleted or moved, and have no open log."""
        keys = [TopicPartition(topic.name, each) for each in numbers]
        for key in keys:
            self.faults.forget(key)

        def delete() -> None:
            if found := [key for key in keys if self._logs.has_topic_id(key, topic.topic_id)]:
                self._logs.delete(dict.fromkeys(found))

        await run_on_disk(self._disk, delete)

    async def _put_strays_aside(self, image: MetadataImage) -> None:
        """Rename the directories of partitions that are not assigned to this broker.

        Deletes those that were reassigned to other brokers while this one was stopped.
        """

        def put_aside() -> None:
            strays: list[TopicPartition] = []
            for key in self._logs.partitions_on_disk():
                state = image.partition(*key)
                if key.topic in image.unreadable or (
                    state and self._table.broker_id in state.replicas
                ):
                    continue
                strays.append(key)
                is_moved = state and state.was_reassigned and not self.accepts_older_metadata
                if not (
                    is_moved and self._logs.has_topic_id(key, image.topics[key.topic].topic_id)
                ):
                    self._logs.put_aside(key)
            self._logs.delete(dict.fromkeys(strays))  # those that were not renamed
            self._logs.forget_checkpoints(strays)

        await run_on_disk(self._disk, put_aside)


def _slices(keys: list[TopicPartition]) -> list[list[TopicPartition]]:
    return [keys[at : at + _SLICE_PARTITIONS] for at in range(0, len(keys), _SLICE_PARTITIONS)]
