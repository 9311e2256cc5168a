"""Notices and warnings beside the output of a command."""

import asyncio
import json
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, TextIO

from ..output import printable
from ..remedies import rendered

NOTICE_S: Final = 1.0
_USUAL_COLUMNS: Final = 80
_TIMERS: Final[ContextVar[tuple[asyncio.TimerHandle, ...]]] = ContextVar("notices", default=())


def say(text: str, *, as_json: bool = False) -> None:
    """Print a notice on stderr."""
    text = rendered(text)
    shown = json.dumps({"notice": text}) if as_json else f"duolog: {printable(text)}"
    print(shown, file=sys.stderr, flush=True)


def warn(text: str) -> None:
    """Print a warning on stderr."""
    _print_wrapped(f"duolog: warning: {text}", sys.stderr)


def explain(text: str) -> None:
    """Print a line after a table. Programs parse that table, so a pipe does not get the line."""
    sys.stdout.flush()
    _print_wrapped(text, sys.stdout if sys.stdout.isatty() else sys.stderr)


def _print_wrapped(text: str, stream: TextIO) -> None:
    text = printable(rendered(text))
    if stream.isatty():
        text = wrapped(text, _columns_of(stream))
    print(text, file=stream, flush=True)


def _columns_of(terminal: TextIO) -> int:
    try:
        return os.get_terminal_size(terminal.fileno()).columns or _USUAL_COLUMNS
    except OSError, ValueError:
        return _USUAL_COLUMNS


def wrapped(text: str, columns: int) -> str:
    """Break a line between words. A command in backticks stays whole, so that it can be copied."""
    words = re.findall(r" *(?:`[^`]*`|[^ ])+", text)
    lines = words[:1]
    for word in words[1:]:
        if len(lines[-1]) + len(word) <= columns:
            lines[-1] += word
        else:
            lines.append(f"  {word.lstrip()}")
    return "\n".join(lines)


@contextmanager
def notice(text: str, *, as_json: bool = False) -> Iterator[None]:
    """Print `text` if the block takes longer than a second."""
    timer = asyncio.get_running_loop().call_later(NOTICE_S, lambda: say(text, as_json=as_json))
    outer = _TIMERS.get()
    _TIMERS.set((*outer, timer))
    try:
        yield
    finally:
        timer.cancel()
        _TIMERS.set(outer)


def cancel_notices() -> None:
    """Keep the enclosing `notice` blocks quiet, because the command now waits for its user."""
    for timer in _TIMERS.get():
        timer.cancel()
