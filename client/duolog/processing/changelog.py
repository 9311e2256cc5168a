"""Creates and checks the changelog of a `Processor`, and restores state from it.

Partition n of the changelog holds the state of partition n of the inputs, so the state moves with
its partition. Source: the changelogs of Kafka Streams.
"""

from collections.abc import Collection
from contextlib import suppress

from duolog_protocol.errors import (
    ConfigError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from duolog_protocol.types import TopicPartition

from ..admin.admin import Admin
from ..brokers.cluster_client import check_topic
from ..brokers.pure.cluster_metadata import ClusterMetadata
from ..reading.range_reader import DEFAULT_TIMEOUT, RangeReader
from ..values import NewTopic
from .state import PartitionStore


class Changelog:
    """The changelog of one group, with the state of the partitions that this member has."""

    def __init__(self, group_id: str, inputs: tuple[str, ...]) -> None:
        self.topic = f"{group_id}-changelog"
        check_topic(self.topic)
        self._group_id = group_id
        self._inputs = inputs
        self._topic_id = ""
        self._partition_count = 0
        self.stores: dict[int, PartitionStore] = {}

    async def prepare(self, admin: Admin, reader: RangeReader) -> None:
        """Create the topic if the group is new, and check that it can keep the state."""
        _, partitions = await reader.look_up(self._inputs[0])
        self._partition_count = len(partitions)
        for name in self._inputs[1:]:
            await reader.look_up(name)
        self.check(reader.cluster.metadata)

        # The offsets come first, because another member may create the topic and commit just now.
        has_offsets = bool(await admin.list_consumer_group_offsets(self._group_id))
        if self.topic not in await admin.list_topics():
            if not has_offsets:
                configs = {"cleanup.policy": "compact"}
                with suppress(TopicAlreadyExistsError):
                    await admin.create_topics(
                        NewTopic(self.topic, len(partitions), -1, None, configs)
                    )
            elif not await self._appears(reader):
                raise ConfigError(
                    "group_id",
                    self._group_id,
                    f"has offsets, but its state in {self.topic!r} is missing: use a new group to "
                    "start over, or create that compacted topic to continue with empty state",
                )

        self._topic_id, _ = await reader.look_up(self.topic)
        self.check(reader.cluster.metadata)
        policy = (await admin.describe_configs(self.topic))[self.topic]["cleanup.policy"].value
        if policy != "compact":
            rule = f"of topic {self.topic!r} would delete state: set it to 'compact'"
            raise ConfigError("cleanup.policy", policy, rule)

    async def _appears(self, reader: RangeReader) -> bool:
        """A broker that has just started does not know its topics yet."""
        with suppress(UnknownTopicOrPartitionError):
            return bool(await reader.look_up(self.topic))
        return False

    def check(self, metadata: ClusterMetadata) -> None:
        """Raise ConfigError if a topic has changed, so that state and records no longer match."""
        for name in (*self._inputs, self.topic):
            count = len(metadata.topics[name].partitions) if metadata.id_of(name) else None
            if count not in (None, self._partition_count):
                raise ConfigError(
                    "topics",
                    self._inputs,
                    f"and their changelog need {self._partition_count} partitions each, because a "
                    f"key's state stays in its partition, but {name!r} has {count}: copy the "
                    "records into topics of one size, and use a new group",
                )
        if self._topic_id and metadata.id_of(self.topic) not in ("", self._topic_id):
            rule = f"has lost its state, because {self.topic!r} was deleted: use a new group"
            raise ConfigError("group_id", self._group_id, rule)

    def keep_only(self, numbers: Collection[int]) -> None:
        """Free the state of all other partitions."""
        self.stores = {number: self.stores[number] for number in numbers if number in self.stores}

    async def restore(self, reader: RangeReader, numbers: Collection[int]) -> None:
        """Read what was committed since these partitions' state was last current.

        The caller must know the group's offsets of these partitions. That look-up waits for the
        last transaction of their previous owner, which is the last one that can commit (KIP-447).
        """
        await reader.look_up(self.topic)
        self.check(reader.cluster.metadata)
        ranges = await reader.ranges([TopicPartition(self.topic, number) for number in numbers])
        for tp, offsets in ranges.items():
            store = self.stores.get(tp.partition)
            if store is None or not offsets.start <= store.changelog_end <= offsets.stop:
                self.stores[tp.partition] = PartitionStore()
            else:
                ranges[tp] = range(store.changelog_end, offsets.stop)

        async for records in reader.read(ranges, DEFAULT_TIMEOUT):
            self.stores[records[0].partition].on_restored(records)
        reader.start_at({})
