"""Changes where the partitions of a `Consumer` come from, and follows a subscription's topics."""

from collections.abc import Iterable

from duolog_protocol.types import TopicPartition

from ..arguments import Names, Partitions, listener_methods, names
from ..arguments import partitions as as_partitions
from ..brokers.cluster_client import check_topic
from ..values import ConsumerRebalanceListener
from .assignment import Origin
from .pure.subscription import Subscription
from .record_source import RecordSource
from .settings import ConsumerSettings


class Selection:
    """Serves `subscribe`, `assign` and `unsubscribe`. The `Assignment` has the resulting state."""

    def __init__(self, source: RecordSource, settings: ConsumerSettings) -> None:
        self._source = source
        self._assignment = source.assignment
        self._group_id = settings.group_id
        self.required_topics = settings.topics
        """The constructor's topics, which `start` awaits unless the program has replaced them."""
        self._listener: ConsumerRebalanceListener | None = None
        self._metadata_version = 0

    @property
    def _is_connected(self) -> bool:
        is_joined = not self._assignment.has_group or self._source.member is not None
        return self._source.life.is_running and is_joined

    def subscribe(
        self, topics: Names, pattern: str | None, listener: ConsumerRebalanceListener | None
    ) -> None:
        """Do the work of `Consumer.subscribe`."""
        listener_methods(listener)
        wanted = frozenset(names("topics", topics))
        if bool(wanted) == (pattern is not None):
            raise ValueError("subscribe needs either topics or a pattern")
        for each in wanted:
            check_topic(each)
        subscription = Subscription(wanted, pattern)
        self._source.life.check_not_stopped()
        self.required_topics, self._listener = (), listener
        self.change(Origin.SUBSCRIPTION, subscription)

    def assign(self, wanted: Partitions) -> None:
        """Do the work of `Consumer.assign`."""
        self._source.life.check_not_stopped()
        if self._group_id is not None and self._assignment.origin is Origin.SUBSCRIPTION:
            raise ValueError(
                f"group {self._group_id!r} assigns the partitions: call unsubscribe before assign"
            )
        self.change(Origin.PROGRAM, self._assignment.subscription, as_partitions(wanted))

    def unsubscribe(self) -> None:
        """Do the work of `Consumer.unsubscribe`."""
        self.required_topics = ()
        self.change(Origin.NOWHERE, Subscription())

    def change(
        self, origin: Origin, subscription: Subscription, partitions: Iterable[TopicPartition] = ()
    ) -> None:
        """Read other partitions. The old ones that don't stay are committed and dropped."""
        source, assignment, member = self._source, self._assignment, self._source.member
        was_subscribed = assignment.origin is Origin.SUBSCRIPTION
        is_subscribed = origin is Origin.SUBSCRIPTION
        old_partitions, old_names = set(assignment.states), assignment.subscription.names

        # A group takes its own partitions back. Without one, `_follow_topics` keeps positions.
        if member is None:
            is_replaced = assignment.has_group or not is_subscribed
        else:
            is_replaced = Origin.PROGRAM in (origin, assignment.origin)
        if is_replaced:
            self._replace(partitions)
        assignment.change(origin, subscription)
        new_topics = {each.topic for each in assignment.states.keys() - old_partitions}
        source.on_topics_chosen(new_topics | (subscription.names - old_names))

        if is_subscribed:
            self.apply()
        elif was_subscribed and origin is Origin.NOWHERE:
            if self._is_connected:
                source.cluster.follow((), all_topics=False)
                source.note_topics()
            if member is not None:
                member.subscribe(None)
        source.wake()

    def _replace(self, partitions: Iterable[TopicPartition]) -> None:
        dropped = self._assignment.replace(partitions)
        if self._source.member is not None:
            self._source.member.on_replaced(dropped)
        self._source.wake()

    def apply(self, *, is_fresh: bool = False) -> None:
        """Act on a subscription, once the consumer is connected. Its metadata may be fresh."""
        if self._assignment.origin is not Origin.SUBSCRIPTION or not self._is_connected:
            return
        if self._source.member is not None:
            self._source.member.use_listener(self._listener)
        subscription = self._assignment.subscription
        has_pattern = subscription.pattern is not None
        self._source.cluster.follow(subscription.names, all_topics=has_pattern, is_fresh=is_fresh)
        self._follow_topics()

    def _follow_topics(self) -> None:
        """Adapt the assignment to the metadata of the subscribed topics."""
        source, assignment = self._source, self._assignment
        subscription, metadata = assignment.subscription, source.cluster.metadata
        is_changed = subscription.resolve(metadata)
        source.note_topics()
        if not subscription.is_resolved:
            return
        if subscription.denied:
            source.changed.set()

        if source.member is None:
            partitions = assignment.partitions_without_group(subscription, metadata)
            if partitions != assignment.states.keys():
                self._replace(sorted(partitions))
        elif is_changed:
            source.member.subscribe(subscription.topics)
        else:
            source.member.on_metadata()

    def on_cluster_change(self) -> None:
        """Continue after a change of the metadata or of a connection."""
        source = self._source
        source.fetcher.wake()
        if source.cluster.failure is not None:
            source.changed.set()
        elif self._assignment.origin is Origin.SUBSCRIPTION and self._is_connected:
            if source.cluster.metadata.version != self._metadata_version:
                self._metadata_version = source.cluster.metadata.version
                self._follow_topics()
        else:
            source.note_topics()
