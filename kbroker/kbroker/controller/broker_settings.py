"""The settings of this broker under Kafka's names, with the value from each source.

The effective value is the first of: the dynamic setting of this broker, the dynamic setting of all
brokers, the static setting (flag, environment, file), the built-in default. This module does not
read znodes.

Source: Kafka `DynamicBrokerConfig`, `ConfigHelper`.
"""

import asyncio
from collections.abc import Callable, Mapping
from functools import cache
from typing import Final

from duolog_protocol.broker.admin_messages import ConfigSource, ConfigSynonym
from duolog_protocol.broker.min_isr import AUTOMATIC_MIN_ISR, MIN_ISR_SETTING, effective_min_isr
from duolog_protocol.errors import ConfigError
from duolog_protocol.kafka.metadata_versions import KAFKA_4_4, RELEASES
from duolog_runtime.daemon.config import field_docs

from ..metadata.setting_types import INT32_MAX, text_of
from ..metadata.topic_rules.topic_config import TopicConfig, documentation
from ..network.pure.throttle import Throttle
from ..settings.broker_config import TOPIC_DEFAULTS, BrokerConfig
from ..settings.catalog import PROTOCOL_VERSION, catalog
from ..settings.dynamic_changes import check_dynamic, check_stores, reloaded_listener
from ..settings.kafka_settings import DURATIONS

RATES: Final = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
REPLICATION_FACTOR: Final = "default.replication.factor"
MAX_AUTOMATIC_REPLICAS: Final = 3
_TOPIC_SETTINGS: Final = {broker: topic for topic, broker in TOPIC_DEFAULTS.items()}


class BrokerSettings:
    """The static and dynamic settings of this broker."""

    def __init__(
        self,
        config: BrokerConfig,
        throttles: tuple[Throttle, ...] = (),
        *,
        ignores_case: bool = False,
        on_change: Callable[[], None] = lambda: None,
        members_count: Callable[[], int] = lambda: 1,
    ) -> None:
        """`throttles`: those of the leaders and of the followers, which get their rates here."""
        self.ignores_case = ignores_case
        """Whether the file system of the logs takes `A` and `a` for the same name."""
        self.on_change = on_change
        self._config = config
        self._members_count = members_count
        self._throttles = throttles
        self._topic_defaults = config.topic_defaults()
        self._built_in = {**_built_in_texts(), "log.dirs": "", "log.dir": ""}
        self._static = {
            name: text for name, text in _texts(config).items() if text != self._built_in.get(name)
        }
        self._dynamic: dict[str, str] = {}
        self._dynamic_default: dict[str, str] = {}

    def identify(self, broker_id: int) -> None:
        """Set the id of this broker, which may come from zkserver instead of the settings."""
        self._static["broker.id"] = self._static["node.id"] = str(broker_id)

    @property
    def names(self) -> list[str]:
        """Kafka's names of all settings."""
        return sorted({*catalog(), *self._dynamic, *self._dynamic_default})

    @property
    def dynamic_default(self) -> Mapping[str, str]:
        """Dynamic settings of all brokers."""
        return self._dynamic_default

    @property
    def dynamic(self) -> Mapping[str, str]:
        """Dynamic settings of this broker alone."""
        return self._dynamic

    def value(self, name: str) -> str:
        """Return the effective value of a setting; empty if it has none."""
        return next((each.value or "" for each in self.synonyms(name)), "")

    def number(self, name: str) -> int:
        """Return the effective value of a whole number."""
        return int(self.value(name))

    def find(self, name: str) -> str | None:
        """Return the effective value of a setting; None if the broker has no such setting."""
        return self.value(name) if name in self._built_in else None

    def synonyms(self, name: str, replicas_count: int | None = None) -> list[ConfigSynonym]:
        """Return all values of a setting with their sources; the first one is effective.

        `replicas_count` belongs to the topic in question. None stands for a new topic.
        """
        places = (
            (self._dynamic, ConfigSource.DYNAMIC_BROKER_CONFIG),
            (self._dynamic_default, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG),
            (self._static, ConfigSource.STATIC_BROKER_CONFIG),
            (self._built_in, ConfigSource.DEFAULT_CONFIG),
        )
        values = [(texts[name], int(source)) for texts, source in places if name in texts]

        # Clients use these values in their own requests, so they must never see a placeholder.
        if name == REPLICATION_FACTOR:
            automatic = min(max(self._members_count(), 1), MAX_AUTOMATIC_REPLICAS)
            values = [(str(int(text) or automatic), source) for text, source in values]
        elif name == MIN_ISR_SETTING:
            replicas_count = replicas_count or self.number(REPLICATION_FACTOR)
            automatic = effective_min_isr(AUTOMATIC_MIN_ISR, replicas_count)
            values = [(str(int(text) or automatic), source) for text, source in values]
        return [ConfigSynonym(name, text, source) for text, source in values]

    async def checked(
        self, wanted: Mapping[str, str], stored: Mapping[str, str], *, is_own: bool
    ) -> dict[str, str]:
        """Return the dynamic settings that shall replace the stored ones. Raises ConfigError.

        An order to reload the stores of a listener is not among them: the listener follows its
        files anyway. `is_own` is false for the settings of all brokers.
        """
        accepted, reloaded = dict(wanted), set()
        for name, text in wanted.items():
            if is_own and (listener := reloaded_listener(self._config, name, text)):
                reloaded.add(listener)
                del accepted[name]
            elif stored.get(name) != text:  # a later release may have stored it
                check_dynamic(name, text)
        for listener in reloaded:
            await asyncio.to_thread(check_stores, self._config, listener)
        return accepted

    def set_dynamic(self, own: Mapping[str, str], default: Mapping[str, str]) -> list[ConfigError]:
        """Replace the dynamic settings of this broker and of all brokers.

        Returns an error for each invalid setting, which is ignored. Other tools can write such
        settings.
        """
        problems: list[ConfigError] = []
        self._dynamic = _legal(own, problems)
        self._dynamic_default = _legal(default, problems)
        for throttle, name in zip(self._throttles, RATES, strict=False):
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


def _legal(texts: Mapping[str, str], problems: list[ConfigError]) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, text in texts.items():
        try:
            check_dynamic(name, text)
            found[name] = text
        except ConfigError as error:
            problems.append(error)
    return found


@cache
def documentation_of_all() -> Mapping[str, str]:
    """Map Kafka's name of each setting to its description."""
    docs, by_name = field_docs(BrokerConfig), {}
    for name, each in catalog().items():
        if each.field:
            by_name[name] = " ".join(docs[each.field].split())
        elif name in _TOPIC_SETTINGS:
            by_name[name] = documentation()[_TOPIC_SETTINGS[name]]
        elif each.row:
            by_name[name] = f"{each.row.fate.capitalize()}: {each.row.reason}."
    for name in DURATIONS:
        by_name[name] = "The static setting in ms, rounded down to this unit."
    return by_name


@cache
def _built_in_texts() -> Mapping[str, str]:
    return _texts(BrokerConfig(data="/"))


def _texts(config: BrokerConfig) -> dict[str, str]:
    """Return all settings of a configuration as text, by Kafka's names."""
    topics = config.topic_defaults().as_texts()
    texts = {name: each.default for name, each in catalog().items() if each.default is not None}
    texts |= {broker: topics[topic] for broker, topic in _TOPIC_SETTINGS.items()}
    texts |= config.other_settings
    texts |= {name: text_of(getattr(config, x.field)) for name, x in catalog().items() if x.field}
    texts["listeners"] = ",".join(map(str, config.opened_listeners().values()))
    texts["advertised.listeners"] = ",".join(map(str, config.advertised().values()))
    for name, (source, unit_ms) in DURATIONS.items():
        texts[name] = str(min(getattr(config, source) // unit_ms, INT32_MAX))
    release = config.pinned_release()
    return texts | {PROTOCOL_VERSION: release.name if release else RELEASES[KAFKA_4_4]}
