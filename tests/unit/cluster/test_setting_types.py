"""A program's value for a setting gets the type of the setting, or is refused by name."""

from decimal import Decimal
from pathlib import Path

import pytest

from duolog import ConfigError
from duolog_cluster.launch.arguments import broker_fields, checked_settings, checked_topics
from duolog_runtime.daemon import config
from kbroker.settings.broker_config import BrokerConfig
from zkserver.config import ServerConfig
from zkserver.requests.config import CoreConfig

VALUES = [
    50e6,
    1.5,
    1e300,
    float("nan"),
    float("inf"),
    7,
    10**400,
    True,
    None,
    b"1",
    Decimal(1),
    [1],
    ["a"],
    ("a",),
    {"a": 1},
    {1},
    Path("a"),
    object(),
]
DAEMONS = {
    "kbroker": ((BrokerConfig,), broker_fields),
    "zkserver": (
        (ServerConfig, CoreConfig),
        lambda given: checked_settings("zkserver", given, ServerConfig, CoreConfig),
    ),
}


@pytest.mark.parametrize("daemon", DAEMONS)
def test_each_setting_with_each_type(daemon, monkeypatch):
    classes, check = DAEMONS[daemon]
    settings = config._settings(classes)
    monkeypatch.setattr(config, "_settings", lambda _: settings)  # saves most of the time
    for setting in settings.values():
        for value in VALUES:
            try:
                found = check({setting.field: value})[setting.field]
            except ConfigError as error:
                found = error
            if isinstance(found, ConfigError):
                assert found.field == setting.field
            elif not (found is None and setting.optional):
                kinds = {*map(type, found if setting.many else [found])}
                assert kinds == {setting.kind}, (setting.field, value)


def test_whole_numbers_can_be_floats():
    given = {"fetch_max_bytes": 50e6, "KAFKA_NUM_PARTITIONS": 6 / 2}
    assert repr(broker_fields(given)) == "{'num_partitions': 3, 'fetch_max_bytes': 50000000}"
    (topic,) = checked_topics({"t": {"partitions": 2.0, "retention.ms": 6e4}})
    assert (repr(topic.num_partitions), topic.topic_configs) == ("2", {"retention.ms": "60000"})
