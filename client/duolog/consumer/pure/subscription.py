"""The topics that a consumer wants to read, by name or by pattern."""

import re
from collections.abc import Iterable

from ...brokers.pure.cluster_metadata import ClusterMetadata


class Subscription:
    """One subscription, and the topics to which it has last resolved. An empty one is false."""

    def __init__(self, names: Iterable[str] = (), pattern: str | None = None) -> None:
        self.names = frozenset(names)
        self.pattern = None if pattern is None else re.compile(pattern)
        self.topics = self.names
        """The names, or the topics that match the pattern."""
        self.is_resolved = False
        self.denied: list[str] = []
        """Topics that the last metadata has refused, until a call reports them."""

    def __bool__(self) -> bool:
        return bool(self.names) or self.pattern is not None

    def wants(self, topic: str) -> bool:
        """Return whether the names have a topic, or the pattern matches it."""
        return topic in self.names or bool(self.pattern and self.pattern.match(topic))

    def resolve(self, metadata: ClusterMetadata) -> bool:
        """Follow the metadata. Returns whether `topics` is new.

        A pattern needs the metadata of all topics, and is not resolved before.
        """
        before = self.topics if self.is_resolved else None
        if self.pattern is not None:
            if not metadata.has_all_topics:
                return False
            self.topics = metadata.matching_topics(self.pattern)
        self.denied, self.is_resolved = metadata.denied(self.topics), True
        return self.topics != before
