"""A setting of Kafka or ZooKeeper, with the file or variable in which the user wrote it.

Error messages use that origin to tell the user where to correct the setting.
"""

from collections.abc import Iterator, Mapping, MutableMapping
from typing import Final

from duolog_protocol.tuples import NamedTuple

from .problems import SettingUsageError

HIDDEN: Final = "(hidden)"


class Given(NamedTuple):
    """One setting."""

    name: str
    """The usual name, in lower case."""
    value: str
    origin: str
    """The name as the user wrote it, such as `KAFKA_LOG_DIRS`."""
    problem: str = ""
    """If not empty, why the setting stops the start, as the rule of a `SettingUsageError`."""

    def check(self) -> None:
        """Raise ConfigError if the reader of this setting has refused it."""
        if self.problem:
            raise SettingUsageError(self.origin, HIDDEN, self.problem)


class GivenSettings(MutableMapping[str, str]):
    """Maps names to values, and keeps the `Given` of each name. `|` keeps them too."""

    def __init__(self, *sources: Mapping[str, str]) -> None:
        """Later sources have priority."""
        self.entries: dict[str, Given] = {}
        self.users: dict[str, str] = {}
        """Passwords of the users that the variables of an image create."""
        for source in sources:
            self |= source

    def add(self, given: Given) -> None:
        """Add or replace a setting."""
        self.entries[given.name] = given

    def origin_of(self, name: str) -> str:
        """Return the name of a setting as the user wrote it."""
        return self.entries[name].origin if name in self.entries else name

    def __getitem__(self, name: str) -> str:
        return self.entries[name].value

    def __setitem__(self, name: str, value: str) -> None:
        self.add(Given(name, value, name))

    def __delitem__(self, name: str) -> None:
        del self.entries[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    def __ior__(self, other: Mapping[str, str]) -> GivenSettings:
        if isinstance(other, GivenSettings):
            self.entries |= other.entries
            self.users |= other.users
        else:
            self.update(other)
        return self

    def __or__(self, other: Mapping[str, str]) -> GivenSettings:
        return GivenSettings(self, other)

    def __ror__(self, other: Mapping[str, str]) -> GivenSettings:
        return GivenSettings(other, self)


def refused_variables(names: Iterator[str]) -> GivenSettings:
    """Return variables of Kafka's or ZooKeeper's images as settings that stop the start."""
    rule = "is only supported by `duolog server --image`: use that command, or unset the variable"
    found = GivenSettings()
    for name in names:
        found.add(Given(name, "", name, rule))
    return found
