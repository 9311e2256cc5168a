"""Protects the terminal from control characters in the output of the commands.

Names and values come from any client of the cluster. Escape sequences in them could move the cursor
or set the clipboard. So stdout and stderr show control characters as escapes if they are terminals.
Pipes and files get the bytes of records unchanged. This module imports little, because each command
loads it.
"""

import io
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, TextIO

from duolog_protocol.errors import ConfigError

from .remedies import rendered

_OTHERS: Final = "\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
"""C1 controls, separators of lines, changes of the writing direction, and undecodable bytes."""
_IN_LINE: Final = f"[\0-\x1f{_OTHERS}]"
_IN_TEXT: Final = f"[\0-\x08\x0b-\x1f{_OTHERS}]"
"""The same without tabs and line feeds."""


def _escape(found: re.Match[str]) -> str:
    code = ord(found[0])
    if 0xDC80 <= code <= 0xDCFF:
        return f"\\x{code - 0xDC00:02x}"
    # JSON has no raw character below 0x20, and stays valid with the second form.
    return repr(found[0])[1:-1] if code < 0x20 else f"\\u{code:04x}"


def printable(text: object) -> str:
    """Return a name or a message as one line without control characters."""
    line = str(text)
    return line if line.isprintable() else re.sub(_IN_LINE, _escape, line)


def printable_bytes(data: bytes) -> bytes:
    """Return data without control characters, except tabs and line feeds."""
    return re.sub(_IN_TEXT, _escape, data.decode(errors="surrogateescape")).encode()


def print_line(text: str) -> None:
    """Print a line that contains names, which could otherwise begin further lines."""
    print(printable(text), flush=True)


def error_text(error: Exception, *, may_have_lines: bool = False) -> str:
    """Return the message of an error that ends a command."""
    text = str(error) or type(error).__name__
    if isinstance(error, OSError):
        place = "" if error.filename is None else f"{error.filename}: "
        text = place + (error.strerror or text).lower()
    elif type(error) is ConfigError and re.fullmatch("-.*|[A-Z]+", error.field):
        text = f"{error.field} {error.value!r}: {error.rule}"  # an argument, not a setting
    text = without_logins(rendered(text))
    if may_have_lines or hasattr(error, "errors"):  # several errors have one line each
        return re.sub(_IN_TEXT, _escape, text)
    return printable(text)


def without_password(url: str) -> str:
    """Hide the login of a URL, also if it has characters that should have been quoted."""
    return re.sub(r"(?s)^(\w+://)?.*@", r"\1***@", without_logins(url))


def without_logins(message: str) -> str:
    """Hide the login of each URL in a message, which can repeat a misplaced argument."""
    message = re.sub(r"/login-[0-9a-f]{32}", "/login-***", message)
    return re.sub(r"://(?!USER:PASSWORD@)\S*@", "://***@", message)


class _Escaping(io.BufferedIOBase):
    """The bytes of a terminal."""

    def __init__(self, terminal: TextIO) -> None:
        self.terminal = terminal

    def write(self, data: Any) -> int:
        self.terminal.buffer.write(printable_bytes(bytes(data)))
        return len(data)

    def flush(self) -> None:
        self.terminal.flush()

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.terminal.fileno()


def unguarded(stream: TextIO) -> TextIO:
    """Return the stream for code that draws on the terminal, and uses `printable` itself."""
    buffer = getattr(stream, "buffer", None)
    return buffer.terminal if isinstance(buffer, _Escaping) else stream


def _guarded(stream: Any) -> Any:
    if not isinstance(stream, io.TextIOWrapper):
        return stream
    if stream.errors == "strict" or stream.encoding.lower() != "utf-8":
        stream.reconfigure(errors="backslashreplace")  # a locale may lack a character of a name
    if not stream.isatty():
        return stream
    buffer: Any = _Escaping(stream)
    return io.TextIOWrapper(
        buffer, stream.encoding, stream.errors, line_buffering=True, write_through=True
    )


@contextmanager
def guarded_terminal() -> Iterator[None]:
    """Escape what the block writes to a terminal."""
    pairs = {name: getattr(sys, name) for name in ("stdout", "stderr")}
    guards = {name: guard for name, old in pairs.items() if (guard := _guarded(old)) is not old}
    vars(sys).update(guards)
    try:
        yield
    finally:
        for name, guard in guards.items():
            setattr(sys, name, pairs[name])
            guard.flush()
