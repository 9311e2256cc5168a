"""The settings of one group, which override those of the broker (config resource GROUP). No I/O.

Source: Kafka `GroupConfig`; KIP-848, KIP-932.
"""

import re
from collections.abc import Callable, Mapping
from typing import Final

from duolog_protocol.broker.admin_messages import ConfigType
from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

from .metadata_image import MetadataImage
from .setting_types import (
    InvalidSettingError,
    Rule,
    UnknownSettingError,
    nearest_name,
    only,
    text_of,
)

BrokerValue = Callable[[str], str | None]
"""Returns a setting of the broker by Kafka's name; None if the broker has no such setting."""

_BY_DURATION: Final = (
    r"(?i:P(?=[\dT])(?:(\d{1,9})D)?(?:T(?=\d)(?:(\d{1,9})H)?(?:(\d{1,12})M)?"
    r"(?:(\d{1,15}(?:\.\d{0,9})?)S)?)?)"
)


def duration_ms(reset: str) -> int | None:
    """Return the age in `by_duration:PnDTnHnMn.nS` (ISO 8601); None for any other text."""
    found = re.fullmatch("by_duration:" + _BY_DURATION, reset, re.ASCII)
    if found is None:
        return None
    units_ms = (86_400_000, 3_600_000, 60_000, 1000)
    return round(sum(float(x or 0) * ms for x, ms in zip(found.groups(), units_ms, strict=True)))


def _reset_problem(text: str) -> str | None:
    if text in {"earliest", "latest"} or duration_ms(text) is not None:
        return None
    return "The value must be 'earliest', 'latest' or of the form 'by_duration:PnDTnHnMn.nS'"


class Setting(NamedTuple):
    """One setting of a group.

    For `share.x`, the broker has the default in `group.share.x`, and the bounds in
    `group.share.min.x` and `group.share.max.x`. `default` and `bounds` are for the other settings.
    """

    rule: Rule
    default: str
    documentation: str
    bounds: tuple[int, int] | None = None
    is_internal: bool = False
    """Whether the setting is described only for groups that override it, as in Kafka."""


def _unsupported(
    feature: str, config_type: ConfigType, default: str, *, is_internal: bool = False
) -> Setting:
    rule = Rule(config_type, problem=only(default, feature))
    documentation = f"Only the default is accepted, because kbroker does not support {feature}."
    return Setting(rule, default, documentation, is_internal=is_internal)


def _number(least: int, documentation: str) -> Setting:
    return Setting(Rule(ConfigType.INT, least), "", documentation)


_SESSION: Final = _number(
    1, "How long a member may go without a heartbeat before it is removed, in ms."
)
_HEARTBEAT: Final = _number(1, "Interval between heartbeats, in ms.")
_ASSIGNMENT: Final = Setting(
    Rule(ConfigType.INT, 0),
    "1000",
    "Accepted for compatibility with Kafka's tools, but has no effect: assignments are never "
    "delayed.",
    bounds=(0, 15_000),
)
_DEAD_LETTERS: Final = "dead-letter queues for share groups"
_STREAMS: Final = "Streams groups (KIP-1071)"
_OFFLOAD: Final = _unsupported(
    "choosing the assignor's thread", ConfigType.BOOLEAN, "true", is_internal=True
)
SETTINGS: Final = {
    "consumer.assignment.interval.ms": _ASSIGNMENT,
    "consumer.assignor.offload.enable": _OFFLOAD,
    "consumer.heartbeat.interval.ms": _HEARTBEAT,
    "consumer.session.timeout.ms": _SESSION,
    "errors.deadletterqueue.copy.record.enable": _unsupported(
        _DEAD_LETTERS, ConfigType.BOOLEAN, "false"
    ),
    "errors.deadletterqueue.topic.name": _unsupported(_DEAD_LETTERS, ConfigType.STRING, ""),
    "share.assignment.interval.ms": _ASSIGNMENT,
    "share.assignor.offload.enable": _OFFLOAD,
    "share.auto.offset.reset": Setting(
        Rule(ConfigType.STRING, problem=_reset_problem),
        "latest",
        "Where the group starts in a topic that it has never read: `latest`, `earliest`, or "
        "an age such as `by_duration:PT1H`.",
    ),
    "share.delivery.count.limit": _number(2, "Maximum number of times a record is delivered."),
    "share.heartbeat.interval.ms": _HEARTBEAT,
    "share.isolation.level": Setting(
        Rule(ConfigType.STRING, choices=("read_committed", "read_uncommitted")),
        "read_uncommitted",
        "Whether the group receives records from open and aborted transactions.",
    ),
    "share.partition.max.record.locks": _number(
        100, "Maximum number of records in flight in one partition."
    ),
    "share.record.lock.duration.ms": _number(
        1000, "How long a member holds the lock on a record, in ms."
    ),
    "share.renew.acknowledge.enable": Setting(
        Rule(ConfigType.BOOLEAN), "true", "Whether a member may renew its locks."
    ),
    "share.session.timeout.ms": _SESSION,
    "streams.acceptable.recovery.lag": _unsupported(
        _STREAMS, ConfigType.LONG, "10000", is_internal=True
    ),
    "streams.assignment.interval.ms": _unsupported(_STREAMS, ConfigType.INT, "1000"),
    "streams.assignor.name": _unsupported(_STREAMS, ConfigType.STRING, "sticky"),
    "streams.assignor.offload.enable": _unsupported(
        _STREAMS, ConfigType.BOOLEAN, "true", is_internal=True
    ),
    "streams.heartbeat.interval.ms": _unsupported(_STREAMS, ConfigType.INT, "5000"),
    "streams.initial.rebalance.delay.ms": _unsupported(_STREAMS, ConfigType.INT, "3000"),
    "streams.num.standby.replicas": _unsupported(_STREAMS, ConfigType.INT, "0"),
    "streams.num.warmup.replicas": _unsupported(_STREAMS, ConfigType.INT, "2", is_internal=True),
    "streams.rack.aware.assignment.tags": _unsupported(_STREAMS, ConfigType.LIST, ""),
    "streams.session.timeout.ms": _unsupported(_STREAMS, ConfigType.INT, "45000"),
    "streams.task.offset.interval.ms": _unsupported(
        _STREAMS, ConfigType.INT, "60000", is_internal=True
    ),
}


def number(image: MetadataImage, group_id: str, name: str, default: int) -> int:
    """Return a numeric setting of a group, or `default` if the group does not override it."""
    return int(image.group_configs.get(group_id, {}).get(name, default))


def rule_of(name: str) -> Rule:
    """Return the type and limits of a setting. Raises ConfigError for an unknown name."""
    if name not in SETTINGS:
        raise UnknownSettingError("group", name, nearest_name(name, list(SETTINGS)))
    return SETTINGS[name].rule


def default_of(name: str, broker: BrokerValue) -> str:
    """Return the value for a group that does not override a setting."""
    return broker(f"group.{name}") or SETTINGS[name].default


def check(texts: Mapping[str, str], broker: BrokerValue) -> None:
    """Raise ConfigError unless the settings of a group are valid and within the broker's bounds."""
    values = {name: rule_of(name).parse(name, text) for name, text in texts.items()}
    for name, value in values.items():
        if SETTINGS[name].rule.low is not None:  # a number that a group can choose
            bounds = SETTINGS[name].bounds or (0, 0)
            kind, _, rest = name.partition(".")
            names = f"group.{kind}.min.{rest}", f"group.{kind}.max.{rest}"
            low, high = int(broker(names[0]) or bounds[0]), int(broker(names[1]) or bounds[1])
            if not low <= value <= high:
                rule = f"must be in the range {low} to {high} (set by {names[0]} and {names[1]})"
                raise InvalidSettingError(name, value, rule)
    for kind in ("consumer", "share"):
        names = f"{kind}.session.timeout.ms", f"{kind}.heartbeat.interval.ms"
        session, heartbeat = [int(values.get(each) or default_of(each, broker)) for each in names]
        if session <= heartbeat and values.keys() & names:
            raise InvalidSettingError(names[0], session, f"must be greater than {names[1]}")


def valid_part(texts: Mapping[str, str], problems: list[ConfigError]) -> dict[str, str]:
    """Return stored settings in their normal form. Other tools can write invalid ones."""
    found: dict[str, str] = {}
    for name, text in texts.items():
        try:
            found[name] = text_of(rule_of(name).parse(name, text))
        except ConfigError as error:
            problems.append(error)
    return found
