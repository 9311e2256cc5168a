"""Recognizes the skipped tests that a running cluster would not have enabled.

pytest keeps only the value of a `skipif` condition, so this module reads the condition's source.
"""

import ast
import re
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

_PLATFORM: Final = (
    r"(?i)sys\.(platform|version|implementation)|os\.name|platform\.\w"
    r"|(?<![a-z])(windows|win32|linux|mac ?os|darwin|posix|unix|pypy)(?![a-z])"
)


def is_for_other_platform(report: Any, path: Path | None = None) -> bool:
    """Return whether a test was skipped because of the operating system or the interpreter.

    If the test's file `path` doesn't have the condition, the reason of the skip decides.
    """
    if not isinstance(report.longrepr, tuple | list):
        return False
    reason = report.longrepr[-1].removeprefix("Skipped: ")
    conditions = _conditions(path) if path else {}
    return all(re.search(_PLATFORM, text) for text in conditions.get(reason, [reason]))


@lru_cache(1)
def _conditions(path: Path) -> dict[object, list[str]]:
    """Return the source of a file's `skipif` conditions by reason, split at `and` and `or`."""
    try:
        tree = ast.parse(path.read_bytes())
    except OSError, SyntaxError, ValueError:
        return {}

    conditions: dict[object, list[str]] = {}
    for node in ast.walk(tree):
        match node:
            case ast.Call(
                func=ast.Attribute(attr="skipif"),
                args=[condition],
                keywords=[ast.keyword(arg="reason", value=ast.Constant(reason))],
            ):
                parts = condition.values if isinstance(condition, ast.BoolOp) else [condition]
                conditions.setdefault(reason, []).extend(map(ast.unparse, parts))
    return conditions
