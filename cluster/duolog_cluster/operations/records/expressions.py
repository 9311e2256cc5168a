"""Evaluates the JMESPath expressions that filter a list of records and define its columns.

The console runs this in its child process, which limits the CPU time of an expression.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import jmespath
from jmespath import exceptions, visitor

_FIELDS: Final = ("key", "value", "headers", "partition", "offset", "timestamp")
_MAX_COLUMNS: Final = 20
_TOKENS: Final = re.compile(r"""(["'`])(?:\\.|(?!\1).)*\1|.""", re.DOTALL)
_SPELLING: Final = "Write text as 'PAID', numbers and null as `100` and `null`, and equality as ==."
_WRONG_TYPE: Final = (exceptions.JMESPathTypeError, TypeError)
"""Records of one topic differ, so these errors concern only one record."""
_CHAINS: Final = re.compile("subexpression|index_expression|pipe|flatten|.*projection")
"""Types of nodes in which only the first child sees the record."""

Shown = Sequence[str] | None
"""The format and the text of a key, a value or a header."""
Row = tuple[list[str | None], list[int]]
"""The texts of a record's columns, and the places of those that are numbers."""


def check(condition: str, columns: str) -> list[str]:
    """Return the expressions in a list of columns. Raises ValueError for a wrong expression."""
    found, depth = [""], 0
    for token in _TOKENS.finditer(columns):
        depth += (token[0] in "([{") - (token[0] in ")]}")
        if token[0] == "," and depth == 0:
            found.append("")
        else:
            found[-1] += token[0]
    found = [each.strip() for each in found if each.strip()]
    if len(found) > _MAX_COLUMNS:
        raise ValueError(f"too many columns: the maximum is {_MAX_COLUMNS}")
    for text in filter(None, (condition, *found)):
        try:
            tree = jmespath.compile(text).parsed
        except exceptions.ParseError as error:
            place = min(error.lex_position + 1, len(text))
            raise ValueError(
                f"invalid JMESPath expression {text[:200]!r} (at character {place}). {_SPELLING}"
            ) from error
        for name in _first_names(tree):
            if name not in _FIELDS:
                raise ValueError(
                    f"a record has no field {name}, only {', '.join(_FIELDS)}. "
                    f"Write value.{name} for a field of the value, and '{name}' for text."
                )
    return found


def _first_names(node: Any) -> Iterator[str]:
    """Yield the names that an expression looks up in the record itself."""
    if node["type"] == "field":
        yield node["value"]
    elif node["type"] not in ("expref", "slice"):
        for child in node["children"][: 1 if _CHAINS.fullmatch(node["type"]) else None]:
            yield from _first_names(child)


def evaluate(
    condition: str, columns: Sequence[str], records: Sequence[Any], max_length: int
) -> tuple[list[Row | None], bool]:
    """Return the columns of each record (None without a match), and whether a type was wrong."""
    test = jmespath.compile(condition or "@")
    compiled = list(map(jmespath.compile, columns))
    has_wrong_types = False
    interpreter = visitor.TreeInterpreter()  # `search` would build one for each record

    def result(expression: Any, document: Any) -> Any:
        nonlocal has_wrong_types
        try:
            return interpreter.visit(expression.parsed, document)
        except _WRONG_TYPE:
            has_wrong_types = True
            return None

    found: list[Row | None] = []
    for key, value, headers, *numbers in records:
        named = {name: _parsed(shown) for name, shown in headers}
        document = dict(zip(_FIELDS, (_parsed(key), _parsed(value), named, *numbers), strict=True))
        outcome = result(test, document)
        if outcome or type(outcome) in (int, float):  # in JMESPath, 0 is true
            cells = [result(each, document) for each in compiled]
            numeric = [at for at, cell in enumerate(cells) if type(cell) in (int, float)]
            found.append(([_text(cell, max_length) for cell in cells], numeric))
        else:
            found.append(None)
    return found, has_wrong_types


def _parsed(shown: Shown) -> Any:
    if shown is None:
        return None
    kind, text = shown
    if kind not in ("text", "hex") or text.lstrip()[:1] in ("{", "["):
        with contextlib.suppress(ValueError, RecursionError):
            return json.loads(text)
    return text


def _text(value: Any, max_length: int) -> str | None:
    if value is None:
        return None
    return (value if isinstance(value, str) else json.dumps(value, ensure_ascii=False))[:max_length]
