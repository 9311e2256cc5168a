"""Decides what a start does with a topic that exists, but differs from its description. No I/O.

A start applies a difference that can neither delete records nor move keys, and refuses any other.
It compares only the numbers and settings that the description names.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.errors import Error
from duolog_protocol.remedies import topic_change

if TYPE_CHECKING:
    from duolog import NewTopic

_LIMITS: Final = ("retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms")
"""Settings whose lower values delete records sooner. A negative value means unlimited."""


class TopicConflictError(Error):
    """A topic differs from its description in a way that a start must not change."""


class StoredTopic(NamedTuple):
    """A topic as the cluster has it."""

    partitions_count: int
    replicas_counts: frozenset[int]
    """Of its partitions."""
    settings: Mapping[str, str]
    """The effective values."""


class TopicDifferences:
    """What must change in a stored topic so that it fits its description."""

    def __init__(self, wanted: NewTopic, stored: StoredTopic) -> None:
        """Raises ConfigError for an invalid setting."""
        self._wanted = wanted
        self._stored = stored
        self.partitions_count = 0
        """The new number of partitions; 0 if it stays."""
        if wanted.num_partitions not in (-1, stored.partitions_count):
            self.partitions_count = wanted.num_partitions
        self._has_other_replicas = wanted.replication_factor not in (-1, *stored.replicas_counts)
        self.settings = _changed_settings(wanted.topic_configs or {}, stored.settings)

    @property
    def needs_empty_topic(self) -> bool:
        """Whether a change could delete records or move keys."""
        return bool(self.partitions_count) or any(map(self._may_delete, self.settings))

    def _may_delete(self, name: str) -> bool:
        if name not in _LIMITS:
            return name == "cleanup.policy"
        new, old = int(self.settings[name]), int(self._stored.settings[name])
        return new >= 0 and (old < 0 or new < old)

    def require_harmless(self, *, has_records: bool) -> None:
        """Raise TopicConflictError, with the remedies, unless a start may apply all changes."""
        wanted, stored = self._wanted, self._stored
        if 0 < self.partitions_count < stored.partitions_count:
            raise TopicConflictError(
                f"the topic {wanted.name} has {stored.partitions_count} partitions, not "
                f"{self.partitions_count}, and partitions cannot be removed: ask for "
                f"{wanted.name}:{stored.partitions_count}"
            )

        facts: list[str] = []
        options: list[object] = []
        if self.partitions_count and has_records:
            facts.append(f"partitions={stored.partitions_count}")
            options += ["-p", self.partitions_count]
        if self._has_other_replicas:
            facts.append(f"replicas={max(stored.replicas_counts)}")
            options += ["-r", wanted.replication_factor]
        for name, value in self.settings.items():
            if has_records and self._may_delete(name):
                facts.append(f"{name}={stored.settings[name]}")
                options += ["-c", f"{name}={value}"]
        if facts:
            raise TopicConflictError(
                f"the topic {wanted.name} exists with {', '.join(facts)}, and a start makes no "
                "change that can delete or move records. Ask for what the topic has, or start "
                f"without naming it and run {topic_change(wanted.name, *options)}"
            )


def _changed_settings(wanted: Mapping[str, object], stored: Mapping[str, str]) -> dict[str, str]:
    """Return the wanted settings that have another meaning than the stored ones."""
    if not wanted:
        return {}
    from kbroker.metadata.setting_types import elements, text_of
    from kbroker.metadata.topic_rules.topic_config import TopicConfig

    def meaning(name: str, text: str) -> set[str]:
        canonical = TopicConfig().with_values({name: text}).as_texts()[name]
        return set(elements(canonical))  # the order of a list doesn't matter

    texts = {name: text_of(value) for name, value in wanted.items()}
    return {
        name: text
        for name, text in texts.items()
        if meaning(name, text) != meaning(name, stored[name])
    }
