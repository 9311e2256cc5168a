"""The addresses of a client that is given none: those of the environment, or the local ones."""

import os
from typing import Final

from duolog_protocol.errors import ConfigError


class DefaultAddress(str):
    """The default of an argument. A program that passes the same text means that address."""

    __slots__ = ()


DEFAULT_BROKERS: Final[str] = DefaultAddress("127.0.0.1:9092")
DEFAULT_ZKSERVERS: Final[str] = DefaultAddress("127.0.0.1:2181")


def or_variable[T](given: T, variable: str) -> T | str:
    """Return the value of an environment variable in place of a default. Raises ConfigError."""
    if not isinstance(given, DefaultAddress):
        return given
    address = os.environ.get(variable, str(given))
    if not address.strip():
        raise ConfigError(variable, address, "is empty: set it to an address, or unset it")
    return address
