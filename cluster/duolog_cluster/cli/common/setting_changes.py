"""The options -c and -d, which change settings of topics and brokers."""

import argparse
from collections.abc import Sequence

from duolog_runtime.daemon.config import BYTE_UNITS, whole_number
from duolog_runtime.settings.problems import UsageError

from ...units import without_unit


def add_changes(to: argparse.ArgumentParser, owner: str) -> None:
    """Add the options."""
    to.add_argument(
        "-c",
        "--config",
        action="append",
        default=[],
        metavar="NAME=VALUE",
        help=f"change a {owner} setting; values can have units, such as 7d or 5MB; repeatable",
    )
    to.add_argument(
        "-d",
        "--default",
        action="append",
        default=[],
        metavar="NAME",
        help=f"reset a {owner} setting to its default; repeatable",
    )


def changes_of(config: Sequence[str], default: Sequence[str]) -> dict[str, str | None]:
    """Return the new values; None restores a default. Raises ConfigError."""
    return {**dict.fromkeys(default), **settings_of(config)}


def settings_of(given: Sequence[str]) -> dict[str, str]:
    """Parse the values of --config. Raises ConfigError."""
    configs: dict[str, str] = {}
    for setting in given:
        name, equals, value = setting.partition("=")
        if not equals:
            raise UsageError("--config", setting, f"--config must be NAME=VALUE, not {setting!r}")
        configs[name] = without_unit(name, value)
    return configs


def size_bytes(text: str) -> int:
    """Parse a size, as the `type` of an argument."""
    number = whole_number(text, BYTE_UNITS)
    if number is None or not 0 < number <= 1 << 30:
        raise argparse.ArgumentTypeError(f"{text!r} must be a size up to 1GiB, such as 5MB")
    return number
