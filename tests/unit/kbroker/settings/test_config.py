"""The broker's settings: defaults of topics and groups, and their checks."""

import pytest

from duolog_protocol.errors import ConfigError
from kbroker.metadata.topic_rules.topic_config import TopicConfig
from kbroker.settings.broker_config import TOPIC_DEFAULTS, BrokerConfig
from kbroker.settings.pure.group_settings import GroupSettings


def test_the_defaults_are_those_of_topics_and_groups() -> None:
    config = BrokerConfig(data="/d")
    assert config.topic_defaults() == TopicConfig()
    assert config.group_settings() == GroupSettings()
    assert len(TOPIC_DEFAULTS) >= 32 and TOPIC_DEFAULTS["segment.ms"] == "log.roll.ms"


def test_settings_of_the_broker_are_the_defaults_of_its_topics() -> None:
    config = BrokerConfig(
        data="/d",
        log_retention_ms=5,
        log_cleanup_policy="compact",
        log_cleaner_min_cleanable_ratio=0.25,
        unclean_leader_election_enable=True,
        offsets_retention_minutes=2,
    )
    topics = config.topic_defaults()
    assert (topics.retention_ms, topics.is_compacted) == (5, True)
    assert (topics.min_cleanable_dirty_ratio, topics.unclean_leader_election_enable) == (0.25, True)
    assert config.group_settings().offsets_retention_ms == 120_000


@pytest.mark.parametrize(
    ("field", "value", "words"),
    [
        ("log_retention_ms", -2, "log_retention_ms = -2: Value must be at least -1"),
        ("log_cleanup_policy", "keep", "log_cleanup_policy = 'keep': String must be one of"),
        ("group_max_size", 0, "group_max_size = 0"),
        ("offsets_topic_num_partitions", 0, "offsets_topic_num_partitions = 0: must be at least 1"),
    ],
)
def test_a_wrong_setting_is_named_as_it_was_given(field: str, value: object, words: str) -> None:
    with pytest.raises(ConfigError) as told:
        BrokerConfig(data="/d", **{field: value})  # type: ignore[arg-type]
    assert words in str(told.value)
