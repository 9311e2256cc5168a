"""Decides how far a broker may trust its own defaults and clock when it deletes records. No I/O.

Each registration has the broker's defaults of retention and compaction, and the offset of its
clock. If the brokers differ, none of them can know which one is right, so the values that keep the
most records apply. The module also decides which topics are compacted early.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_protocol.remedies import duolog
from duolog_protocol.tuples import NamedTuple

from ...metadata.topic_rules.topic_config import TopicConfig, own_value
from ...metadata.topic_rules.topic_names import INTERNAL_SEGMENT_BYTES, INTERNAL_TOPICS

PAUSED: Final = "log.cleanup.paused"
RESUME_COMMAND: Final = duolog(
    "cluster settings", "-c", f"{PAUSED}=false", risk="retention then deletes old records"
)
MAX_SKEW_MS: Final = 300_000
"""Two clocks agree if they differ by at most this time."""
KEEP_ALL: Final = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "delete.retention.ms": str(2**63 - 1),
    "min.compaction.lag.ms": str(2**63 - 1),
}
"""The topic settings that decide about deletions, with values that delete nothing."""


class Allowance(NamedTuple):
    """The deletions in one topic on which all brokers agree; -1 means unlimited."""

    retention_ms: int = -1
    retention_bytes: int = -1
    may_compact: bool = False


def cleanup_defaults(defaults: TopicConfig) -> dict[str, str]:
    """Return the defaults that a broker publishes."""
    texts = defaults.as_texts()
    return {name: texts[name] for name in KEEP_ALL}


def allowance(
    own: TopicConfig, overridden: Collection[str], others: Iterable[Mapping[str, str]]
) -> Allowance:
    """Return what retention and compaction may remove from a topic on this broker.

    Brokers can have different defaults, and none knows which are right, so the values that keep the
    most records apply. `own` has the topic's settings here, and `others` has the defaults of the
    other brokers. `overridden` names the settings that the topic sets itself.
    """
    # Work out the settings that this topic would have on each of the other brokers.
    configs = [own]
    for defaults in others:
        inherited = {name: value for name, value in defaults.items() if name not in overridden}
        try:
            configs.append(own.with_values(inherited))
        except ConfigError:
            return Allowance()  # a default that this release cannot read permits nothing

    # Any broker can become a replica, so only what all of them would remove may be removed.
    # Compaction uses our own settings, so no broker may want to keep tombstones or records longer.
    may_compact = all(
        config.is_compacted
        and config.delete_retention_ms <= own.delete_retention_ms
        and config.min_compaction_lag_ms <= own.min_compaction_lag_ms
        for config in configs
    )

    # Retention deletes nothing unless all brokers enable it, and then the largest limits apply.
    if not all(config.has_retention for config in configs):
        return Allowance(may_compact=may_compact)
    return Allowance(
        _widest([config.retention_ms for config in configs]),
        _widest([config.retention_bytes for config in configs]),
        may_compact,
    )


def _widest(limits: list[int]) -> int:
    return -1 if min(limits) < 0 else max(limits)


def is_compacted_early(topic: str, overrides: Mapping[str, str]) -> bool:
    """Return whether the segments of a topic may end before they are full or old.

    That holds for the internal topics, unless an operator has set the size or age of their
    segments. The broker creates these topics with an explicit `segment.bytes`, as Kafka does.
    """
    size_bytes = own_value(overrides, "segment.bytes", INTERNAL_SEGMENT_BYTES)
    has_own_size = size_bytes != INTERNAL_SEGMENT_BYTES
    return topic in INTERNAL_TOPICS and not has_own_size and "segment.ms" not in overrides


def clock_leads(own_offset_ms: int, offsets_ms: Mapping[str, int]) -> dict[str, int]:
    """Return by how much this broker's clock is ahead of each clock that disagrees with it."""
    leads = {name: own_offset_ms - offset_ms for name, offset_ms in offsets_ms.items()}
    return {name: lead_ms for name, lead_ms in leads.items() if abs(lead_ms) > MAX_SKEW_MS}
