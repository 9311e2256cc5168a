"""The option --match, which selects topics or groups by a pattern, and its preview."""

from __future__ import annotations

import argparse
from collections.abc import Iterable

from ...operations.name_patterns import matching
from ..output import print_line
from .consent import print_next_step
from .notices import say


def add_match(listing: argparse.ArgumentParser, delete: argparse.ArgumentParser) -> None:
    """Add --match to two subcommands."""
    text = (
        "select names by a glob pattern, such as 'test-*'; wildcards don't match a leading "
        "underscore"
    )
    for each in (listing, delete):
        each.add_argument("-m", "--match", metavar="PATTERN", help=text)
    delete.add_argument(
        "--execute",
        action="store_true",
        help="delete everything that --match selects, instead of only listing it",
    )
    delete.set_defaults(usage_error=delete.error)


def to_delete(noun: str, names: Iterable[str], pattern: str, *, execute: bool) -> list[str]:
    """Return the matching names with `execute`, and otherwise only print them."""
    matches = matching(names, pattern)
    if not matches:
        say(f"no name matches {pattern!r}; * stands for any text, and ? for one character")
    elif not execute:
        for each in matches:
            print_line(f"would delete {each}")
        print_next_step("delete these", f"{noun} delete", matches)
    return matches if execute else []
