"""Collects the errors in a server's settings, so that one failed start reports all of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import TracebackType

from duolog_protocol.errors import ConfigError


class SeveralConfigErrors(ConfigError):
    """More than one setting is wrong. The attributes of `ConfigError` describe the first one."""

    def __init__(self, errors: Sequence[ConfigError]) -> None:
        super().__init__(errors[0].field, errors[0].value, errors[0].rule)
        self.errors = errors

    def __str__(self) -> str:
        return "\n  ".join([f"{len(self.errors)} problems:", *map(str, self.errors)])


class Problems:
    """A list of errors. `with problems:` adds the ConfigError of its block, and continues."""

    def __init__(self) -> None:
        self.errors: list[ConfigError] = []

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _: TracebackType | None) -> bool:
        if isinstance(error, ConfigError):
            self.add(error)
        return isinstance(error, ConfigError)

    def add(self, error: ConfigError) -> None:
        """Add an error, unless the list has an equal one."""
        for each in error.errors if isinstance(error, SeveralConfigErrors) else [error]:
            if str(each) not in map(str, self.errors):
                self.errors.append(each)

    def require(self, holds: bool, field: str, value: object, rule: str) -> None:
        """Add an error unless `holds` is true."""
        if not holds:
            self.add(ConfigError(field, value, rule))

    def check(self, name_of: Callable[[str], str] = str) -> None:
        """Raise ConfigError if there are errors. `name_of` returns the user's name of a field."""
        errors = [
            each if (name := name_of(each.field)) == each.field
            else ConfigError(name, each.value, each.rule.removesuffix(" (from the properties)"))
            for each in self.errors
        ]  # fmt: skip
        if errors:
            raise errors[0] if len(errors) == 1 else SeveralConfigErrors(errors)
