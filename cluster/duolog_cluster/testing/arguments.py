"""Check the arguments of a test cluster before any server starts."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields
from typing import Any

from duolog_protocol.errors import ConfigError


def check_names(given: Mapping[str, Any], known: Collection[str], advice: str) -> None:
    """Raise ConfigError for an unknown name, with a similar name or else the advice."""
    for name, value in given.items():
        if name not in known:
            from difflib import get_close_matches

            similar = get_close_matches(name, known, n=1, cutoff=0.8)
            hint = f"did you mean {similar[0]}?" if similar else advice
            raise ConfigError(name, value, f"unknown name; {hint}")


def checked_settings(daemon: str, given: object, *configs: type) -> dict[str, Any]:
    """Return the settings with `.` and `-` in their names replaced by `_`. Raises ConfigError."""
    if not isinstance(given, Mapping):
        raise ConfigError(daemon, given, "must be a dict of names and values")
    found = {str(name).replace(".", "_").replace("-", "_"): given[name] for name in given}
    defaults = {each.name: each.default for config in configs for each in fields(config)}
    check_names(found, defaults, f"see `{daemon} --help`")
    for name, value in found.items():
        if isinstance(value, str) and isinstance(default := defaults[name], int | float):
            raise ConfigError(name, value, f"must be a value such as {default}, without quotes")
    return found


def checked_topics(given: object) -> dict[str, int]:
    """Return the number of partitions of each topic. Raises ConfigError."""
    if isinstance(given, Mapping) and all(isinstance(each, int) for each in given.values()):
        return dict(given)
    rule = "must map names to numbers of partitions, such as {'orders': 3}"
    raise ConfigError("topics", given, rule)
