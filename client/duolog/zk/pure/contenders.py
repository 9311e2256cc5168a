"""Orders the clients that wait for a lock, and distributes the items of a `SetPartitioner`.

The module does no I/O. Each client that holds or waits for a lock has a sequential znode, called a
contender. Its name is `<32 hex digits><kind><sequence>`, where the kind tells the type of the lock.
kazoo uses the same names, so locks of both libraries exclude each other.

`SetPartitioner` is a ZooKeeper recipe that divides a set of items among the members of a group.

Source: the lock recipes in ZooKeeper's documentation; kazoo's `Lock` and `SetPartitioner`; kazoo
issue 730 for the overflow of the sequence number.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

EXCLUSIVE: Final = "__lock__"
SHARED: Final = "__rlock__"

_SEQUENCE: Final = re.compile(r"(-?\d{10})$")
_HALF: Final = 1 << 31
_WHOLE: Final = 1 << 32


def sequence_of(name: str) -> int | None:
    """Return the sequence number at the end of a name, or None."""
    found = _SEQUENCE.search(name)
    return int(found[1]) if found is not None else None


def in_order(names: Iterable[str], kinds: Iterable[str]) -> list[str]:
    """Return the contenders of the given kinds, oldest first.

    The server's counter has 32 bits with a sign and continues after 2147483647 with -2147483648.
    The order is right as long as all contenders lie within half of its range.
    """
    wanted = tuple(kinds)
    found: list[tuple[int, str]] = []
    for name in names:
        sequence = sequence_of(name)
        if sequence is not None and _kind_matches(name, wanted):
            found.append((sequence % _WHOLE, name))
    numbers = [number for number, _ in found]
    if numbers and max(numbers) - min(numbers) >= _HALF:
        found = [(number + _WHOLE if number < _HALF else number, name) for number, name in found]
    return [name for _, name in sorted(found)]


def _kind_matches(name: str, kinds: tuple[str, ...]) -> bool:
    stem = _SEQUENCE.sub("", name)
    return stem.endswith(kinds)


def predecessor(
    names: Iterable[str], mine: str, *, own_kind: str, blocked_by: Iterable[str]
) -> str | None:
    """Return the youngest contender that is older than `mine` and blocks it, or None.

    `mine` must be one of the names.
    """
    blocking = tuple(blocked_by)
    order = in_order(names, {own_kind, *blocking})
    before = order[: order.index(mine)]
    for name in reversed(before):
        if _kind_matches(name, blocking):
            return name
    return None


def divide[T](items: Iterable[T], members: Iterable[str], mine: str) -> list[T]:
    """Return the share of member `mine`: the sorted items go to the sorted members in turn."""
    order: Sequence[str] = sorted(members)
    return sorted(items, key=str)[order.index(mine) :: len(order)]
