"""Topic settings and names: what is taken, what is refused and with which words."""

import pytest

from duolog_protocol.errors import ConfigError
from kbroker.metadata.topic_rules.topic_config import (
    Durability,
    TimestampType,
    TopicConfig,
    documentation,
)
from kbroker.metadata.topic_rules.topic_names import MAX_NAME_CHARS, colliding_name, name_problem
from kbroker.storage.manager.log_settings import log_config


def test_topic_settings_override_the_broker_defaults() -> None:
    defaults = TopicConfig(retention_ms=5)
    found = defaults.with_overrides(
        {
            "durability": "replicated",
            "message.timestamp.type": "LogAppendTime",
            "segment.bytes": "2048",
        }
    )
    assert found.durability is Durability.REPLICATED
    assert found.message_timestamp_type is TimestampType.LOG_APPEND_TIME
    assert (found.segment_bytes, found.retention_ms) == (2048, 5)
    assert defaults.with_overrides({}) is defaults


def test_every_setting_can_be_converted_to_text_and_back() -> None:
    config = TopicConfig(durability=Durability.REPLICATED, retention_bytes=7).for_replicas(3)
    assert TopicConfig().with_overrides(config.as_texts()) == config
    assert documentation().keys() == config.as_texts().keys()
    assert all(documentation().values())


@pytest.mark.parametrize(
    ("name", "value", "words"),
    [
        ("retention.sm", "1", "Unknown topic config name: retention.sm; the nearest one is"),
        ("retention_ms", "1", "nearest one is retention.ms"),
        ("log.retention.ms", "1", "nearest one is retention.ms"),
        ("log.retention.minutes", "1", "nearest one is retention.ms"),
        ("retention.hours", "1", "nearest one is retention.ms"),
        ("log.roll.hours", "1", "nearest one is segment.ms"),
        ("message.max.bytes", "1", "nearest one is max.message.bytes"),
        (
            "retention.ms",
            "soon",
            "Invalid value soon for configuration retention.ms: Not a number of type LONG",
        ),
        ("retention.ms", "1_000", "Not a number of type LONG"),
        ("retention.ms", "-2", "Value must be at least -1"),
        ("retention.bytes", str(1 << 63), "Not a number of type LONG"),
        ("segment.bytes", "13", "Value must be at least 14"),
        ("segment.bytes", str(1 << 31), "Not a number of type INT"),
        ("min.insync.replicas", "0", "Value must be at least 1"),
        ("min.cleanable.dirty.ratio", "1.1", "Value must be no more than 1"),
        ("min.cleanable.dirty.ratio", "nan", "Not a number of type DOUBLE"),
        ("preallocate", "yes", "Expected value to be either true or false"),
        ("durability", "maybe", "fsync, replicated"),
        ("message.timestamp.type", "Now", "String must be one of: CreateTime, LogAppendTime"),
        ("message.format.version", "9.0", "not a valid version"),
        ("cleanup.policy", "delete,keep", "Invalid value keep for configuration cleanup.policy"),
        ("compression.type", "brotli", "String must be one of: uncompressed, zstd"),
        ("compression.gzip.level", "0", "between 1 and 9 or equal to -1"),
        ("leader.replication.throttled.replicas", "0:1,2", "[partitionId]:[brokerId]"),
        ("remote.storage.enable", "true", "Tiered Storage functionality is disabled"),
    ],
)
def test_the_error_for_an_invalid_setting_names_the_setting_and_its_rule(
    name: str, value: str, words: str
) -> None:
    with pytest.raises(ConfigError) as told:
        TopicConfig().with_overrides({name: value})
    assert words in str(told.value)
    assert told.value.field == name


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("cleanup.policy", "compact"),
        ("cleanup.policy", "compact, delete"),
        ("cleanup.policy", ""),
        ("compression.type", "zstd"),
        ("compression.gzip.level", "-1"),
        ("delete.retention.ms", "0"),
        ("flush.messages", "1"),
        ("flush.ms", "0"),
        ("follower.replication.throttled.replicas", "*"),
        ("leader.replication.throttled.replicas", "0:101,1:102"),
        ("message.format.version", "0.11.0"),
        ("message.format.version", "2.8-IV1"),
        ("message.timestamp.difference.max.ms", "5"),
        ("min.cleanable.dirty.ratio", "1"),
        ("preallocate", " TRUE "),
        ("retention.bytes", "-5"),
        ("segment.bytes", "14"),
        ("segment.index.bytes", "4"),
        ("segment.jitter.ms", "1"),
        ("unclean.leader.election.enable", "true"),
    ],
)
def test_the_settings_of_a_kafka_topic_are_accepted(name: str, value: str) -> None:
    config = TopicConfig().with_overrides({name: value})
    assert config != TopicConfig() or value in {"-1", ""}


def test_the_minimum_compaction_lag_must_not_exceed_the_maximum() -> None:
    lags = {"min.compaction.lag.ms": "5", "max.compaction.lag.ms": "4"}
    config = TopicConfig().with_overrides(lags)
    with pytest.raises(ConfigError, match=r"max.compaction.lag.ms=4"):
        config.check_consistency()


def test_timestamp_difference_max_ms_is_the_default_for_the_before_and_after_limits() -> None:
    defaults = TopicConfig(message_timestamp_difference_max_ms=9)
    found = defaults.with_overrides({"message.timestamp.after.max.ms": "5"})
    assert found.message_timestamp_after_max_ms == 5
    assert found.message_timestamp_before_max_ms == 9
    found = defaults.with_overrides({"message.timestamp.difference.max.ms": "7"})
    assert found.message_timestamp_after_max_ms == 7


@pytest.mark.parametrize(
    ("policy", "is_compacted", "has_retention"),
    [("delete", False, True), ("compact", True, False), ("compact,delete", True, True)],
)
def test_the_cleanup_policy_decides_what_happens_to_old_records(
    policy: str, is_compacted: bool, has_retention: bool
) -> None:
    config = TopicConfig(cleanup_policy=policy, retention_bytes=5)
    assert (config.is_compacted, config.has_retention) == (is_compacted, has_retention)
    assert log_config(config, 1).retention_bytes == (5 if has_retention else -1)


def test_the_smallest_values_that_kafka_allows_give_a_valid_log_config() -> None:
    config = log_config(TopicConfig(retention_bytes=-7, segment_index_bytes=4, segment_bytes=14), 1)
    assert (config.retention_bytes, config.segment_bytes) == (-1, 14)
    assert config.segment_index_bytes >= 36


@pytest.mark.parametrize("name", ["a", "A.b_c-9", "n" * MAX_NAME_CHARS, "__internal", "..."])
def test_legal_topic_names_are_accepted(name: str) -> None:
    assert name_problem(name) is None


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("", "empty"),
        (".", "not allowed"),
        ("..", "not allowed"),
        ("n" * (MAX_NAME_CHARS + 1), "at most 249"),
        ("a b", "letters"),
        ("a/b", "letters"),
        ("ä", "letters"),
        ("a\n", "letters"),
    ],
)
def test_an_illegal_topic_name_is_rejected_with_the_reason(name: str, words: str) -> None:
    assert words in (name_problem(name) or "")


def test_topic_names_that_differ_only_in_dots_and_underscores_collide() -> None:
    assert colliding_name("a.b", ["x", "a_b"]) == "a_b"
    assert colliding_name("a_b", ["a.b"]) == "a.b"
    assert colliding_name("a.b", ["a.b", "ab", "a-b"]) is None
    assert colliding_name("ab", ["a.b"]) is None
