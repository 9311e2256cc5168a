"""Writes the tables of docs/reference/problems.md from the declared kinds of problems."""

from pathlib import Path
from typing import Final

from duolog_protocol.problem_kinds import Kind
from kbroker.server.metrics.problems import CHECKS

from .declarations import attributes
from .markdown import UndocumentedError, code, inline, table

PATH: Final = Path(__file__).resolve().parents[1] / "reference/problems.md"
_START: Final = "<!-- `make reference` writes the rest of this page from problem_kinds.py. -->"


def current_text() -> str:
    """Return the page with the generated part as the kinds require it."""
    meanings = {member.name: " ".join(member.text.split()) for member in attributes(Kind)}
    of_cluster = []
    of_brokers = []
    warnings = []
    for kind in Kind:
        if not meanings.get(kind.name):
            raise UndocumentedError(f"{kind} has no meaning: add a docstring below it")
        row = code(kind.label), meanings[kind.name], inline(kind.value.effect)
        if kind.value.is_warning:
            warnings.append(row[:2])
        elif kind in CHECKS:
            of_brokers.append(row)
        elif kind is not Kind.UNKNOWN:
            of_cluster.append(row)

    head = "Kind", "Meaning", "Effect"
    blocks = [
        PATH.read_text("utf-8").partition(_START)[0] + _START,
        "## Failure conditions",
        table(head, of_cluster),
        "## Broker problems",
        "Brokers also report these in the metric `kbroker_problem`, and each has an alert.",
        table(head, of_brokers),
        "The following are only warnings, so `health` still exits with status 0:",
        table(head[:2], warnings),
    ]
    return "\n\n".join(blocks) + "\n"
