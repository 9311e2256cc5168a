"""Regular expressions of clients, in the syntax of RE2. The time of a match is linear."""

from __future__ import annotations

from typing import Final

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

MAX_PATTERN_CHARS: Final = 4096
MAX_UNICODE_CLASSES: Final = 50
"""The parser expands each `\\p` before the limit of the memory applies."""
_MAX_MEMORY_BYTES: Final = 256 * 1024


class Pattern:
    """A compiled expression. Raises BrokerError (INVALID_REGULAR_EXPRESSION)."""

    def __init__(self, text: str) -> None:
        import re2

        options = re2.Options()
        options.max_mem = _MAX_MEMORY_BYTES
        options.log_errors = False
        options.never_capture = True
        try:
            if len(text) > MAX_PATTERN_CHARS:
                raise re2.error(f"it has more than {MAX_PATTERN_CHARS} characters".encode())
            if text.lower().count("\\p") > MAX_UNICODE_CLASSES:
                raise re2.error(f"it has more than {MAX_UNICODE_CLASSES} Unicode classes".encode())
            self._compiled = re2.compile(text.encode(), options)
        except re2.error as error:
            reason = error.args[0].decode(errors="replace")[:200]
            raise BrokerError(
                f"{text[:200]!r} is not a valid regular expression of RE2: {reason}",
                KafkaErrorCode.INVALID_REGULAR_EXPRESSION,
            ) from error
        self._size: int = self._compiled.programsize

    def matches(self, name: str) -> bool:
        """Return whether the expression matches the whole name."""
        return self._compiled.fullmatch(name.encode()) is not None

    def cost(self, name: str) -> int:
        """Return the approximate time of `matches` in the worst case, in µs."""
        return 3 + self._size * len(name) // 100
