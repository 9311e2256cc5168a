"""Converts Kafka records to and from JSON Lines, a format with one JSON object for each record.

The web console exports records in this format. With the option `--json-lines`, `duolog consume`
writes it and `duolog produce` reads it. This example is one record, wrapped onto two lines:

    {"topic": "t", "partition": 0, "offset": 7, "timestamp": 1700000000000, "key": "a",
     "value_base64": "AP8=", "headers": [{"name": "trace", "value": null}]}

A key or value that is not text is in a field with the suffix `_base64`. On input, a key or value
can also be a JSON object or list; the record then gets its JSON text.
"""

from __future__ import annotations

import base64
import json
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final, NamedTuple

from duolog import Error
from duolog_protocol.batches.record_decoding import Record

from .records.tables import RecordTable, header_columns, once_each

MAX_JSON_LINE_BYTES: Final = 16 << 20
_CONTROL_AS_INVALID: Final = bytes(
    0xFF if byte < 32 and byte not in b"\t\n\r\x1b" else byte for byte in range(256)
)
"""Turns the unusual control characters into a byte that UTF-8 does not have."""
_FIELDS: Final = ("key", "key_base64", "value", "value_base64", "headers", "partition", "timestamp")
_INFORMATION: Final = ("topic", "offset", "transaction", "key_decoded", "value_decoded")
"""Fields that a reader ignores."""
_encode: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_quoted: Final = json.encoder.encode_basestring


class Entry(NamedTuple):
    """The content of a line."""

    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes | None]]
    partition: int | None
    timestamp_ms: int | None


def as_text(data: bytes) -> str | None:
    """Return the text of bytes; None if they are no UTF-8 or have unusual control characters."""
    try:
        return data.translate(_CONTROL_AS_INVALID).decode()
    except UnicodeDecodeError:
        return None


def as_texts(column: Sequence[bytes | None]) -> Sequence[str | None] | None:
    """Return `as_text` of many keys or values at once; None if one of them is no text."""
    present = list(filter(None, column))
    if b"\xff" in b"".join(present).translate(_CONTROL_AS_INVALID):
        return None
    try:
        if len(present) == len(column):
            return list(map(bytes.decode, present))
        return [None if data is None else data.decode() for data in column]
    except UnicodeDecodeError:
        return None


def lines_of(table: RecordTable, **information: Sequence[str | None]) -> bytes:
    """Return the lines of records, each with its line feed. Empty `information` is left out."""
    if not table.size:
        return b""

    # Working on whole columns takes a tenth of the time of a dict and `json.dumps` for each line.
    pieces: list[Iterable[str]] = [
        once_each(lambda topic: f'{{"topic":{_quoted(topic)},"partition":', table.topics),
        once_each(lambda partition: f'{partition},"offset":', table.partitions),
        map(repr, table.offsets),
        once_each(lambda timestamp: f',"timestamp":{timestamp},', table.timestamps),
        *_fields("key", table.keys),
        repeat(","),
        *_fields("value", table.values),
        repeat(',"headers":['),
        _headers(table),
        repeat("]"),
    ]
    for name, texts in information.items():
        if any(texts):
            pieces.append([f',"{name}":{_quoted(text)}' if text else "" for text in texts])
    lines = "".join(chain.from_iterable(zip(*pieces, repeat("}\n"))))
    if not lines.isascii():  # some programs also end lines at these characters
        for each in "\x85\u2028\u2029":
            lines = lines.replace(each, f"\\u{ord(each):04x}")
    return lines.encode(errors="backslashreplace")


def line_of(record: Record) -> bytes:
    """Return the line of one record."""
    return lines_of(RecordTable.of([record]))


def entry_of(line: str) -> Entry:
    """Parse a line. Raises Error that names the wrong field."""
    try:
        found = _decode(line)
    except (ValueError, RecursionError) as error:
        reason = str(error).replace("line 1 column", "column")
        raise Error(f"each line must be one complete JSON object: {reason}") from error
    _check_names("a line", found, _FIELDS, _INFORMATION)
    if "value" not in found and "value_base64" not in found:
        raise Error('the field "value" is missing; for a tombstone, use "value": null')
    headers = found.get("headers")
    if not isinstance(headers, list | None):
        raise _wrong("headers", headers, 'a list of {"name": ..., "value": ...}')
    return Entry(
        key=_bytes(found, "key"),
        value=_bytes(found, "value"),
        headers=list(map(_header, headers or ())),
        partition=_number(found, "partition", 2**31),
        timestamp_ms=_number(found, "timestamp", 2**63),
    )


def is_entry(line: bytes) -> bool:
    """Return whether a line begins as those of `line_of` do."""
    return (
        re.match(rb'{"topic":"[^"]*","partition":\d+,"offset":\d+,"timestamp":', line) is not None
    )


def _headers(table: RecordTable) -> Iterable[str]:
    names, values = header_columns(table.headers)
    if not names:
        return repeat("")
    starts = once_each(lambda name: f'{{"name":{_quoted(name)},', names)
    objects = map("".join, zip(starts, *_fields("value", values), repeat("}")))
    return map(",".join, map(islice, repeat(objects), map(len, table.headers)))


def _fields(name: str, column: Sequence[bytes | None]) -> list[Iterable[str]]:
    """Return columns of pieces which form `_field` of each key or value."""
    texts: Any = as_texts(column)
    if texts is None:
        return [map(_field, repeat(name), column)]
    if all(texts):
        return [repeat(f'"{name}":'), map(_quoted, texts)]
    return [repeat(f'"{name}":'), ["null" if text is None else _quoted(text) for text in texts]]


def _field(name: str, data: bytes | None) -> str:
    if data is None:
        return f'"{name}":null'
    if (text := as_text(data)) is None:
        return f'"{name}_base64":"{base64.b64encode(data).decode()}"'
    return f'"{name}":{_quoted(text)}'


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        ((name, _),) = Counter(name for name, _ in pairs).most_common(1)
        raise Error(f"the field {name[:80]!r} occurs twice")
    return found


_decode: Final = json.JSONDecoder(object_pairs_hook=_object).decode


def _wrong(name: str, value: object, wanted: str) -> Error:
    return Error(f"{name} must be {wanted}, not {json.dumps(value)[:80]}")


def _check_names(
    what: str, found: Any, names: tuple[str, ...], ignored: tuple[str, ...] = ()
) -> None:
    if not isinstance(found, dict):
        raise _wrong(what, found, "a JSON object")
    for name in found:
        if name not in names and name not in ignored:
            raise Error(
                f"unknown field {name[:80]!r}; the valid fields of {what} are {', '.join(names)}"
            )


def _header(found: Any) -> tuple[str, bytes | None]:
    _check_names("a header", found, ("name", "value", "value_base64"))
    if (name := _bytes(found, "name")) is None:
        raise _wrong("the name of a header", None, "a string")
    return name.decode(), _bytes(found, "value")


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


def _number(found: dict[str, Any], name: str, end: int) -> int | None:
    """Return None also for -1, which means "none" in Kafka."""
    number = found.get(name)
    if number is None or number == -1:
        return None
    if type(number) is not int or not 0 <= number < end:
        unit = " (ms since 1970)" if name == "timestamp" else ""
        raise _wrong(name, number, f"an integer from 0 to {end - 1}{unit}")
    return number
