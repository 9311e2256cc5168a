"""Ensures that a write to standard output either writes all its data or raises an error.

Otherwise the output could be cut off silently when `PYTHONUNBUFFERED` is set.
"""

import io
import sys


def require_complete_writes() -> None:
    """Give standard output a buffer if `PYTHONUNBUFFERED` has removed it.

    Without a buffer, Python ignores that a full disk took only a part of a write. Each line still
    appears at once.
    """
    stream = sys.stdout
    if stream is sys.__stdout__ and stream and isinstance(stream.buffer, io.RawIOBase):
        sys.stdout = io.TextIOWrapper(
            io.BufferedWriter(io.FileIO(stream.fileno(), "w", closefd=False)),
            stream.encoding,
            stream.errors,
            line_buffering=True,
        )
