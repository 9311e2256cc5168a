"""Derives the settings of a log from those of its topic."""

from typing import Final

from ...metadata.topic_rules.topic_config import Durability, TopicConfig
from ..compaction.compaction_plan import CompactionConfig
from ..log_types import LogConfig
from ..retention import UNLIMITED

MIN_INDEX_BYTES: Final = 64
"""Minimum size of an index. Kafka allows 4 bytes, which are too few for one entry."""


def log_config(topic: TopicConfig, memory_tail_bytes: int) -> LogConfig:
    """Return the settings of a topic that its logs use."""
    segment_ms = topic.segment_ms
    compaction = None
    if topic.is_compacted:
        # The active segment is never compacted, so it must be closed within the maximum lag.
        segment_ms = min(segment_ms, topic.max_compaction_lag_ms)
        compaction = CompactionConfig(
            min_lag_ms=topic.min_compaction_lag_ms,
            max_lag_ms=topic.max_compaction_lag_ms,
            min_dirty_ratio=topic.min_cleanable_dirty_ratio,
            delete_retention_ms=topic.delete_retention_ms,
        )
    return LogConfig(
        segment_bytes=topic.segment_bytes,
        segment_ms=segment_ms,
        segment_jitter_ms=topic.segment_jitter_ms,
        segment_index_bytes=max(topic.segment_index_bytes, MIN_INDEX_BYTES),
        index_interval_bytes=topic.index_interval_bytes,
        retention_ms=topic.retention_ms if topic.has_retention else UNLIMITED,
        retention_bytes=max(topic.retention_bytes, UNLIMITED) if topic.has_retention else UNLIMITED,
        file_delete_delay_ms=topic.file_delete_delay_ms,
        memory_tail_bytes=memory_tail_bytes,
        compaction=compaction,
        syncs_each_append=topic.durability is Durability.FSYNC,
    )
