"""Reads the settings files of Java programs. Errors never show a line: it may have a password."""

from __future__ import annotations

import re
from typing import Final

from duolog_protocol.errors import ConfigError

from .text_files import read_small_text

HIDDEN: Final = "(hidden)"
JAAS_OPTION: Final = re.compile(
    r"""([\w.@$*-]+)\s*=\s*(?:(["'])((?:\\.|(?!\2)[^\\])*)\2|([^\s;]+))"""
)
"""Name, quote, quoted value and unquoted value of an option of a login module."""
_LINE: Final = r"([\w.-]+)(?:\s*[=:]|\s|$)\s*(.*)"
_PROTECTION: Final = (
    r"ssl|tls|sasl|jaas|auth|secur|passw|secret|credential|kerberos|encrypt|principal|certificate"
    r"|keystore|truststore|x509|fips|super|\bacls?\b|\busers?\b|listener"
)


def read_java_properties(setting: str, path: str, literal: tuple[str, ...] = ()) -> dict[str, str]:
    """Return the settings of a file, with names in lower case. Raises ConfigError.

    The values of the names in `literal` have no escapes and no continued lines.
    """
    found: dict[str, str] = {}
    lines = enumerate(map(str.strip, read_small_text(setting, path).split("\n")), 1)
    for number, line in lines:
        if not line or line[0] in "#!":
            continue
        if not (parts := re.fullmatch(_LINE, line)):
            raise ConfigError(setting, path, f"line {number} must be NAME=VALUE")
        name, value = parts[1].lower(), parts[2]
        if name not in literal:
            while (len(value) - len(value.rstrip("\\"))) % 2:
                value = value[:-1] + next(lines, (0, ""))[1]
            value = unescaped(value)
        found.pop(name, None)  # the order is that of the last occurrences
        found[name] = value
    return found


def unescaped(text: str) -> str:
    """Replace Java's escapes by their characters."""

    def character(escape: re.Match[str]) -> str:
        code = escape[1]
        if len(code) > 1:
            return chr(int(code[1:], 16))
        return {"n": "\n", "r": "\r", "t": "\t"}.get(code, code)

    units = re.sub(r"\\(u[0-9a-fA-F]{4}|.)", character, text)
    return units.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def may_protect(name: str) -> bool:
    """Return whether the name of an unknown setting suggests that ignoring it is unsafe."""
    return re.search(_PROTECTION, name.lower().replace("_", ".")) is not None
