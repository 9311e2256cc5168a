"""Types and limits of settings, conversion between text and typed values, and the errors.

Source: Kafka `ConfigDef`. The errors have Kafka's wording, because programs and people search
for it.
"""

import re
from collections.abc import Callable
from dataclasses import Field, field, fields
from functools import cache
from typing import Any, Final, Literal

from duolog_protocol.broker.admin_messages import ConfigType
from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

INT32_MAX: Final = (1 << 31) - 1
INT64_MAX: Final = (1 << 63) - 1
LONG: Final = ConfigType.LONG
SHORT: Final = ConfigType.SHORT
LIST: Final = ConfigType.LIST
_TYPES: Final[dict[object, ConfigType]] = {
    int: ConfigType.INT,
    bool: ConfigType.BOOLEAN,
    float: ConfigType.DOUBLE,
}
_INTEGER: Final = re.compile(r"[+-]?[0-9]{1,30}")
_DECIMAL: Final = re.compile(r"[+-]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][+-]?[0-9]+)?")
_BITS: Final = {ConfigType.SHORT: 16, ConfigType.INT: 32, ConfigType.LONG: 64}
_SHOWN_CHARS: Final = 200
"""Maximum length of a value in an error message, which has at most 1 KiB."""


class InvalidSettingError(ConfigError):
    """The value of a setting has the wrong type or is outside of its limits."""

    def __str__(self) -> str:
        value = str(self.value)[:_SHOWN_CHARS]
        return f"Invalid value {value} for configuration {self.field}: {self.rule}"


class UnknownSettingError(ConfigError):
    """No setting has this name."""

    def __init__(self, kind: str, name: str, nearest: str) -> None:
        super().__init__(name, "", f"the nearest one is {nearest}")
        self.kind = kind

    def __str__(self) -> str:
        return f"Unknown {self.kind} config name: {self.field[:_SHOWN_CHARS]}; {self.rule}"


class Rule(NamedTuple):
    """Type and limits of one setting."""

    config_type: ConfigType
    low: float | None = None
    """Minimum value; None means the minimum of the type."""
    high: float | None = None
    """Maximum value; None means the maximum of the type."""
    choices: tuple[str, ...] = ()
    """Allowed values, or allowed elements of a list; empty means any."""
    problem: Callable[[Any], str | None] | None = None
    """Additional check; returns the reason why a value is invalid, or None."""

    def parse(self, name: str, text: str) -> Any:
        """Convert text to a typed value; a list stays text. Raises InvalidSettingError."""
        text = text.strip()
        value: Any = text
        match self.config_type:
            case ConfigType.BOOLEAN:
                value = {"true": True, "false": False}.get(text.lower())
                if value is None:
                    rule = "Expected value to be either true or false"
                    raise InvalidSettingError(name, text, rule)
            case ConfigType.SHORT | ConfigType.INT | ConfigType.LONG:
                value = int(text) if _INTEGER.fullmatch(text) else None
            case ConfigType.DOUBLE:
                value = float(text) if _DECIMAL.fullmatch(text) else None
            case ConfigType.LIST:
                value = ",".join(elements(text))
        if value is None:
            raise self._not_a_number(name, text)
        self.check(name, value)
        return value

    def check(self, name: str, value: Any) -> None:
        """Raise InvalidSettingError unless a typed value is within the limits."""
        bits = _BITS.get(self.config_type)
        if bits is not None and not -(1 << (bits - 1)) <= value < 1 << (bits - 1):
            raise self._not_a_number(name, value)
        if self.low is not None and value < self.low:
            raise InvalidSettingError(name, value, f"Value must be at least {self.low}")
        if self.high is not None and value > self.high:
            raise InvalidSettingError(name, value, f"Value must be no more than {self.high}")
        if self.choices:
            is_list = self.config_type is ConfigType.LIST
            for each in elements(value) if is_list else [value]:
                if each not in self.choices:
                    rule = f"String must be one of: {', '.join(self.choices)}"
                    raise InvalidSettingError(name, each, rule)
        problem = self.problem(value) if self.problem is not None else None
        if problem is not None:
            raise InvalidSettingError(name, value, problem)

    def _not_a_number(self, name: str, value: object) -> InvalidSettingError:
        return InvalidSettingError(name, value, f"Not a number of type {self.config_type.name}")


def setting[T](
    default: T,
    low: float | None = None,
    high: float | None = None,
    *,
    kafka: ConfigType | None = None,
    choices: tuple[str, ...] = (),
    problem: Callable[[Any], str | None] | None = None,
    clamps: Literal["low", "high", None] = None,
    dynamic_from: int | None = None,
    broker: str | None = None,
) -> T:
    """Declare a setting as a dataclass field, with its default and its valid values.

    `kafka` is Kafka's type, if the annotation does not give it. `clamps` names the limit, `low` or
    `high`, that replaces a value beyond it instead of causing an error. `dynamic_from` makes a
    broker setting changeable at run time, and is the lowest value allowed then. For a topic
    setting, `broker` names the broker setting that provides its default.
    """
    rule = {"low": low, "high": high, "choices": choices, "problem": problem}
    notes = {"rule": rule, "kafka": kafka, "clamps": clamps, "dynamic_from": dynamic_from}
    return field(default=default, metadata=notes | {"broker": broker})


def only(default: object, missing_feature: str) -> Callable[[object], str | None]:
    """Return a validator that accepts only the default, for a feature that kbroker lacks."""
    shown = text_of(default) or "an empty value"
    problem = f"kbroker does not support {missing_feature}; remove the setting, or use {shown}"
    return lambda value: None if text_of(value) == text_of(default) else problem


def same_as(owner: Any, name: str) -> Any:
    """Declare a field with the default and the limits of the field of another dataclass."""
    source = owner.__dataclass_fields__[name]
    return field(default=source.default, metadata=source.metadata)


def rule_of_field(declared: Field[Any]) -> Rule:
    """Return the type and the limits of the setting that a dataclass field declares."""
    config_type = declared.metadata.get("kafka") or _TYPES.get(declared.type)
    return Rule(config_type or ConfigType.STRING, **declared.metadata.get("rule", {}))


def range_of(declared: Field[Any]) -> tuple[Any, Any]:
    """Return the minimum and the maximum of a numeric field."""
    rule = declared.metadata.get("rule", {})
    low, high = rule.get("low"), rule.get("high")
    return -INT64_MAX - 1 if low is None else low, INT64_MAX if high is None else high


@cache  # each start of a broker builds its settings twice
def _ranges(cls: Any) -> list[tuple[str, Any, Any, str | None]]:
    numbers = [each for each in fields(cls) if each.type in (int, float)]
    return [(x.name, *range_of(x), x.metadata.get("clamps")) for x in numbers if x.name != "seed"]


def apply_ranges(config: Any) -> None:
    """Check the numeric settings of a dataclass: clamp them if allowed, else raise ConfigError."""
    for name, low, high, clamps in _ranges(config.__class__):
        value = getattr(config, name)
        if low <= value <= high:
            continue
        if value < low and clamps == "low":
            object.__setattr__(config, name, low)
        elif value > high and (high == INT64_MAX or clamps == "high"):
            object.__setattr__(config, name, high)
        else:
            rule = f"must be at most {high}" if value > high else f"must be at least {low}"
            raise ConfigError(name, value, rule)


def elements(text: str) -> list[str]:
    """Split a comma-separated list; an empty text has no elements."""
    return [each.strip() for each in text.split(",")] if text.strip() else []


def text_of(value: object) -> str:
    """Convert a typed value to text as Kafka does."""
    return str(value).lower() if isinstance(value, bool) else str(value)


def nearest_name(name: str, known: list[str]) -> str:
    """Return the known name that is most similar to an unknown one."""
    import difflib

    return difflib.get_close_matches(name, known, n=1, cutoff=0.0)[0]
