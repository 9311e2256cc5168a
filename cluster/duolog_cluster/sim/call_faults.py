"""Lets the calls of a simulated disk fail: for lack of space or descriptors, or with an I/O error.

A `CallFault` counts the calls that its kind of error can hit, and fails some of them in a row. A
call that fails with ENOSPC or EMFILE has no effect, except that a write may have stored a prefix. A
sync that fails with EIO loses data, as described in the module `disk`.
"""

import errno
import random
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

_GROWING: Final = frozenset({"create", "mkdir", "write", "preallocate", "rename"})
_CHANGING: Final = _GROWING | {"truncate", "unlink", "rmdir", "sync", "sync_dir"}
_OPENING: Final = frozenset({"open", "create", "list", "sync_dir"})


class FaultKind(Enum):
    """An error, and the calls that can fail with it."""

    FULL = errno.ENOSPC, _GROWING
    """A full disk. Even a rename fails, because its directory may have to grow."""
    FULL_METADATA = errno.ENOSPC, _CHANGING
    """A full disk that copies its metadata on each change, so that deletions and syncs fail too."""
    NO_DESCRIPTOR = errno.EMFILE, _OPENING
    """The process has no file descriptor left."""
    IO_ERROR = errno.EIO, _CHANGING | _OPENING | {"read"}
    """The device fails."""
    PROTECTED = errno.EACCES, frozenset({"unlink", "rmdir"})
    """The process may not remove anything."""
    NOT_EMPTY = errno.ENOTEMPTY, frozenset({"rmdir"})
    """A network file system keeps a hidden name for a removed file that is still open."""


REFUSALS: Final = (FaultKind.PROTECTED, FaultKind.NOT_EMPTY)
"""The faults of removals. They are too rare among the calls to be drawn at random."""


@dataclass(slots=True)
class CallFault:
    """Fails `count` calls in a row, from the one with the number `first` on (counted from 1)."""

    kind: FaultKind
    first: int
    count: int = 1
    seen_count: int = 0
    """Number of calls so far that this kind of fault can hit."""
    failed: list[str] = field(default_factory=list)
    """The calls that have failed, with their paths."""

    def error_of(self, call: str, path: str) -> int:
        """Count a call. Returns the errno that it must fail with, or 0."""
        error, calls = self.kind.value
        if call not in calls:
            return 0
        self.seen_count += 1
        if not self.first <= self.seen_count < self.first + self.count:
            return 0
        self.failed.append(f"{call} {path}")
        return error

    def end(self) -> None:
        """Let all further calls succeed."""
        self.count = 0


def draw_call_fault(rng: random.Random, within_calls: int) -> CallFault:
    """Return a fault that begins within so many calls, and lasts for one or more."""
    kind = rng.choice([kind for kind in FaultKind if kind not in REFUSALS])
    return CallFault(kind, rng.randint(1, within_calls), rng.choice([1, 2, 5, 40]))
