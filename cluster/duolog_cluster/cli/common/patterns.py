"""The option --match, which selects topics or groups by a pattern, and its preview."""

import argparse
from collections.abc import Iterable, Sequence

from ...operations.name_patterns import matching
from ...operations.plans import ChangePlan
from ..output import print_line
from .consent import add_fingerprint, print_next_step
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
    add_fingerprint(delete)
    delete.set_defaults(usage_error=delete.error)


def selected(names: Iterable[str], pattern: str) -> list[str]:
    """Return the matching names, and explain patterns if there is none."""
    matches = matching(names, pattern)
    if not matches:
        say(f"no name matches {pattern!r}; * stands for any text, and ? for one character")
    return matches


def print_preview(noun: str, names: Sequence[str], plan: ChangePlan) -> None:
    """Print what the deletion of topics or groups would destroy."""
    for text in plan.effects + plan.losses:
        print_line(text)
    if names:
        print_next_step("delete these", f"{noun} delete", names, plan)
