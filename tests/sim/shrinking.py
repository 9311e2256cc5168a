"""Reduce a failing seed to a short script that still violates the same invariant.

This is delta debugging (Zeller, Hildebrandt 2002) on the events of a `Script`. It omits halves,
then quarters, down to single events, until all remaining events are necessary. Without an event,
later random choices can differ, so the same number can mean another event in the next attempt. The
remaining events are therefore always those that happened in a failing history.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from .script import Script, Told

MOST_ATTEMPTS: Final = 1_000


class Failure(NamedTuple):
    """A history with a violation."""

    violation: Exception
    told: list[Told]

    @property
    def kind(self) -> str:
        """Name of the violated invariant."""
        return str(self.violation).partition(":")[0]

    @property
    def kept(self) -> list[int]:
        """Numbers of the events that happened."""
        return [each.number for each in self.told]


def attempt(live: Callable[[Script], Any], kept: list[int] | None) -> Failure | None:
    """Run one history. Return None if it has no violation."""
    script = Script(None if kept is None else frozenset(kept))
    try:
        live(script)
    except Exception as violation:
        return Failure(violation, script.told)
    return None


def shrink(live: Callable[[Script], Any]) -> Failure:
    """Return the shortest history found that violates the same invariant as the complete one.

    `live` creates a world with the given script and runs it. Raises ValueError if the complete
    history has no violation.
    """
    failure = attempt(live, None)
    if failure is None:
        raise ValueError("the history has no violation, so there is nothing to shrink")
    attempts, size = 1, (len(failure.told) + 1) // 2
    while size and attempts < MOST_ATTEMPTS:
        position, before = 0, len(failure.told)
        while position < len(failure.told) and attempts < MOST_ATTEMPTS:
            kept = failure.kept
            shorter = attempt(live, kept[:position] + kept[position + size :])
            attempts += 1
            if (
                shorter is not None
                and shorter.kind == failure.kind
                and len(shorter.told) < len(kept)
            ):
                failure = shorter
            else:
                position += size
        if size > 1:
            size //= 2
        elif len(failure.told) == before:
            break
    return failure
