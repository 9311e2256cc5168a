"""Parses Kafka's `listeners`, `advertised.listeners` and `listener.security.protocol.map`.

The parser accepts invalid values. `BrokerConfig` checks them later, and reports the errors.
"""

import re
from collections.abc import Mapping
from typing import Final

from duolog_protocol.tuples import NamedTuple

from ..security.settings import split
from .broker_config import field_of

SECURE_PROTOCOLS: Final = frozenset({"SSL", "SASL_SSL", "SASL_PLAINTEXT"})


class ListedListener(NamedTuple):
    """An element of `listeners` or `advertised.listeners`."""

    name: str
    """In upper case."""
    address: str
    text: str

    @property
    def has_host(self) -> bool:
        """Whether the address is more than a port."""
        return not self.address.startswith(":")


def listed(text: str) -> list[ListedListener]:
    """Parse `NAME://HOST:PORT,...`."""
    parts = [(each, each.partition("://")) for each in split(text)]
    return [ListedListener(name.upper(), address, each) for each, (name, _, address) in parts]


def protocols_in(text: str) -> dict[str, str]:
    """Parse `NAME:PROTOCOL,...`; the result is in upper case."""
    parts = [each.partition(":") for each in split(text.upper())]
    return {name.strip(): protocol.strip() for name, _, protocol in parts}


def protocol_of(name: str, protocols: Mapping[str, str]) -> str:
    """Return the protocol of a listener, which without an entry may be named after one."""
    return protocols.get(name) or (name if name in SECURE_PROTOCOLS else "PLAINTEXT")


class KafkaListeners:
    """The parsed settings about listeners."""

    def __init__(self, given: Mapping[str, str]) -> None:
        texts = {field_of(name): value for name, value in given.items()}
        self.opened = listed(texts.get("listeners", ""))
        self.advertised = listed(texts.get("advertised_listeners", ""))
        self.protocols = protocols_in(texts.get("listener_security_protocol_map", ""))
        self.controllers = split(texts.get("controller_listener_names", "").upper())

    def of_brokers(self, listeners: list[ListedListener]) -> list[ListedListener]:
        """Leave out the listeners of controllers."""
        return [each for each in listeners if each.name not in self.controllers]

    @property
    def used_protocols(self) -> set[str]:
        """The protocols of the broker's listeners."""
        used = self.of_brokers(self.opened or self.advertised)
        return {protocol_of(each.name, self.protocols) for each in used}

    @property
    def named_protocols(self) -> set[str]:
        """`used_protocols` and the others of the map, which flags may use."""
        return self.used_protocols | {*self.protocols.values()}

    def find(self, written: str) -> str:
        """Return the listener in `listener.name.NAME`, where a variable has dots for _ and -."""
        pattern = re.sub(r"\W|_", "[_-]", written.upper())
        known = [*(each.name for each in self.opened), *self.protocols, *self.controllers]
        return next((e for e in known if re.fullmatch(pattern, e)), field_of(written).upper())
