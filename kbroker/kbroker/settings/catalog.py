"""All settings of a broker by Kafka's names: the fields of `BrokerConfig`, and the table of others.

The start, changes at run time and DescribeConfigs look a setting up here.
"""

from collections.abc import Mapping
from dataclasses import fields
from functools import cache
from typing import Final

from duolog_protocol.broker.admin_messages import ConfigType
from duolog_protocol.tuples import NamedTuple

from ..metadata.setting_types import INT64_MAX, Rule, rule_of_field
from ..metadata.topic_rules.topic_config import RULES
from .broker_config import TOPIC_DEFAULTS, BrokerConfig
from .kafka_settings import SYNONYMS, TABLE, Row

_IN_LISTENERS: Final = ("host", "port", "advertised_host")
_RENAMED: Final = {
    field: name for name, field in reversed(SYNONYMS.items()) if field != "broker_id"
}
"""Field -> its first name in Kafka. `broker.id` is the field's own name, and precedes `node.id`."""
PROTOCOL_VERSION: Final = "inter.broker.protocol.version"
"""A setting of Kafka 3, from which tools learn the release."""


class BrokerSetting(NamedTuple):
    """The definition of one setting."""

    rule: Rule
    """The type, and the limits of a change at run time."""
    is_dynamic: bool = False
    field: str = ""
    """The field of `BrokerConfig` that has the value."""
    row: Row | None = None
    """The treatment of a setting without a field."""
    default: str | None = None
    """Kafka's default of a setting without a field."""


@cache
def catalog() -> Mapping[str, BrokerSetting]:
    """Return the settings that a broker describes."""
    settings = {
        name: BrokerSetting(Rule(ConfigType.STRING), row=row)
        for row in TABLE
        for name in (PROTOCOL_VERSION, "log.message.format.version")
        if name in row.others
    }
    settings |= [_defined(line, row) for row in TABLE for line in row.lines]
    for each in fields(BrokerConfig):
        if each.repr and each.name not in _IN_LISTENERS:
            low = each.metadata.get("dynamic_from")
            rule = Rule(rule_of_field(each).config_type, None if each.type is str else low)
            name = _RENAMED.get(each.name, each.name.replace("_", "."))
            settings[name] = BrokerSetting(rule, low is not None, each.name)
    for topic, name in TOPIC_DEFAULTS.items():
        is_dynamic = settings[name].is_dynamic or bool(settings[name].field)
        settings[name] = settings[name]._replace(rule=RULES[topic], is_dynamic=is_dynamic)
    for name, field in SYNONYMS.items():
        settings[name] = settings[name]._replace(field=field)
    return settings


def _defined(line: str, row: Row) -> tuple[str, BrokerSetting]:
    first, kind, *words = line.split()
    name, has_default, default = first.replace("=MAX", f"={INT64_MAX}").partition("=")
    ends = words[0].split("..") if words and ".." in words[0] else ("", "")
    low, high = [int(each) if each else None for each in ends]
    rule = Rule(ConfigType[kind.upper()], low, high)
    # A converted setting that is dynamic in Kafka is a secret, and the znodes store none.
    is_dynamic = "dynamic" in words and rule.config_type is not ConfigType.PASSWORD
    return name, BrokerSetting(rule, is_dynamic, "", row, default if has_default else None)
