"""Writes the page of the project's checks from their table."""

import runpy
from pathlib import Path

from .markdown import code, page, table


def pages() -> dict[str, str]:
    """Return the page by its path."""
    checks = runpy.run_path(str(Path(__file__).resolve().parents[2] / "tools/checks.py"))["CHECKS"]
    rows = [
        (code(f"make {x.name}"), x.text, ", ".join(x.needs), str(x.seconds), "yes" * x.is_in_ci)
        for x in sorted(checks)
    ]
    text = (
        "`make release-check` runs each check in its smallest form, and so does CI for the marked "
        "ones: GitHub's workflow calls `.ci/run`. "
        "The seconds are the approximate time of that form on two cores. "
        "[How duolog is tested](../internals/testing.md) describes the larger checks."
    )
    head = ("Target", "Check", "Needs", "Seconds", "In CI")
    return {"checks.md": page("The checks of duolog", text, table(head, rows))}
