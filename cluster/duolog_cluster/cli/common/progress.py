"""A line on a terminal that shows how far a long command is. Pipes and files get nothing."""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from ..output import unguarded

_INTERVAL_S: Final = 0.25


@contextmanager
def progress(verb: str, total: int, count_left: Callable[[], int]) -> Iterator[Callable[[], None]]:
    """Yield a function that updates the line, which counts offsets. The end erases the line."""
    terminal = unguarded(sys.stderr)
    shown, due_s = "", time.monotonic() + _INTERVAL_S

    def show() -> None:
        nonlocal shown, due_s
        if time.monotonic() < due_s or not terminal.isatty():
            return
        due_s = time.monotonic() + _INTERVAL_S
        done = total - count_left()
        line = f"{verb}: {done * 100 // max(total, 1)} %, {done:,} of {total:,} offsets"
        shown = line.ljust(len(shown))
        print(f"\r{shown}", end="", file=terminal, flush=True)

    try:
        yield show
    finally:
        if shown:
            print(f"\r{' ' * len(shown)}\r", end="", file=terminal, flush=True)
