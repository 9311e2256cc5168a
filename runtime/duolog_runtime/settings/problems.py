"""The kinds of errors in settings and arguments, and a list that reports several at once."""

import errno
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Final

from duolog_protocol.errors import ConfigError

PROPERTIES: Final = "the properties"
"""The source of the settings that were translated from Kafka's or ZooKeeper's names."""
_LISTEN_REMEDIES: Final[dict[int | None, str]] = {
    errno.EADDRINUSE: "choose another port, unless the process that is using it should not run",
    errno.EACCES: "choose a port that needs no privileges",
}


class UsageError(ConfigError):
    """A command was used incorrectly. `rule` is a whole sentence, and is all that the user sees."""

    def __str__(self) -> str:
        return self.rule


class SettingUsageError(ConfigError):
    """A setting is missing, unsupported or in conflict with another, or its value is secret.

    The message omits the value, so `rule` completes a sentence that begins with the setting's name.
    """

    def __str__(self) -> str:
        return f"setting {self.field} {self.rule}"


class SettingTypeError(ConfigError):
    """A value cannot be converted to its setting's type. `source` says where it was set."""

    def __init__(self, field: str, value: object, expectation: str, source: str) -> None:
        super().__init__(field, value, f"{expectation} (from {source})")
        self.expectation = expectation
        self.source = source


class ListenError(ConfigError):
    """A server cannot open its port. `errno` is the operating system's reason."""

    def __init__(self, field: str, port: int, host: str, cause: OSError, hint: str = "") -> None:
        remedy = _LISTEN_REMEDIES.get(cause.errno, "check that this is a local address")
        rule = f"cannot listen on this port at {host}: {cause.strerror or cause} ({remedy})"
        super().__init__(field, port, f"{rule}. {hint}" if hint else rule)
        self.errno = cause.errno


class SeveralConfigErrors(ConfigError):
    """More than one setting is wrong. The attributes of `ConfigError` describe the first one."""

    def __init__(self, errors: Sequence[ConfigError]) -> None:
        super().__init__(errors[0].field, errors[0].value, errors[0].rule)
        self.errors = errors

    def __str__(self) -> str:
        return "\n  ".join([f"{len(self.errors)} problems:", *map(str, self.errors)])


class SettingErrors:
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

    def require(
        self,
        holds: bool,
        field: str,
        value: object,
        rule: str,
        kind: type[ConfigError] = ConfigError,
    ) -> None:
        """Add an error unless `holds` is true."""
        if not holds:
            self.add(kind(field, value, rule))

    def check(self, name_of: Callable[[str], str] = str) -> None:
        """Raise ConfigError if there are errors. `name_of` returns the user's name of a field."""
        errors = [renamed(error, name_of(error.field)) for error in self.errors]
        if errors:
            raise errors[0] if len(errors) == 1 else SeveralConfigErrors(errors)


def renamed(error: ConfigError, name: str) -> ConfigError:
    """Return the same error for the setting `name`."""
    if name == error.field:
        return error
    if isinstance(error, SettingTypeError) and error.source == PROPERTIES:
        return ConfigError(name, error.value, error.expectation)  # the name shows the source
    if isinstance(error, SettingUsageError):
        return SettingUsageError(name, error.value, error.rule)
    return ConfigError(name, error.value, error.rule)
