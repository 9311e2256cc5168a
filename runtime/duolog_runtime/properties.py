"""Reads the settings files of Java programs. Errors never show a line: it may have a password.

Source: `java.util.Properties.load`. Unlike Java, this module also reads UTF-8 and UTF-16.
"""

from __future__ import annotations

import re
from typing import Final, Self

from duolog_protocol.errors import ConfigError

from .text_files import MAX_SMALL_BYTES, encoding_of

HIDDEN: Final = "(hidden)"
_LINE: Final = r"((?:\\.|[^\\=:\s])*)\s*[=:]?\s*(.*)"
_PROTECTION: Final = (
    r"ssl|tls|sasl|jaas|auth|secur|passw|secret|credential|kerberos|encrypt|principal|certificate"
    r"|keystore|truststore|x509|fips|super|\bacls?\b|\busers?\b|listener"
)


class Written(str):
    """The value of a setting, with the name under which the user wrote it."""

    name: str
    problem: str
    """If not empty, the reason for which the setting stops the start."""

    def __new__(cls, value: str, name: str = "", problem: str = "") -> Self:
        self = super().__new__(cls, value)
        self.name, self.problem = name, problem
        return self


def written_name(name: str, value: str) -> str:
    """Return the name of a setting as the user wrote it."""
    return value.name if isinstance(value, Written) else name


def problem_of(value: str) -> ConfigError | None:
    """Return the error of a setting that its reader has refused."""
    if isinstance(value, Written) and value.problem:
        return ConfigError(value.name, HIDDEN, value.problem)
    return None


def read_java_properties(setting: str, path: str, literal: tuple[str, ...] = ()) -> dict[str, str]:
    """Return the settings of a file, with names in lower case. Raises ConfigError.

    The values of the names in `literal` have no escapes and no continued lines. A line without a
    usual name gets the name `(line N)`, unless it seems to be a security setting.
    """
    found: dict[str, str] = {}
    lines = enumerate(map(str.strip, _lines(setting, path)), 1)
    for number, first in lines:
        line = first
        if not line or line[0] in "#!":
            continue
        is_literal = re.split(r"[\s=:]", line)[0].lower() in literal
        while not is_literal and (len(line) - len(line.rstrip("\\"))) % 2:
            line = line[:-1] + next(lines, (0, ""))[1]
        parts = re.fullmatch(_LINE, line, re.DOTALL)
        assert parts is not None, number
        name, value = unescaped(parts[1]), parts[2] if is_literal else unescaped(parts[2])
        if not re.fullmatch(r"[\w.-]+", name):
            if may_protect(line):
                raise ConfigError(setting, path, f"line {number} must be NAME=VALUE")
            name, value = f"(line {number})", ""
        found.pop(name.lower(), None)  # the order is that of the last occurrences
        found[name.lower()] = Written(value, name)
    return found


def _lines(setting: str, path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_SMALL_BYTES + 1)
        if len(data) > MAX_SMALL_BYTES:
            raise ConfigError(setting, path, f"is larger than {MAX_SMALL_BYTES} bytes")
        if encoding_of(data) == "utf-16":
            data = data.decode("utf-16").encode()
    except OSError as error:
        raise ConfigError(setting, path, f"cannot be read: {error.strerror or error}") from error
    except UnicodeError:
        raise ConfigError(setting, path, "is not valid UTF-16: save it as UTF-8") from None
    if b"\0" in data:
        raise ConfigError(setting, path, "is not a text file in UTF-8: save it as UTF-8")
    return [_decoded(each) for each in data.splitlines()]


def _decoded(line: bytes) -> str:
    try:
        return line.decode("utf-8-sig")
    except UnicodeDecodeError:
        return line.decode("latin-1")


def unescaped(text: str) -> str:
    """Replace the escapes of a properties file by their characters."""

    def character(escape: re.Match[str]) -> str:
        code = escape[1]
        if len(code) > 1:
            return chr(int(code[1:], 16))
        return {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}.get(code, code)

    units = re.sub(r"\\(u[0-9a-fA-F]{4}|.)", character, text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def may_protect(name: str) -> bool:
    """Return whether the name of an unknown setting suggests that ignoring it is unsafe."""
    return re.search(_PROTECTION, name.lower().replace("_", ".")) is not None
