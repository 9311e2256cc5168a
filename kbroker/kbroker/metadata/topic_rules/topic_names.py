"""Check topic names. Source: Kafka `Topic.validate`, `Topic.hasCollision`."""

import re
from collections.abc import Iterable
from typing import Final

MAX_NAME_CHARS: Final = 249
MAX_NEW_PARTITIONS: Final = 10_000
"""Maximum number of partitions that one request adds to a topic, as in Kafka."""
CONSUMER_OFFSETS: Final = "__consumer_offsets"
TRANSACTION_STATE: Final = "__transaction_state"
INTERNAL_TOPICS: Final = frozenset({CONSUMER_OFFSETS, TRANSACTION_STATE})
"""Topics that only brokers write to. Other topics whose names start with `__` are not special."""
INTERNAL_SEGMENT_BYTES: Final = 100 * 1024 * 1024
"""Default `segment.bytes` of the internal topics."""
_LEGAL: Final = re.compile(r"[A-Za-z0-9._-]+")


def name_problem(name: str) -> str | None:
    """Return the reason why a topic name is invalid, None if it is valid."""
    if not name:
        return "a topic name must not be empty"
    if name in {".", ".."}:
        return f"topic name {name!r} is not allowed"
    if len(name) > MAX_NAME_CHARS:
        return (
            f"a topic name can have at most {MAX_NAME_CHARS} characters, but this one has "
            f"{len(name)}"
        )
    if not _LEGAL.fullmatch(name):
        return f"topic name {name[:60]!r} may only contain ASCII letters, digits, '.', '_' and '-'"
    return None


def colliding_name(name: str, existing: Iterable[str]) -> str | None:
    """Return an existing topic whose name is equal if '.' and '_' count as the same character.

    Kafka's metric names replace '.' with '_', so the metrics of the two topics would collide.
    """
    if "." not in name and "_" not in name:
        return None
    folded = name.replace(".", "_")
    for other in existing:
        if other != name and other.replace(".", "_") == folded:
            return other
    return None


def case_problem(name: str, existing: Iterable[str]) -> str | None:
    """Return the reason to refuse a new topic on a file system that ignores the case of names."""
    folded = name.lower()
    for other in (*existing, *INTERNAL_TOPICS):
        if other.lower() == folded and other != name:
            return (
                f"topic {name!r} differs from topic {other!r} only in case, which the file system "
                "of the broker ignores: choose another name"
            )
    return None
