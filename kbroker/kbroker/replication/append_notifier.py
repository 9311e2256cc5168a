"""Wakes the waiting fetches of followers, once for all appends of a turn of the event loop."""

from collections.abc import Callable, Collection, Hashable
from typing import Any, Protocol

from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock

from .pure.purgatory import Purgatory
from .replica import Replica
from .replica_table import ReplicaTable


def appended_key(key: Any) -> Hashable:
    """Return the purgatory key that followers' fetches watch for appends to a partition."""
    return key, "appended"


class AppendListener(Protocol):
    """A holder of fetch sessions that is told when partitions change or are deleted."""

    def on_partitions_changed(self, keys: Collection[TopicPartition]) -> None:
        """Handle partitions that have new records, or whose leader has changed."""
        ...

    def on_dropped(self, key: TopicPartition) -> None:
        """The log of the partition is deleted."""
        ...


class AppendNotifier:
    """Collects the partitions with new records, and notifies the fetches that wait for them."""

    def __init__(
        self,
        table: ReplicaTable,
        purgatory: Purgatory,
        clock: Clock,
        defer: Callable[[Callable[[], None]], None],
    ) -> None:
        self._replicas: dict[Any, Replica] = table.replicas
        self._purgatory = purgatory
        self._clock = clock
        self._defer = defer
        self._listeners: list[AppendListener] = []
        self._appended: dict[TopicPartition, None] = {}

    def listen(self, listener: AppendListener) -> None:
        """Add a listener."""
        self._listeners.append(listener)

    def on_appended(self, key: TopicPartition) -> None:
        """Wake the followers' fetches of a partition, at the end of this turn of the event loop."""
        self._replicas[key].state.on_appended(self._clock.now_ms())
        is_first = not self._appended
        self._appended[key] = None
        if is_first:
            self._defer(self._publish_appends)

    def _publish_appends(self) -> None:
        appended = self._appended
        self._appended = {}
        self.publish(appended)

    def publish(self, keys: Collection[TopicPartition]) -> None:
        """Answer the waiting fetches of these partitions now."""
        for key in keys:
            self._purgatory.on_changed(appended_key(key))
        for listener in self._listeners:
            listener.on_partitions_changed(keys)

    def on_dropped(self, key: TopicPartition) -> None:
        """Notify the listeners of a deleted log."""
        for listener in self._listeners:
            listener.on_dropped(key)
