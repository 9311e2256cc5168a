"""Where a consumer with `auto_offset_reset="latest"` starts in a topic that appears later.

A topic that was just created must be read from its beginning, but an old one that an ACL has
revealed must not be replayed. Kafka's protocol doesn't tell a topic's age. A broker does say that a
named topic doesn't exist, which proves that it is new when it appears. In all other cases the
timestamps of the records decide.
"""

import re
from typing import Final

from duolog_protocol.broker.broker_messages import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP

from ...brokers.pure.cluster_metadata import ClusterMetadata
from .subscription import Subscription

MARGIN_MS: Final = 60_000
"""A record can seem this much older than its topic, if its producer waited or has a slow clock."""


class NewTopicOffsets:
    """Chooses the start of each subscribed topic that was missing from the metadata."""

    def __init__(self) -> None:
        self._subscription = Subscription()
        self._subscribed_ms = 0
        self._starts: dict[str, int] = {}
        """The timestamp to look up for each of these topics."""
        self._seen: set[str] = set()
        """The subscribed topics that the metadata has had."""
        self._listing_count = 0
        self._listed_pattern: re.Pattern[str] | None = None
        """The pattern that was subscribed when the last list of all topics arrived."""
        self._listed_topics: frozenset[str] = frozenset()
        self._unlisted_start = 0
        """The timestamp for a topic that matches this pattern, but was missing from that list."""
        self._earlier_topics: frozenset[str] | None = None
        """The last list of all topics before a new pattern, until the first one after it."""
        self._undated: set[str] = set()
        """The topics that appeared between these two lists."""

    def start_of(self, topic: str) -> int:
        """Return a time in ms, EARLIEST_TIMESTAMP, or LATEST_TIMESTAMP for any other topic."""
        if self._was_unlisted(topic):
            return self._unlisted_start
        if topic in self._starts:
            return self._starts[topic]
        return self._subscribed_ms + 1 if self.is_undated(topic) else LATEST_TIMESTAMP

    def is_undated(self, topic: str) -> bool:
        """Return whether a topic can be older or newer than the pattern that has added it.

        Its records count as new if their timestamps lie between the subscription and now.
        """
        if self._was_unlisted(topic) or topic in self._starts:
            return False
        if topic in self._undated or self._earlier_topics is None:
            return topic in self._undated
        return topic not in self._earlier_topics and topic not in self._seen

    def update(self, subscription: Subscription, metadata: ClusterMetadata, wall_ms: int) -> None:
        """Follow a change of the subscription or of the metadata."""
        before = self._subscription
        self._subscription = subscription
        if (subscription.names, subscription.pattern) != (before.names, before.pattern):
            self._subscribed_ms = wall_ms
            # An earlier list doesn't show which topics are missing now.
            self._listing_count = metadata.listing_count
            self._note_earlier_topics(metadata)

        recent_ms = max(self._subscribed_ms, wall_ms - MARGIN_MS, 0)
        if subscription.pattern is None:
            self._listed_pattern = None
            self._note_missing_names(metadata, recent_ms)
        elif subscription.is_resolved:
            self._note_new_matches(metadata, recent_ms)

        self._seen.update(filter(metadata.id_of, subscription.topics))
        self._seen &= subscription.topics
        self._undated &= subscription.topics
        for name in self._starts.keys() - subscription.topics:
            del self._starts[name]

    def _note_earlier_topics(self, metadata: ClusterMetadata) -> None:
        self._undated.clear()
        self._earlier_topics = None
        if self._subscription.pattern is not None and metadata.has_all_topics:
            self._earlier_topics = frozenset(filter(metadata.id_of, metadata.topics))

    def _note_missing_names(self, metadata: ClusterMetadata, recent_ms: int) -> None:
        for name in self._subscription.names:
            is_missing = name in metadata.topics and not metadata.id_of(name)
            if not is_missing or self.start_of(name) == EARLIEST_TIMESTAMP:
                continue
            # A broker with old metadata can lack a topic that this consumer has already seen.
            is_new = metadata.is_absent(name) and name not in self._seen
            self._starts[name] = EARLIEST_TIMESTAMP if is_new else recent_ms

    def _note_new_matches(self, metadata: ClusterMetadata, recent_ms: int) -> None:
        for name in filter(self._was_unlisted, self._subscription.topics):
            self._starts[name] = self._unlisted_start
        self._undated.update(filter(self.is_undated, self._subscription.topics))

        # A response about some topics doesn't show that the others are still missing.
        if metadata.listing_count != self._listing_count:
            self._earlier_topics = None
            self._listing_count = metadata.listing_count
            self._listed_pattern = self._subscription.pattern
            self._listed_topics = self._subscription.topics
            self._unlisted_start = recent_ms

    def _was_unlisted(self, topic: str) -> bool:
        if self._listed_pattern is None or topic in self._listed_topics or topic in self._seen:
            return False
        return self._listed_pattern.match(topic) is not None
