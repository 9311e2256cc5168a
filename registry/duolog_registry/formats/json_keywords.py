"""Validators for the JSON Schema keywords that involve regular expressions or fractions.

The standard requires ECMA-262's regular expressions and decimal arithmetic. These validators
replace those of the library `jsonschema`, which uses Python's regular expressions and binary
floats.
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from decimal import Decimal
from fractions import Fraction
from functools import cache, lru_cache
from typing import Any

import jsonschema
import regress
from jsonschema import ValidationError

from ..schemas import Json


@lru_cache(maxsize=1024)
def _finder(pattern: str) -> Callable[[str], object]:
    # Without the flag, ECMA-262 also permits `[\w-.]` and `\_`.
    for flags in ("u", ""):
        with contextlib.suppress(regress.RegressError):
            if flags or not re.search(r"(?<!\\)\\[AZ]", pattern):
                return regress.Regex(pattern, flags).find
    try:
        return re.compile(pattern).search  # `(?i)` and `\A`, which Java's validators accept
    except re.error:
        raise ValueError(f"the pattern {pattern!r} is not a valid regular expression") from None


def matches(pattern: str, text: str) -> bool:
    """Return whether a pattern occurs in a text. Raises ValueError."""
    return _finder(pattern)(text) is not None


def _pattern(validator: Any, pattern: str, value: Any, schema: Json) -> Iterator[Any]:
    if isinstance(value, str) and not matches(pattern, value):
        yield ValidationError(f"{value!r} does not match {pattern}")


def _pattern_properties(validator: Any, patterns: Json, value: Any, schema: Json) -> Iterator[Any]:
    for name in value if isinstance(value, dict) else ():
        for pattern, inner in patterns.items():
            if matches(pattern, name):
                yield from validator.descend(value[name], inner, path=name, schema_path=pattern)


def _additional_properties(validator: Any, inner: Any, value: Any, schema: Json) -> Iterator[Any]:
    named, patterns = schema.get("properties", {}), schema.get("patternProperties", {})
    for name in value if isinstance(value, dict) else ():
        if name in named or any(matches(each, name) for each in patterns):
            continue
        if inner is False:
            allowed = ", ".join([*named, *patterns]) or "none"
            yield ValidationError(f"there is no property {name!r}; the schema allows {allowed}")
        else:
            yield from validator.descend(value[name], inner, path=name)


def _multiple_of(validator: Any, unit: Any, value: Any, schema: Json) -> Iterator[Any]:
    if validator.is_type(value, "number") and Fraction(value) % Fraction(unit):
        yield ValidationError(f"{value} is not a multiple of {unit}")


class Number(Decimal):
    """A number with a fraction or an exponent. Errors show it as JSON does."""

    def __repr__(self) -> str:
        return str(self)


@cache
def _register() -> None:
    """Make the changed validators the ones for each `$schema`, also in a referenced schema."""
    keywords = {
        "pattern": _pattern,
        "patternProperties": _pattern_properties,
        "additionalProperties": _additional_properties,
        "multipleOf": _multiple_of,
    }
    for name in ("Draft4", "Draft6", "Draft7", "Draft201909", "Draft202012"):
        draft = getattr(jsonschema, f"{name}Validator")
        types = draft.TYPE_CHECKER
        if name != "Draft4":
            types = types.redefine("integer", _is_integer)
        jsonschema.validators.extend(draft, keywords, f"ecma-{name}", types)


def _is_integer(checker: object, value: Any) -> bool:
    return type(value) is int or (isinstance(value, float | Decimal) and value == round(value))


def draft_of(document: Any) -> Any:
    """Return the class that validates with the draft of a schema. The default is draft 7."""
    if not isinstance(document, dict | bool):
        raise ValueError("a schema must be an object or a boolean")
    _register()
    default = jsonschema.validators.validator_for(jsonschema.Draft7Validator.META_SCHEMA)
    return jsonschema.validators.validator_for(document, default)
