"""Runs the groups of all partitions of `__consumer_offsets` that this broker leads.

The package `kbroker.groups` makes the decisions. The module `coordinator_host` connects that
package to the partition's log and to the clock.

Source: Kafka `GroupCoordinator`, `GroupMetadataManager`.
"""

import random
from collections.abc import Callable, Iterator
from functools import partial
from uuid import UUID

from duolog_protocol.batches.markers import Marker
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ..coordinator.coordinator_host import CoordinatorHost, CoordinatorTopic, LedPartition
from ..coordinator.pure.replay import Replay
from ..settings.pure.group_settings import GroupSettings
from .pure.coordinator import MAX_NAME_BYTES, PartitionCoordinator
from .pure.offsets_topic_records import decode_record, stored_topic_id


class GroupCoordinator(CoordinatorHost[PartitionCoordinator]):
    """The host of the consumer groups of this broker."""

    subject = "group"

    def __init__(
        self,
        topic: CoordinatorTopic,
        settings: GroupSettings,
        *,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        check_interval_ms: int = 600_000,
    ) -> None:
        """`check_interval_ms` is the time between searches for expired offsets
        (`offsets.retention.check.interval.ms`)."""
        super().__init__(topic, clock=clock, log=log, check_interval_ms=check_interval_ms)
        self.settings = settings
        self._rng = rng

    def _new_coordinator(self, led: LedPartition[PartitionCoordinator]) -> PartitionCoordinator:
        return PartitionCoordinator(
            self.settings,
            self._timers,
            self._clock,
            new_uuid=self._new_uuid,
            log=self._log,
            on_decided=partial(self._append_soon, led),
            id_of=self._id_of,
            image=lambda: self.topic.image,
        )

    def _id_of(self, topic: str) -> bytes | None:
        topic_id = self.topic.id_of(topic)
        return None if topic_id is None else stored_topic_id(topic_id)

    def _new_uuid(self) -> str:
        return str(UUID(int=self._rng.getrandbits(128), version=4))

    async def _restore(self, led: LedPartition[PartitionCoordinator]) -> int:
        await self._load(led, Replay(led.coordinator.apply, decode_record))
        if not led.is_lost and led.coordinator.has_restored_orphans:
            # The previous coordinator may have known newer topics than this broker does.
            await self.topic.refresh_metadata()
            self._jobs.put_nowait(partial(self._clean_up_partition, led, frozenset()))
        return len(led.coordinator.groups)

    def find(
        self, group_id: str, *, may_be_unnamed: bool = False
    ) -> PartitionCoordinator | KafkaErrorCode:
        """Return the coordinator of a group, or the error if this broker cannot serve the group.

        The group with the empty name can have offsets but no members (`may_be_unnamed`).
        """
        if not (group_id or may_be_unnamed) or len(group_id.encode()) > MAX_NAME_BYTES:
            return KafkaErrorCode.INVALID_GROUP_ID
        return self.find_partition(self.partition_of(group_id))

    def end_transaction(
        self, partition: int, marker: Marker, on_written: Callable[[KafkaErrorCode], None]
    ) -> None:
        """Append a marker now. It commits or discards the pending offsets of its producer."""
        coordinator = self.find_partition(partition)
        if isinstance(coordinator, KafkaErrorCode):
            on_written(KafkaErrorCode.NOT_LEADER_OR_FOLLOWER)
        else:
            coordinator.writer.write_marker(marker, on_written)
            self.append_now(partition)

    def on_topics_deleted(self, topics: frozenset[str]) -> None:
        """Delete the committed offsets of these topics."""
        self._jobs.put_nowait(partial(self.clean_up, topics))

    async def clean_up(self, deleted_topics: frozenset[str] = frozenset()) -> None:
        """Delete expired offsets and the offsets of these deleted topics."""
        for led in list(self._led.values()):
            if led.loaded.is_set():
                await self._clean_up_partition(led, deleted_topics)
            elif deleted_topics:
                self._jobs.put_nowait(partial(self._clean_up_partition, led, deleted_topics))

    async def _clean_up_partition(
        self, led: LedPartition[PartitionCoordinator], deleted_topics: frozenset[str]
    ) -> None:
        def steps() -> Iterator[int]:
            may_expire = self.trusts_clock()
            for group in list(led.coordinator.groups.values()):
                led.coordinator.clean_up(group.group_id, deleted_topics, may_expire=may_expire)
                yield group.offsets.count

        await led.loaded.wait()
        if led.coordinator.groups:
            await self._next_turn()
            await self._sweep(steps())
