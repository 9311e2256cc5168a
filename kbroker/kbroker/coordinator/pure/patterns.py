"""Matches the regular expressions that clients send, in RE2's syntax and in limited time.

The broker matches these expressions against topic names with the package `google-re2`. If that
package is not installed, it uses Python's module `re` instead. `re` backtracks, which can take very
long. This module then accepts only expressions that need little backtracking, and that mean the
same in RE2 and in `re`.
"""

import re
from importlib.util import find_spec
from typing import Any, Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

MAX_PATTERN_CHARS: Final = 4096
MAX_UNICODE_CLASSES: Final = 50
"""The parser expands each `\\p` before the limit of the memory applies."""
HAS_RE2 = find_spec("re2") is not None
_MAX_MEMORY_BYTES: Final = 256 * 1024
_LENGTHS: Final = 250
"""Number of the possible lengths of a part of a topic's name."""
_MAX_STEPS: Final = 5_000_000
_MAX_DEPTH: Final = 20
_NEEDS_RE2: Final = (
    "the broker needs the RE2 library to evaluate this pattern: pip install google-re2"
)
_CHARACTER: Final = r"(?:\\[dDwW._-]|[\w.^$-]|\[\^?(?:\\[dw._-]|[\w.]|-(?!-))+\])"
_TOKEN: Final = rf"(?a)\((?:\?:)?|\)\??|\||{_CHARACTER}(?:(\?)|([*+]|\{{\d\d?(?:,\d{{0,3}})?\}}))?"


class Pattern:
    """A compiled expression. Raises BrokerError (INVALID_REGULAR_EXPRESSION)."""

    def __init__(self, text: str, *, for_topics: bool = True) -> None:
        """`for_topics`: all names are ASCII and have at most 249 characters."""
        try:
            if len(text) > MAX_PATTERN_CHARS:
                raise ValueError(f"the pattern has more than {MAX_PATTERN_CHARS} characters")
            if text.lower().count("\\p") > MAX_UNICODE_CLASSES:
                raise ValueError(f"the pattern has more than {MAX_UNICODE_CLASSES} Unicode classes")
            if HAS_RE2:
                self._compiled = _compile(text, for_topics)
                self._size: int = self._compiled.programsize
            elif for_topics and (steps := _backtracking_steps(text)) <= _MAX_STEPS:
                self._compiled = re.compile(text.encode())
                self._size = steps // _LENGTHS
            else:
                raise ValueError(_NEEDS_RE2)
        except (ValueError, re.error) as error:
            raise BrokerError(
                f"{text[:200]!r} is not a valid regular expression (RE2 syntax): {error}",
                KafkaErrorCode.INVALID_REGULAR_EXPRESSION,
            ) from error

    def matches(self, name: str) -> bool:
        """Return whether the expression matches the whole name."""
        return self._compiled.fullmatch(name.encode()) is not None

    def cost(self, name: str) -> int:
        """Return the approximate time of `matches` in the worst case, in µs."""
        return 3 + self._size * len(name) // 100


def _compile(text: str, for_topics: bool) -> Any:
    """Compile with RE2. Raises ValueError."""
    import re2

    options = re2.Options()
    options.max_mem = _MAX_MEMORY_BYTES
    options.log_errors = False
    options.never_capture = True
    if for_topics and text.isascii() and "\\x{" not in text:
        # `\pL` takes 1,200 instructions in UTF-8 and 10 in Latin-1.
        options.encoding = re2.Options.Encoding.LATIN1
    try:
        return re2.compile(text.encode(), options)
    except re2.error as error:
        raise ValueError(error.args[0].decode(errors="replace")[:200]) from error


def _backtracking_steps(text: str) -> int:
    """Estimate the steps of `re` in the worst case. Raises ValueError for other syntax."""
    tokens = re.compile(_TOKEN)
    outer: list[tuple[int, int]] = []
    earlier, ways = 0, 1  # of the finished alternatives of this group, and of the current one
    position = 0
    while position < len(text):
        token = tokens.match(text, position)
        if token is None or len(outer) > _MAX_DEPTH:
            raise ValueError(_NEEDS_RE2)
        position = token.end()
        if token[0][0] == "(":
            outer.append((earlier, ways))
            earlier, ways = 0, 1
        elif token[0][0] == ")" and outer:
            group = earlier + ways + (token[0] == ")?")
            earlier, ways = outer.pop()
            ways *= group
        elif token[0] == "|":
            earlier, ways = earlier + ways, 1
        else:
            ways *= 2 if token[1] else _LENGTHS if token[2] else 1
    return (earlier + ways) * len(text)
