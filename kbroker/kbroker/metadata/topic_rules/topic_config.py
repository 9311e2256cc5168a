"""Settings of a topic: names, types, limits, defaults and documentation.

The settings are those of Kafka 3.9 and 4.4 (`TopicConfig`, `LogConfig`) and `durability`, which
Kafka does not have.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from enum import Enum
from functools import cache, lru_cache
from typing import Any, Final, cast

from duolog_protocol.batches.compression import Codec
from duolog_protocol.broker.min_isr import AUTOMATIC_MIN_ISR, MIN_ISR_SETTING, effective_min_isr
from duolog_protocol.errors import ConfigError

from ..setting_types import (
    INT64_MAX,
    LIST,
    LONG,
    InvalidSettingError,
    Rule,
    UnknownSettingError,
    elements,
    nearest_name,
    only,
    rule_of_field,
    setting,
    text_of,
)

COMPRESSION_TYPES: Final = ("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")
_THROTTLED: Final = re.compile(r"([0-9]+:[0-9]+)?")
_FORMAT: Final = re.compile(
    r"(0\.8\.[012]|0\.9\.0|0\.10\.[012]|0\.11\.0|1\.[01]|2\.[0-8]|3\.[0-9])(\..*|-IV[0-4])?"
)
_MAX_ARRAY_BYTES: Final = 2_147_483_639
"""The size of Java's largest array, which Kafka uses to mean unlimited."""


class Durability(Enum):
    """Condition for a record to count as stored on a replica."""

    FSYNC = "fsync"
    """The record is synced to disk: acknowledged records survive a power failure."""
    REPLICATED = "replicated"
    """The record is in the page cache, as in Kafka. A crash of the process loses no records. A
    power failure of all replicas can lose the newest records, never records before them."""


class TimestampType(Enum):
    """Source of record timestamps: the producer's clock or the broker's clock."""

    CREATE_TIME = "CreateTime"
    LOG_APPEND_TIME = "LogAppendTime"


def _replicas_problem(text: str) -> str | None:
    if text == "*" or all(_THROTTLED.fullmatch(each) for each in text.split(",")):
        return None
    return "Value must be '*' or a list [partitionId]:[brokerId],[partitionId]:[brokerId],..."


def _gzip_problem(level: int) -> str | None:
    return None if level else "Value must be between 1 and 9 or equal to -1"


def _format_problem(text: str) -> str | None:
    return None if _FORMAT.fullmatch(text) else f"Version {text[:40]} is not a valid version"


def _tiering_problem(value: bool) -> str | None:
    return "Tiered Storage functionality is disabled in the broker" if value else None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicConfig:
    """Effective settings of one topic. Field `a_b` is Kafka's setting `a.b`."""

    cleanup_policy: str = setting(
        "delete", kafka=LIST, choices=("compact", "delete"), broker="log.cleanup.policy"
    )
    """How old records are removed: `delete` deletes old segments, and `compact` keeps the newest
    record for each key. You can specify both."""
    compression_gzip_level: int = setting(
        -1, -1, 9, problem=_gzip_problem, broker="compression.gzip.level"
    )
    """Compression level for `compression.type=gzip`; -1 means 6."""
    compression_lz4_level: int = setting(9, 1, 17, broker="compression.lz4.level")
    """Compression level for `compression.type=lz4`. As in Kafka, the default selects the fastest
    algorithm. Other levels take effect only if the `lz4` package is installed."""
    compression_type: str = setting(
        "producer", choices=COMPRESSION_TYPES, broker="compression.type"
    )
    """Compression codec for stored batches. `producer` keeps the producer's codec. With any other
    value, the leader recompresses batches that use a different codec, which costs CPU time."""
    compression_zstd_level: int = setting(3, -131_072, 22, broker="compression.zstd.level")
    """Compression level for `compression.type=zstd`."""
    delete_retention_ms: int = setting(
        86_400_000, 0, kafka=LONG, broker="log.cleaner.delete.retention.ms"
    )
    """How long a compacted log keeps tombstones, in ms."""
    durability: Durability = setting(  # noqa: RUF009
        Durability.FSYNC, choices=tuple(each.value for each in Durability), broker="durability"
    )
    """When to acknowledge a record: once it is on disk (`fsync`), or once it is in the page cache
    (`replicated`). Kafka has no such setting, and always behaves like `replicated`."""
    errors_deadletterqueue_group_enable: bool = setting(
        False, problem=only(False, "dead-letter queues for share groups")
    )
    """Let share groups use the topic as a dead-letter queue. Must be false, because dead-letter
    queues are not supported."""
    file_delete_delay_ms: int = setting(60_000, 0, kafka=LONG, broker="log.segment.delete.delay.ms")
    """Delay between removing a segment from the log and deleting its files, in ms."""
    flush_messages: int = setting(INT64_MAX, 1, kafka=LONG, broker="log.flush.interval.messages")
    """Number of records after which the log is synced. Ignored; use `durability` instead."""
    flush_ms: int = setting(INT64_MAX, 0, kafka=LONG, broker="log.flush.interval.ms")
    """Time after which the log is synced. Ignored; use `durability` instead."""
    follower_replication_throttled_replicas: str = setting(
        "", kafka=LIST, problem=_replicas_problem
    )
    """Followers whose replication is throttled: PARTITION:BROKER,... or `*`."""
    index_interval_bytes: int = setting(4096, 0, broker="log.index.interval.bytes")
    """Number of log bytes between entries in the offset index."""
    leader_replication_throttled_replicas: str = setting("", kafka=LIST, problem=_replicas_problem)
    """Leaders whose replication is throttled: PARTITION:BROKER,... or `*`."""
    local_retention_bytes: int = setting(-2, -2, kafka=LONG, broker="log.local.retention.bytes")
    """Local retention size for a tiered topic. Ignored, because tiered storage is not supported."""
    local_retention_ms: int = setting(-2, -2, kafka=LONG, broker="log.local.retention.ms")
    """Local retention time for a tiered topic. Ignored, because tiered storage is not supported."""
    max_compaction_lag_ms: int = setting(
        INT64_MAX, 1, kafka=LONG, broker="log.cleaner.max.compaction.lag.ms"
    )
    """Maximum time that a record remains uncompacted, in ms, provided that new records keep
    arriving."""
    max_decompressed_message_bytes: int = setting(
        _MAX_ARRAY_BYTES,
        1,
        _MAX_ARRAY_BYTES,
        problem=only(_MAX_ARRAY_BYTES, "a per-topic limit on the size of decompressed records"),
    )
    """Maximum size of a decompressed record, in bytes. Only the default is accepted, because this
    limit is not supported."""
    max_message_bytes: int = setting(1_048_588, 0, broker="message.max.bytes")
    """Maximum size of a record batch after compression, in bytes."""
    message_downconversion_enable: bool = setting(True, broker="log.message.downconversion.enable")
    """Convert records for consumers that need an old format. If false, these consumers get the
    error UNSUPPORTED_VERSION."""
    message_format_version: str = setting(
        "3.0-IV1", problem=_format_problem, broker="log.message.format.version"
    )
    """Format of stored records. Ignored, because kbroker always stores format 2."""
    message_timestamp_after_max_ms: int = setting(
        INT64_MAX, 0, kafka=LONG, broker="log.message.timestamp.after.max.ms"
    )
    """Maximum time that a record's timestamp may be ahead of the broker's clock, in ms."""
    message_timestamp_before_max_ms: int = setting(
        INT64_MAX, 0, kafka=LONG, broker="log.message.timestamp.before.max.ms"
    )
    """Maximum time that a record's timestamp may be behind the broker's clock, in ms."""
    message_timestamp_difference_max_ms: int = setting(
        INT64_MAX, 0, kafka=LONG, broker="log.message.timestamp.difference.max.ms"
    )
    """Fallback for `message.timestamp.after.max.ms` and `message.timestamp.before.max.ms` when they
    are left unlimited. Deprecated in Kafka."""
    message_timestamp_type: TimestampType = setting(  # noqa: RUF009
        TimestampType.CREATE_TIME,
        choices=tuple(each.value for each in TimestampType),
        broker="log.message.timestamp.type",
    )
    """Which timestamp records carry: `CreateTime` (set by the producer) or `LogAppendTime` (set by
    the broker)."""
    min_cleanable_dirty_ratio: float = setting(0.5, 0, 1, broker="log.cleaner.min.cleanable.ratio")
    """Minimum fraction of a log that must be uncompacted before compaction starts."""
    min_compaction_lag_ms: int = setting(
        0, 0, kafka=LONG, broker="log.cleaner.min.compaction.lag.ms"
    )
    """Minimum time that a record remains uncompacted, in ms."""
    min_insync_replicas: int = setting(AUTOMATIC_MIN_ISR, 1, broker=MIN_ISR_SETTING)
    """Minimum number of in-sync replicas required to accept a write with acks=all. As in Kafka, it
    is capped at the partition's replication factor. Unless it is set, it is 2 for a partition with
    three or more replicas, and otherwise 1."""
    preallocate: bool = setting(False, broker="log.preallocate")
    """Reserve disk space when a segment is created. No effect: segments grow as records arrive."""
    remote_copy_lag_bytes: int = setting(-1, -1, kafka=LONG, problem=only(-1, "tiered storage"))
    """Bytes that must follow a segment before it is tiered. Must be -1, because tiered storage is
    not supported."""
    remote_copy_lag_ms: int = setting(0, -1, kafka=LONG, problem=only(0, "tiered storage"))
    """Delay before a segment is tiered, in ms. Must be 0, because tiered storage is not
    supported."""
    remote_log_copy_disable: bool = setting(False, problem=_tiering_problem)
    """Stop copying to tiered storage. Must be false: tiered storage is not available."""
    remote_log_delete_on_disable: bool = setting(False, problem=_tiering_problem)
    """Delete tiered segments when tiered storage is disabled. Must be false: tiered storage is not
    available."""
    remote_storage_enable: bool = setting(False, problem=_tiering_problem)
    """Enable tiered storage. Must be false, because tiered storage is not supported."""
    retention_bytes: int = setting(-1, kafka=LONG, broker="log.retention.bytes")
    """Maximum size of a partition before its oldest segments are deleted, in bytes. A negative
    value means unlimited."""
    retention_ms: int = setting(604_800_000, -1, kafka=LONG, broker="log.retention.ms")
    """Maximum age of records, in ms; older segments are deleted. -1 means unlimited."""
    segment_bytes: int = setting(1 << 30, 14, broker="log.segment.bytes")
    """Size at which the log rolls over to a new segment, in bytes."""
    segment_index_bytes: int = setting(10 * 1024 * 1024, 4, broker="log.index.size.max.bytes")
    """Maximum size of an index file, in bytes. The log rolls over to a new segment when the index
    is full."""
    segment_jitter_ms: int = setting(0, 0, kafka=LONG, broker="log.roll.jitter.ms")
    """Maximum random jitter subtracted from `segment.ms`, in ms, so that segments do not all roll
    at once."""
    segment_ms: int = setting(604_800_000, 1, kafka=LONG, broker="log.roll.ms")
    """Maximum age of the active segment, in ms; the next record then starts a new segment."""
    unclean_leader_election_enable: bool = setting(False, broker="unclean.leader.election.enable")
    """Allow a replica that is not in sync to become leader once the in-sync replicas have been gone
    for `zookeeper.session.timeout.ms`. Records can be lost."""

    def __post_init__(self) -> None:
        for name, rule in RULES.items():
            value = getattr(self, _BY_NAME[name])
            if (name, value) != (MIN_ISR_SETTING, AUTOMATIC_MIN_ISR):
                rule.check(name, value.value if isinstance(value, Enum) else value)

    def check_consistency(self) -> None:
        """Raise ConfigError if two settings contradict each other.

        Called only when settings change: a changed default must not make an existing topic
        unusable.
        """
        if self.min_compaction_lag_ms > self.max_compaction_lag_ms:
            raise InvalidSettingError(
                "min.compaction.lag.ms",
                self.min_compaction_lag_ms,
                f"Value must be no more than max.compaction.lag.ms={self.max_compaction_lag_ms}",
            )

    @property
    def is_compacted(self) -> bool:
        """Whether the log is compacted: it keeps the newest record of each key."""
        return "compact" in elements(self.cleanup_policy)

    @property
    def has_retention(self) -> bool:
        """Whether old segments are deleted by age and size."""
        return "delete" in elements(self.cleanup_policy)

    def compression(self) -> tuple[Codec, int | None] | None:
        """Return the codec and the level for `Compressor`; None if the producers choose."""
        match self.compression_type:
            case "producer":
                return None
            case "gzip":
                return Codec.GZIP, self.compression_gzip_level
            case "lz4":
                level = self.compression_lz4_level
                return Codec.LZ4, None if level == 9 else level
            case "zstd":
                return Codec.ZSTD, self.compression_zstd_level
            case name:
                return Codec.SNAPPY if name == "snappy" else Codec.NONE, None

    def with_values(self, texts: Mapping[str, str]) -> TopicConfig:
        """Return these settings with some replaced, given by Kafka's names. Raises ConfigError."""
        values = {field_name(name): _parse(name, text) for name, text in texts.items()}
        return replace(self, **values) if values else self

    def with_overrides(self, overrides: Mapping[str, str]) -> TopicConfig:
        """Return the effective settings of a topic: these defaults with the topic's overrides.

        Raises ConfigError.

        `message.timestamp.difference.max.ms` applies to each of `message.timestamp.after.max.ms`
        and `message.timestamp.before.max.ms` that is unlimited, as in Kafka's `LogConfig`.
        """
        found = self.with_values(overrides)
        difference_ms = found.message_timestamp_difference_max_ms
        if difference_ms == INT64_MAX:
            return found
        return replace(
            found,
            message_timestamp_after_max_ms=_limited(
                found.message_timestamp_after_max_ms, difference_ms
            ),
            message_timestamp_before_max_ms=_limited(
                found.message_timestamp_before_max_ms, difference_ms
            ),
        )

    def for_replicas(self, replicas_count: int) -> TopicConfig:
        """Return these settings with an automatic `min.insync.replicas` replaced by its value."""
        if self.min_insync_replicas != AUTOMATIC_MIN_ISR:
            return self
        min_isr = effective_min_isr(AUTOMATIC_MIN_ISR, replicas_count)
        return replace(self, min_insync_replicas=min_isr)

    def as_texts(self) -> dict[str, str]:
        """Return all settings as text, by Kafka's names."""
        return {kafka_name(field.name): _text(getattr(self, field.name)) for field in fields(self)}


def _limited(limit_ms: int, difference_ms: int) -> int:
    return difference_ms if limit_ms == INT64_MAX else limit_ms


RULES: Final[Mapping[str, Rule]] = {
    each.name.replace("_", "."): rule_of_field(each) for each in fields(TopicConfig)
}
"""Type and limits of every setting, by Kafka's name. Source: Kafka `LogConfig`."""


def kafka_name(name: str) -> str:
    """Convert a field name to Kafka's name: `retention_ms` to `retention.ms`."""
    return name.replace("_", ".")


def field_name(name: str) -> str:
    """Convert Kafka's name to a field name: `retention.ms` to `retention_ms`.

    Raises ConfigError for an unknown name; the error suggests the most similar one.
    """
    if name == "internal.segment.bytes":  # Kafka's default is to leave it unset
        nearest = "segment.bytes (kbroker does not support Kafka's internal override)"
        raise UnknownSettingError("topic", name, nearest)

    found = _BY_NAME.get(name)
    if found is None:
        raise UnknownSettingError("topic", name, _intended_name(name))
    return found


def _intended_name(name: str) -> str:
    """Guess which topic setting is meant. People often use the name of the broker's setting."""
    topic_names = {topic_name: topic_name for topic_name in _BY_NAME}
    for field in fields(TopicConfig):
        if broker_name := field.metadata.get("broker"):
            topic_names[broker_name] = kafka_name(field.name)

    in_ms = re.sub(r"\.(hours|minutes|days)$", ".ms", name)
    return topic_names[nearest_name(in_ms, list(topic_names))]


_BY_NAME: Final = {kafka_name(field.name): field.name for field in fields(TopicConfig)}
assert _BY_NAME.keys() == RULES.keys()
_ENUMS: Final[dict[str, type[Enum]]] = {
    "durability": Durability,
    "message.timestamp.type": TimestampType,
}


def own_value[T](overrides: Mapping[str, str], name: str, default: T) -> T:
    """Return the parsed value of one of a topic's settings; `default` if it has no valid one."""
    try:
        return cast("T", _parse(name, overrides[name])) if name in overrides else default
    except ConfigError:
        return default


@lru_cache(maxsize=1024)
def _parse(name: str, text: str) -> Any:
    value = RULES[name].parse(name, text)
    return _ENUMS[name](value) if name in _ENUMS else value


def _text(value: object) -> str:
    return text_of(value.value if isinstance(value, Enum) else value)


@cache
def documentation() -> Mapping[str, str]:
    """Map Kafka's name of each setting to its docstring in `TopicConfig`."""
    import ast
    import inspect
    from itertools import pairwise

    tree = ast.parse(inspect.getsource(TopicConfig))
    (body,) = [node.body for node in tree.body if isinstance(node, ast.ClassDef)]
    found: dict[str, str] = {}
    for field, text in pairwise(body):
        if (
            isinstance(field, ast.AnnAssign)
            and isinstance(field.target, ast.Name)
            and isinstance(text, ast.Expr)
            and isinstance(text.value, ast.Constant)
        ):
            found[kafka_name(field.target.id)] = " ".join(str(text.value.value).split())
    return found
