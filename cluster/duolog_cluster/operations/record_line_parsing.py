"""Parses the JSON Lines that the module `record_lines` describes.

It works on one field of many lines at a time, so that most of the work runs in C.
"""

from __future__ import annotations

import base64
import json
from collections import Counter
from contextlib import suppress
from itertools import islice, repeat
from typing import Any, Final, NamedTuple

from duolog import Error

Headers = tuple[tuple[str, bytes | None], ...]
_FIELDS: Final = ("key", "key_base64", "value", "value_base64", "headers", "partition", "timestamp")
_INFORMATION: Final = ("topic", "offset", "transaction", "key_decoded", "value_decoded")
"""Fields that a reader ignores."""
_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class ParsedLines(NamedTuple):
    """The records of lines, as lists of equal length."""

    keys: list[bytes | None]
    values: list[bytes | None]
    headers: list[Headers]
    partitions: list[int | None]
    timestamps: list[int | None]
    names: set[str]
    """The fields that occur in any line."""


def parse_lines(lines: list[str]) -> ParsedLines:
    """Parse lines without space around them. Raises Error that names a wrong field."""
    objects = _objects_of(lines)
    names = _names_in("a line", objects, _FIELDS, _INFORMATION)
    if [fields for fields in objects if "value" not in fields and "value_base64" not in fields]:
        raise Error('the field "value" is missing; for a tombstone, use "value": null')

    listed = _column(objects, names, "headers")
    return ParsedLines(
        keys=_bytes_column(objects, names, "key"),
        values=_bytes_column(objects, names, "value"),
        headers=_headers_column(listed) if "headers" in names else [()] * len(lines),
        partitions=_number_column(objects, names, "partition", 2**31),
        timestamps=_number_column(objects, names, "timestamp", 2**63),
        names=names,
    )


def _objects_of(lines: list[str]) -> list[Any]:
    try:
        scanned = list(map(_decoder.raw_decode, lines))
        if [end for _, end in scanned] != list(map(len, lines)):
            list(map(_decoder.decode, lines))  # raises for the text after an object
    except (ValueError, RecursionError) as error:
        reason = str(error).replace("line 1 column", "column")
        raise Error(f"each line must be one complete JSON object: {reason}") from error
    return [fields for fields, _ in scanned]


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
        raise Error(f"the field {name[:80]!r} occurs twice")
    return found


_decoder: Final = json.JSONDecoder(object_pairs_hook=_object)


def _wrong(name: str, value: object, wanted: str) -> Error:
    return Error(f"{name} must be {wanted}, not {json.dumps(value)[:80]}")


def _names_in(
    what: str, objects: list[Any], valid: tuple[str, ...], ignored: tuple[str, ...] = ()
) -> set[str]:
    """Return the names of all fields. Raises Error for an unknown one, and for a non-object."""
    if set(map(type, objects)) - {dict}:
        raise _wrong(what, next(x for x in objects if not isinstance(x, dict)), "a JSON object")
    names = set[str]().union(*objects)
    if unknown := names.difference(valid, ignored):
        name = min(unknown)[:80]
        raise Error(f"unknown field {name!r}; the valid fields of {what} are {', '.join(valid)}")
    return names


def _column(objects: list[Any], names: set[str], name: str) -> list[Any]:
    return list(map(dict.get, objects, repeat(name))) if name in names else [None] * len(objects)


def _headers_column(listed: list[Any]) -> list[Headers]:
    for headers in listed:
        if headers is not None and not isinstance(headers, list):
            raise _wrong("headers", headers, 'a list of {"name": ..., "value": ...}')
    objects = [header for headers in listed if headers for header in headers]
    fields = _names_in("a header", objects, ("name", "value", "value_base64"))

    names = []
    for name in _bytes_column(objects, fields, "name"):
        if name is None:
            raise _wrong("the name of a header", None, "a string")
        names.append(name.decode())
    pairs = zip(names, _bytes_column(objects, fields, "value"), strict=True)
    return [tuple(islice(pairs, len(headers))) if headers else () for headers in listed]


def _bytes_column(objects: list[Any], names: set[str], name: str) -> list[bytes | None]:
    # Usually all are valid text or null. Anything else needs the rules and messages of `_bytes`.
    if f"{name}_base64" not in names:
        with suppress(AttributeError, UnicodeError):
            return [None if x is None else x.encode() for x in _column(objects, names, name)]
    return [_bytes(fields, name) for fields in objects]


def _bytes(found: dict[str, Any], name: str) -> bytes | None:
    is_binary = f"{name}_base64" in found
    if is_binary and name in found:
        raise Error(f"{name} and {name}_base64 are mutually exclusive; remove one of them")
    name = f"{name}_base64" if is_binary else name
    text = found.get(name)
    if text is None:
        return None
    if isinstance(text, dict | list) and name in ("key", "value"):
        text = _encode(text)
    if not isinstance(text, str):
        raise _wrong(name, text, "a string or null (use jq's tojson to convert JSON to a string)")
    try:
        return base64.b64decode(text, validate=True) if is_binary else text.encode()
    except ValueError as error:
        raise _wrong(name, text, "base64" if is_binary else "valid Unicode") from error


def _number_column(objects: list[Any], names: set[str], name: str, end: int) -> list[int | None]:
    """Return None also for -1, which means "none" in Kafka."""
    numbers = _column(objects, names, name)
    for at, number in enumerate(numbers if name in names else ()):
        if number == -1:
            numbers[at] = None
        elif number is not None and (type(number) is not int or not 0 <= number < end):
            unit = " (ms since 1970)" if name == "timestamp" else ""
            raise _wrong(name, number, f"an integer from 0 to {end - 1}{unit}")
    return numbers
