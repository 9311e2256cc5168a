"""Selects topics and groups by a pattern."""

from collections.abc import Iterable
from fnmatch import fnmatchcase


def matching(names: Iterable[str], pattern: str) -> list[str]:
    """Select topics or groups with `*`, `?` and `[]`. These do not match a leading underscore."""
    if not pattern.startswith("_"):
        names = [each for each in names if not each.startswith("_")]
    return sorted(each for each in names if fnmatchcase(each, pattern))
