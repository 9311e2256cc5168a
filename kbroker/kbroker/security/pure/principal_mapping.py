"""Derives user names from the subjects of certificates. Source: KIP-371."""

import re
from functools import partial
from typing import Final

from duolog_protocol.errors import ConfigError

_SETTING: Final = "ssl_principal_mapping_rules"
_PART: Final = r"((?:\\.|[^\\/])*)"
_RULE: Final = rf"\s*(?:DEFAULT|RULE:{_PART}/{_PART}/([LU]?))\s*(?:,\s*|$)"


class PrincipalMapping:
    """The rules of `ssl.principal.mapping.rules`; the first one that matches applies."""

    def __init__(self, text: str) -> None:
        """Raises ConfigError."""
        self._rules: list[tuple[re.Pattern[str], str, str]] = []
        rest = text.strip() or "DEFAULT"
        while rest:
            found = re.match(_RULE, rest)
            if found is None:
                rule = "must be RULE:PATTERN/REPLACEMENT/[L|U] or DEFAULT, separated by commas"
                raise ConfigError(_SETTING, rest, rule)
            pattern, replacement, case = (
                ("(?s).+", "$0", "") if found[1] is None else found.groups()
            )
            try:
                compiled = re.compile(re.sub(r"\(\?<(?=\w)", "(?P<", pattern), re.ASCII)
            except re.error as error:
                raise ConfigError(
                    _SETTING, pattern, f"the pattern is not a valid regular expression: {error}"
                ) from None
            self._rules.append((compiled, replacement, case))
            rest = rest[found.end() :]

    def user_of(self, subject: str) -> str | None:
        """Return the user name; None if no rule matches."""
        for pattern, replacement, case in self._rules:
            if pattern.fullmatch(subject):
                user = pattern.sub(partial(_expand, replacement), subject)
                return user.lower() if case == "L" else user.upper() if case == "U" else user
        return None


def _expand(replacement: str, match: re.Match[str]) -> str:
    """Fill in a replacement in Java's notation. A reference to a missing group stays as it is."""
    groups = {str(n): match[n] or "" for n in range(match.re.groups + 1)} | match.groupdict("")
    digits = r"\d" if match.re.groups < 10 else r"\d\d?"
    return re.sub(
        rf"\\(.)|\$({digits})|\$\{{(\w+)\}}",
        lambda part: part[1] or groups.get(part[2] or part[3], part[0]),
        replacement,
    )
