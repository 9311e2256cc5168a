"""Finds the fewest injected faults that still make a test fail, as Hypothesis does for inputs."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ..chaos.plan import Injected

_ROUNDS: Final = 3
"""A failure can also depend on the timing of the program's threads."""


def shrink(
    faults: Sequence[Injected],
    fails_with: Callable[[Sequence[Injected]], bool],
    has_time: Callable[[], bool],
) -> list[Injected] | None:
    """Return the smallest set of faults that has failed again; None if none has.

    The caller has seen the test pass without faults. The last fault is the likeliest cause.
    """
    for _ in range(_ROUNDS):
        for each in reversed(faults):
            if has_time() and fails_with([each]):
                return [each]
        if len(faults) > 1 and has_time() and fails_with(faults):
            break
    else:
        return None
    needed = list(faults)
    for each in faults:
        rest = [other for other in needed if other is not each]
        if len(rest) > 1 and has_time() and fails_with(rest):
            needed = rest
    return needed


def describe_cause(needed: Sequence[Injected], count: int, repeat: str) -> str:
    """Return the result of `shrink` for a report."""
    from ..chaos.kinds import KINDS

    size = "1 fault" if len(needed) == 1 else f"{len(needed)} faults"
    lines = [f"shrunk to {size} of {count}, without which the test passes:"]
    for each in needed:
        lines += [f"  {each.text}", f"    meaning: {KINDS[each.kind].consequence}"]
    names = ",".join(each.name for each in needed)
    joint = " " if repeat.startswith("-") else " and "
    return "\n".join([*lines, f"repeat with {repeat}{joint}--duolog-chaos-only={names}"])
