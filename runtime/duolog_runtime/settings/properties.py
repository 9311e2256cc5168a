"""Reads the settings files of Java programs. Errors never show a line: it may have a password.

Source: `java.util.Properties.load`. Unlike Java, this module reads UTF-8 instead of Latin-1, and
ignores blanks after the backslash that continues an unfinished `sasl.jaas.config`.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_protocol.tuples import NamedTuple

from ..system import IS_WINDOWS
from .given import Given, GivenSettings
from .text_files import MAX_SMALL_BYTES, NOT_UTF_8

_BLANKS: Final = " \t\f"
_TRIMMED: Final = "".join(map(chr, range(33)))
"""The characters that Java's `String.trim` removes."""
_LINE: Final = r"(?s)((?:\\.|[^\\=: \t\f])*)[ \t\f]*[=:]?[ \t\f]*(.*)"
_ESCAPE: Final = r"(?s)\\(u[0-9a-fA-F]{4}|.)"
_UNDECODED_BYTE: Final = "[\udc80-\udcff]"
_PATH_NAME: Final = r"data(dir)?|dynamicconfigfile|log\.dirs?|.*[._](location|file|login\.config)"
_LOST_BACKSLASH: Final = r"^[A-Za-z]:(?![/\\])|[\x00-\x1f]"
"""A drive without a root, or a control character: `C:\\data` and `\\tmp` after Java's escapes."""
_PROTECTION: Final = (
    r"ssl|tls|sasl|jaas|auth|secur|passw|secret|credential|kerberos|encrypt|principal|certificate"
    r"|keystore|truststore|x509|fips|super|\bacls?\b|\busers?\b|listener"
)


class Property(NamedTuple):
    """An entry of a file, exactly as `java.util.Properties` has it."""

    line_number: int
    name: str
    value: str


def read_java_properties(
    setting: str, path: str, literal: tuple[str, ...] = (), *, checks_paths: bool = False
) -> GivenSettings:
    """Return the settings of a file, with names in lower case. Raises ConfigError.

    Values are trimmed, as by Kafka and ZooKeeper. A line without a usual name gets the name
    `(line N)`, unless it seems to be a security setting. For `literal`, see `read_entries`.
    With `checks_paths`, Windows refuses a server's path that has lost its backslashes.
    """
    found = GivenSettings()
    for number, name, value in read_entries(setting, path, literal):
        given = Given(name.lower(), value.strip(_TRIMMED), name)
        if not re.fullmatch(r"[\w.-]+", name):
            if may_protect(f"{name} {value}"):
                raise ConfigError(setting, path, f"line {number} must be NAME=VALUE")
            given = Given(f"(line {number})", "", f"(line {number})")
        if checks_paths and IS_WINDOWS:
            _check_windows_path(name, value)
        found.pop(given.name, None)  # the order is that of the last occurrences
        found.add(given)
    return found


def _check_windows_path(name: str, value: str) -> None:
    value = value.rstrip(_TRIMMED)  # a tab at the start comes from an escape
    if re.fullmatch(_PATH_NAME, name.lower()) and re.search(_LOST_BACKSLASH, value):
        rule = "is no usable path, because \\ begins an escape in this file: write / or \\\\ for it"
        raise ConfigError(name, value, rule)


def read_entries(setting: str, path: str, literal: tuple[str, ...] = ()) -> Iterator[Property]:
    """Yield the entries of a file. Raises ConfigError.

    The values of the names in `literal` have no escapes and no continued lines.
    """
    for number, line in _logical_lines(_lines(setting, path), literal):
        if re.search(_UNDECODED_BYTE, line):
            raise ConfigError(setting, path, f"line {number} is not UTF-8: save the file as UTF-8")

        name, value = _split(line)
        if name.lower() in literal:
            yield Property(number, name, value)
        elif any(code == "u" for code in re.findall(_ESCAPE, line)):
            rule = (
                f"line {number} has \\u without four hexadecimal digits: write \\\\ for a backslash"
            )
            raise ConfigError(setting, path, rule)
        else:
            try:
                yield Property(number, unescaped(name, "strict"), unescaped(value, "strict"))
            except UnicodeError:
                rule = f"line {number} has half of a surrogate pair: write the character itself"
                raise ConfigError(setting, path, rule) from None


def _logical_lines(lines: Iterable[str], literal: tuple[str, ...]) -> Iterator[tuple[int, str]]:
    """Join continued lines, and leave out comments. Each has the number of its first line."""
    parts: list[str] = []
    first, name = 0, ""
    for number, whole in enumerate(lines, 1):
        line, is_literal = whole.lstrip(_BLANKS), False
        if not any(parts):  # also after a line with nothing but a backslash
            parts = []
            if not line or line[0] in "#!":
                continue
            first, name = number, _split(line)[0].lower()
            is_literal = name in literal
        if name.endswith("sasl.jaas.config") and not line.rstrip(f"{_BLANKS}\\").endswith(";"):
            # Kafka refuses JAAS that ends before its semicolon, so the blanks are a mistake.
            line = line.rstrip(_BLANKS)
        is_continued = not is_literal and (len(line) - len(line.rstrip("\\"))) % 2
        parts.append(line[:-1] if is_continued else line)
        if not is_continued:
            yield first, "".join(parts)
            parts = []
    if parts:
        yield first, "".join(parts)


def _split(line: str) -> tuple[str, str]:
    parts = re.fullmatch(_LINE, line)
    assert parts is not None
    return parts[1], parts[2]


def _lines(setting: str, path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_SMALL_BYTES + 1)
        if len(data) > MAX_SMALL_BYTES:
            raise ConfigError(setting, path, f"is larger than {MAX_SMALL_BYTES} bytes")
    except OSError as error:
        raise ConfigError(setting, path, f"cannot be read: {error.strerror or error}") from error

    # Comments may be in any encoding, so only `read_entries` refuses other bytes.
    text = data.decode("utf-8-sig", "surrogateescape")
    if "\0" in text:
        raise ConfigError(setting, path, NOT_UTF_8)

    # Java continues a last line into an empty one only after CR LF.
    lines = re.split("\r\n|\r|\n", text)
    return lines[:-1] if text.endswith(("\r", "\n")) and not text.endswith("\r\n") else lines


def unescaped(text: str, errors: str = "replace") -> str:
    """Replace the escapes of a properties file by their characters."""

    def character(escape: re.Match[str]) -> str:
        code = escape[1]
        if len(code) > 1:
            return chr(int(code[1:], 16))
        return {"n": "\n", "r": "\r", "t": "\t", "f": "\f"}.get(code, code)

    units = re.sub(_ESCAPE, character, text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", errors)


def may_protect(name: str) -> bool:
    """Return whether the name of an unknown setting suggests that ignoring it is unsafe."""
    return re.search(_PROTECTION, name.lower().replace("_", ".")) is not None
