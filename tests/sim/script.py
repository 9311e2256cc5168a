"""The random events of a history as a list that can be printed and shortened.

A world calls `happens` before each random event: a fault, or a write of a client. Either all events
happen, or only the selected ones. `shrinking` uses this to shorten a failing history.
"""

from typing import NamedTuple


class Told(NamedTuple):
    """One event that has happened."""

    number: int
    """Number of the event among all events of the history."""
    now_us: int
    what: str

    def __str__(self) -> str:
        return f"{self.number:6} {self.now_us / 1e6:10.6f} s  {self.what}"


class Script:
    """The random events of one history."""

    def __init__(self, kept: frozenset[int] | None = None) -> None:
        """`kept` contains the numbers of the events that happen; None means all."""
        self._kept = kept
        self._count = 0
        self.told: list[Told] = []

    def happens(self, now_us: int, what: str) -> bool:
        """Return whether the next event happens, and record it if so."""
        number, self._count = self._count, self._count + 1
        if self._kept is not None and number not in self._kept:
            return False
        self.told.append(Told(number, now_us, what))
        return True
