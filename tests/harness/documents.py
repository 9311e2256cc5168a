"""Finds the examples in documents."""

import re
from typing import Any

from . import ROOT


def blocks(text: str, language: str) -> list[str]:
    """Return the contents of the code blocks in a language."""
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def commands(text: str) -> list[tuple[str, str]]:
    """Return each command behind a prompt, with the output that the text shows for it."""
    return re.findall(r"^\$ (.*)\n((?:(?!\$ |```).*\n)*)", text, re.MULTILINE)


def programs_of(document: str) -> list[dict[str, Any]]:
    """Run the Python blocks of a document, and return the names that each one defines."""
    found: list[dict[str, Any]] = []
    for program in blocks((ROOT / document).read_text(), "python"):
        names: dict[str, Any] = {"__name__": "example"}
        exec(compile(program, document, "exec"), names)
        found.append(names)
    return found
