"""Listeners in Kafka's notation, NAME://HOST:PORT, for settings and registrations. No I/O.

Source: KIP-103.
"""

import re
from typing import Final

from duolog_protocol.addresses import join_address, split_address
from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

PLAINTEXT: Final = "PLAINTEXT"
ALL_INTERFACES: Final = ("0.0.0.0", "::")
_LISTENER: Final = re.compile(r"([\w-]+)://(\[?[\w.:%-]*\]?:\d{1,5})", re.ASCII)


class NamedListener(NamedTuple):
    """A named address of a broker."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.name}://{join_address(self.host, self.port)}"


def parse_listener(text: str) -> NamedListener | None:
    """Return the listener, None if the text is invalid. An empty host means all interfaces."""
    match = _LISTENER.fullmatch(text.strip())
    if match is None:
        return None
    host, port = split_address(match[2])
    if not port or int(port) > 65_535:
        return None
    return NamedListener(match[1].upper(), host or ALL_INTERFACES[0], int(port))


def parse_listeners(setting: str, text: str) -> dict[str, NamedListener]:
    """Return the comma-separated listeners of a setting by name. Raises ConfigError."""
    listeners: dict[str, NamedListener] = {}
    for part in filter(str.strip, text.split(",")):
        listener = parse_listener(part)
        if listener is None:
            raise ConfigError(setting, part, "must be NAME://HOST:PORT")
        if listeners.setdefault(listener.name, listener) is not listener:
            rule = f"the listener {listener.name} is listed twice: use different names"
            raise ConfigError(setting, text, rule)
    return listeners
