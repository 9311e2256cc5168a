"""The partitions that a `Consumer` reads, and how they follow its subscription and the metadata."""

from collections.abc import Iterable
from enum import Enum, auto

from duolog_protocol.broker.broker_messages import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP
from duolog_protocol.types import TopicPartition

from ..brokers.cluster_client import check_topic
from ..brokers.pure.cluster_metadata import ClusterMetadata
from .pure.active_partitions import ActivePartitions
from .pure.fetch_positions import PartitionPosition
from .pure.new_topic_offsets import NewTopicOffsets
from .pure.subscription import Subscription


class Origin(Enum):
    """The source of a consumer's partitions."""

    NOWHERE = auto()
    PROGRAM = auto()
    """The program has chosen them with `Consumer.assign`."""
    SUBSCRIPTION = auto()
    """The group assigns them. Without a group, they are all partitions of the topics."""


class Assignment:
    """The assigned partitions with their positions, and where a new partition starts."""

    def __init__(self, reset_timestamp: int | None, *, has_group: bool) -> None:
        self._reset_timestamp = reset_timestamp
        self.has_group = has_group
        self.origin = Origin.NOWHERE
        self.subscription = Subscription()
        self.states: dict[TopicPartition, PartitionPosition] = {}
        self.active = ActivePartitions(self.states)
        self._first_counts: dict[str, int] = {}
        """Number of partitions that each topic had when this consumer first saw it."""
        self._new_topics = NewTopicOffsets()
        self.was_used = False
        """The consumer has had topics or partitions, so having none is the program's choice."""
        self.is_changing = False
        """The group has not answered the program's last subscription yet."""
        self.kept_pauses: set[TopicPartition] = set()
        """The partitions that the program has paused since then."""
        self._revoked: dict[TopicPartition, PartitionPosition] = {}
        """The partitions that the running rebalance has removed, and may assign again."""

    def change(self, origin: Origin, subscription: Subscription) -> None:
        """Record the program's choice. Seeks and pauses end for the topics that it leaves."""
        self.origin, self.subscription = origin, subscription
        self.is_changing = self.has_group and origin is Origin.SUBSCRIPTION
        self.kept_pauses = {each for each in self.kept_pauses if subscription.wants(each.topic)}
        for state in (*self.states.values(), *self._revoked.values()):
            if origin is not Origin.PROGRAM and not subscription.wants(state.topic):
                state.progress.is_sought = False

    def forget_subscribed(self) -> None:
        """Drop the partitions of a subscription, which a new start must look up again."""
        if self.origin is Origin.SUBSCRIPTION:
            self.subscription.is_resolved = False
            self.states.clear()
            self.active.on_assignment_changed()

    def forget_deleted(self, topics: Iterable[str]) -> None:
        """Drop the partition counts of these topics. That of an idle one may still be needed."""
        for name in topics:
            self._first_counts.pop(name, None)

    def add(self, partition: TopicPartition) -> PartitionPosition:
        """Add a partition from the group. It keeps a seek that the rebalance has interrupted."""
        state = self.states[partition] = PartitionPosition(*partition)
        self.active.on_assignment_changed()
        state.is_paused = partition in self.kept_pauses
        old = self._revoked.pop(partition, None)
        if old is None or not old.progress.is_sought:
            state.wait_for_committed()
        elif old.position is None:
            state.reset(old.reset_timestamp)
        else:
            state.seek(old.position)
        state.progress.is_sought = not state.needs_committed
        return state

    def revoke(self, state: PartitionPosition) -> None:
        """Remove a partition for the group, unless the program has assigned it itself since."""
        state.drop_records()
        if self.states.get(state.topic_partition) is state:
            self._revoked[state.topic_partition] = self.states.pop(state.topic_partition)
            self.active.on_assignment_changed()

    def on_settled(self) -> None:
        """Record that the group has assigned partitions for the current subscription."""
        self.is_changing = False
        self.kept_pauses.clear()
        self._revoked.clear()

    def has_pending_seek(self, metadata: ClusterMetadata) -> bool:
        """Return whether a seek waits for a leader's answer, or for the return of its partition."""
        for tp, state in self.states.items():
            if state.position is None and state.progress.is_sought and state.error is None:
                has_no_leader = tp.topic in metadata.topics and metadata.leader_of(*tp) < 0
                if not has_no_leader:
                    return True
        return self.is_changing and any(x.progress.is_sought for x in self._revoked.values())

    def set_paused(self, partition: TopicPartition, is_paused: bool) -> None:
        """Pause or resume a partition, also for the time after the program's own rebalance."""
        if partition in self.states or partition not in self.kept_pauses:
            state = self.state(partition)
            state.is_paused = is_paused
            state.set_active(True)
            if is_paused:
                state.was_paused, state.awaited_refresh = True, 0
        if is_paused and self.is_changing:
            self.kept_pauses.add(partition)
        else:
            self.kept_pauses.discard(partition)

    def state(self, partition: TopicPartition) -> PartitionPosition:
        """Return the position of a partition. Raises ValueError if it is not assigned."""
        state = self.states.get(partition)
        if state is None:
            raise ValueError(f"{partition} is not assigned to this consumer")
        return state

    def require(self, partitions: Iterable[TopicPartition]) -> None:
        """Raise ValueError unless all these partitions are assigned."""
        if not all(map(self.states.__contains__, partitions)):
            for each in partitions:
                self.state(each)

    def replace(self, partitions: Iterable[TopicPartition]) -> list[PartitionPosition]:
        """Replace the partitions, and return the dropped ones. The others keep their position."""
        wanted = [TopicPartition(*each) for each in partitions]
        for topic, partition in wanted:
            if not topic or not 0 <= partition < 1 << 31:
                raise ValueError(f"invalid partition {partition} of topic {topic!r}")
            check_topic(topic)
        self.was_used |= bool(wanted)
        before = dict(self.states)
        self.states.clear()
        self.active.on_assignment_changed()
        for tp in wanted:
            known = before.get(tp)
            if known is None or known.is_held:
                known = PartitionPosition(*tp)
                if self.has_group:
                    known.wait_for_committed()
                else:
                    known.reset(self.reset_timestamp_of(tp))
            self.states[tp] = known

        dropped = [state for tp, state in before.items() if tp not in self.states]
        return [state for state in dropped if not state.is_held]  # the group takes those back

    def note_topics(self, metadata: ClusterMetadata, wall_ms: int) -> None:
        """Remember which topics and partitions exist, to recognize those that are added later."""
        self.was_used |= bool(self.subscription)
        self._new_topics.update(self.subscription, metadata, wall_ms)
        for name in filter(metadata.id_of, self.subscription.topics):
            self._first_counts.setdefault(name, len(metadata.topics[name].partitions))

        # The program can also assign a topic that doesn't exist yet, whose end is its beginning.
        for state in () if self.origin is Origin.SUBSCRIPTION else self.states.values():
            seeks_end = state.position is None and state.reset_timestamp == LATEST_TIMESTAMP
            if seeks_end and not state.topic_id and metadata.is_absent(state.topic):
                state.reset(EARLIEST_TIMESTAMP)

    def partitions_without_group(
        self, subscription: Subscription, metadata: ClusterMetadata
    ) -> set[TopicPartition]:
        """Return the partitions that a consumer without a group reads for a subscription."""
        # A broker that has just started lacks topics, whose positions must not get lost.
        missing = {name for name in subscription.names if not metadata.id_of(name)}
        kept = {each for each in self.states if each.topic in missing}
        return metadata.partitions_of(subscription.topics) | kept

    def is_undated(self, topic: str) -> bool:
        """See `NewTopicOffsets`."""
        return self._new_topics.is_undated(topic)

    def reset_timestamp_of(self, partition: TopicPartition) -> int | None:
        """Return where a partition without a position starts.

        A partition that was added while this consumer ran has only new records, so all are read.
        """
        if self._reset_timestamp != LATEST_TIMESTAMP:
            return self._reset_timestamp
        count = self._first_counts.get(partition.topic)
        if count is not None and partition.partition >= count:
            return EARLIEST_TIMESTAMP
        return self._new_topics.start_of(partition.topic)
