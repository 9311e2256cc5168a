"""Examines the values that a failed assertion has compared, to tell whether records are missing.

Injected faults can cause duplicate records even in a correct program, so chaos mode may excuse a
test that fails because of duplicates. It needs this check because duplicates cannot explain a
failure in which a record is missing.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Set
from traceback import walk_tb
from typing import Final

_SHORT_COUNT: Final = re.compile(r"assert (\d+) [=>]= (\d+)\n\s*\+\s+where \1 = len\(")
_MAX_ITEMS: Final = 10_000


def lacks_items(one: object, other: object) -> bool:
    """Return whether a collection is a part of another one, which repeats no item.

    Either can be the expected one. Numbers do not count: a repeated record gets a further offset.
    """
    counts = []
    for each in (one, other):
        if not isinstance(each, list | tuple | deque | Set) or len(each) > _MAX_ITEMS:
            return False
        if any(isinstance(x, int) for x in each):
            return False
        try:
            counts.append(Counter(map(repr, each)))
        except Exception:  # the program's own `__repr__`
            return False
    part, whole = sorted(counts, key=Counter.total)
    return part < whole and whole.total() == len(whole)


def lacks_records(error: BaseException, compared_lacks: bool) -> bool:
    """`compared_lacks` is `lacks_items` for the last comparison that pytest has explained."""
    if not isinstance(error, AssertionError):
        return False
    for frame, _ in walk_tb(error.__traceback__):
        if frame.f_globals.get("__name__") == "unittest.case" and "second" in frame.f_locals:
            return lacks_items(frame.f_locals.get("first"), frame.f_locals["second"])
    if found := _SHORT_COUNT.search(text := str(error)):
        return int(found[1]) < int(found[2])
    return compared_lacks and re.search(r"^assert .* [=<>]= ", text, re.MULTILINE) is not None
