"""Reads and writes the JSON of Avro schemas and JSON Schemas."""

import json
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

MAX_DEPTH: Final = 100


def load(text: str, parse_float: Callable[[str], object] | None = None) -> Any:
    """Parse JSON of a limited depth. Raises ValueError."""
    try:
        document = json.loads(text.removeprefix("\ufeff"), parse_float=parse_float)
    except RecursionError:
        pass
    else:
        level = [document]
        for _ in range(MAX_DEPTH + 1):
            inner = [each.values() for each in level if isinstance(each, dict)]
            lists = [each for each in level if isinstance(each, list)]
            level = [child for each in (*inner, *lists) for child in each]
            if not level:
                return document
    raise ValueError(f"the JSON is nested more than {MAX_DEPTH} levels deep")


def compact(document: Any, *, sort: bool = False) -> str:
    """Return JSON without white space."""
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False, sort_keys=sort)


def shown(value: Any) -> str:
    """Return the start of a value as JSON, for an error."""
    if isinstance(value, Decimal):
        return str(value)[:100]
    return json.dumps(value, ensure_ascii=False, default=float)[:100]
