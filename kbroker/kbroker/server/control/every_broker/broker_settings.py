"""The settings of this broker under Kafka's names, with the value from each source.

The effective value is the first of: the dynamic setting of this broker, the dynamic setting of all
brokers, the static setting (flag, environment, file), the built-in default. This module does not
read znodes.

Source: Kafka `DynamicBrokerConfig`, `ConfigHelper`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields
from functools import cache
from typing import Final

from duolog_protocol.broker.admin_messages import ConfigSource, ConfigSynonym, ConfigType
from duolog_protocol.errors import ConfigError
from duolog_runtime.config import field_docs

from ....config import TOPIC_DEFAULTS, BrokerConfig, field_of
from ....partitions.setting_types import (
    INT32_MAX,
    InvalidSettingError,
    Rule,
    UnknownSettingError,
    nearest_name,
    rule_of_field,
    text_of,
)
from ....partitions.throttle import Throttle
from ....partitions.topic_config import RULES, TopicConfig, documentation
from ....security.settings import address_limits
from ....settings.kafka_settings import DURATIONS, SYNONYMS, TUNING

_LISTENERS: Final = ("host", "port", "advertised_host")
_RENAMED: Final = {
    field: name for name, field in reversed(SYNONYMS.items()) if field != "broker_id"
}
"""Field -> its first name in Kafka. `broker.id` is the field's own name, and precedes `node.id`."""
_PROTOCOL: Final = "inter.broker.protocol.version"
_RATES: Final = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
_TYPES: Final = {
    **dict.fromkeys([*TUNING, *DURATIONS], ConfigType.INT),
    "sasl.kerberos.min.time.before.relogin": ConfigType.LONG,
}
"""Types of the settings that have no field."""
_TOPIC_SETTINGS: Final = {broker: topic for topic, broker in TOPIC_DEFAULTS.items()}
_LIMITS: Final = {
    each.name.replace("_", "."): Rule(
        rule_of_field(each).config_type, None if each.type == "str" else low
    )
    for each in fields(BrokerConfig)
    if (low := each.metadata.get("dynamic_from")) is not None
}
DYNAMIC: Final = frozenset([*TOPIC_DEFAULTS.values(), *_LIMITS, *TUNING]) - {
    "log.message.format.version"
}
"""Settings that can be changed at run time: defaults of topics, throttles, limits, `TUNING`."""


class BrokerSettings:
    """The static and dynamic settings of this broker."""

    def __init__(
        self,
        config: BrokerConfig,
        throttles: tuple[Throttle, ...] = (),
        *,
        ignores_case: bool = False,
        on_change: Callable[[], None] = lambda: None,
    ) -> None:
        """`throttles`: those of the leaders and of the followers, which get their rates here."""
        self.ignores_case = ignores_case
        """Whether the file system of the logs takes `A` and `a` for the same name."""
        self.on_change = on_change
        self._throttles = throttles
        self._topic_defaults = config.topic_defaults()
        self._built_in = {**_built_in_texts(), "log.dirs": ""}
        self._static = {
            name: text for name, text in _texts(config).items() if text != self._built_in[name]
        }
        self._dynamic: dict[str, str] = {}
        self._dynamic_default: dict[str, str] = {}

    def identify(self, broker_id: int) -> None:
        """Set the id of this broker, which may come from zkserver instead of the settings."""
        self._static["broker.id"] = str(broker_id)

    @property
    def names(self) -> list[str]:
        """Kafka's names of all settings."""
        return sorted(self._built_in)

    @property
    def dynamic_default(self) -> Mapping[str, str]:
        """Dynamic settings of all brokers."""
        return self._dynamic_default

    @property
    def dynamic(self) -> Mapping[str, str]:
        """Dynamic settings of this broker alone."""
        return self._dynamic

    def value(self, name: str) -> str:
        """Return the effective value of a setting."""
        return self.synonyms(name)[0].value or ""

    def number(self, name: str) -> int:
        """Return the effective value of a whole number."""
        return int(self.value(name))

    def find(self, name: str) -> str | None:
        """Return the effective value of a setting; None if the broker has no such setting."""
        return self.value(name) if name in self._built_in else None

    def synonyms(self, name: str) -> list[ConfigSynonym]:
        """Return all values of a setting with their sources; the first one is effective."""
        places = (
            (self._dynamic, ConfigSource.DYNAMIC_BROKER_CONFIG),
            (self._dynamic_default, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG),
            (self._static, ConfigSource.STATIC_BROKER_CONFIG),
            (self._built_in, ConfigSource.DEFAULT_CONFIG),
        )
        return [ConfigSynonym(name, texts[name], int(at)) for texts, at in places if name in texts]

    def set_dynamic(self, own: Mapping[str, str], default: Mapping[str, str]) -> list[ConfigError]:
        """Replace the dynamic settings of this broker and of all brokers.

        Returns an error for each invalid setting, which is ignored. Other tools can write such
        settings.
        """
        problems: list[ConfigError] = []
        self._dynamic = _legal(own, problems)
        self._dynamic_default = _legal(default, problems)
        for throttle, name in zip(self._throttles, _RATES, strict=False):
            throttle.rate = int(self.value(name))
        self.on_change()
        return problems

    def dynamic_topic_defaults(self) -> dict[str, str]:
        """Return the dynamic settings under the names of the topic settings they apply to."""
        found = self._dynamic_default | self._dynamic
        return {
            _TOPIC_SETTINGS[name]: text for name, text in found.items() if name in _TOPIC_SETTINGS
        }

    @property
    def topic_defaults(self) -> TopicConfig:
        """Effective settings of a topic that overrides none."""
        return self._topic_defaults.with_values(self.dynamic_topic_defaults())


def check_dynamic(texts: Mapping[str, str]) -> None:
    """Raise ConfigError unless all settings can be changed at run time and have legal values."""
    for name, text in texts.items():
        if name not in DYNAMIC:
            known = list(_built_in_texts())
            if name not in known:
                raise UnknownSettingError("broker", name, nearest_name(name, known))
            raise InvalidSettingError(name, text, "Cannot update this config dynamically")
        rule = RULES[_TOPIC_SETTINGS[name]] if name in _TOPIC_SETTINGS else Rule(type_of(name), 1)
        _LIMITS.get(name, rule).parse(name, text)
        if name == "max.connections.per.ip.overrides":
            try:
                address_limits(text)
            except ConfigError:
                raise InvalidSettingError(name, text, "must be IP_ADDRESS:COUNT[,...]") from None


def _legal(texts: Mapping[str, str], problems: list[ConfigError]) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, text in texts.items():
        try:
            check_dynamic({name: text})
            found[name] = text
        except ConfigError as error:
            problems.append(error)
    return found


def type_of(name: str) -> ConfigType:
    """Return the type of a setting."""
    if name in _TOPIC_SETTINGS:
        return RULES[_TOPIC_SETTINGS[name]].config_type
    if name in _TYPES:
        return _TYPES[name]
    declared = BrokerConfig.__dataclass_fields__.get(field_of(name))
    return ConfigType.STRING if declared is None else rule_of_field(declared).config_type


@cache
def documentation_of_all() -> Mapping[str, str]:
    """Map Kafka's name of each setting to its description."""
    docs = {name: " ".join(text.split()) for name, text in field_docs(BrokerConfig).items()}
    found = {_RENAMED.get(name, name.replace("_", ".")): text for name, text in docs.items()}
    found |= dict.fromkeys([*TUNING, _PROTOCOL], "Exists for Kafka's tools, and has no effect.")
    found |= dict.fromkeys(DURATIONS, "The static setting in ms, rounded down to this unit.")
    topics = documentation()
    return {broker: topics[topic] for broker, topic in _TOPIC_SETTINGS.items()} | found


@cache
def _built_in_texts() -> Mapping[str, str]:
    return _texts(BrokerConfig(data="/"))


def _texts(config: BrokerConfig) -> dict[str, str]:
    """Return all settings of a configuration as text, by Kafka's names."""
    topics = config.topic_defaults().as_texts()
    found = {broker: topics[topic] for broker, topic in _TOPIC_SETTINGS.items()}
    for field in fields(config):
        if field.name not in _LISTENERS and field.repr:
            name = _RENAMED.get(field.name, field.name.replace("_", "."))
            found[name] = text_of(getattr(config, field.name))
    found["listeners"] = ",".join(map(str, config.opened_listeners().values()))
    found["advertised.listeners"] = ",".join(map(str, config.advertised().values()))
    for name, (source, unit_ms) in DURATIONS.items():
        found[name] = str(min(getattr(config, source) // unit_ms, INT32_MAX))
    return found | TUNING | {_PROTOCOL: "3.9-IV0"}
