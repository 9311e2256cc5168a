"""Converts Kafka records to and from JSON Lines, a format with one JSON object for each record.

The web console exports records in this format. With the option `--json-lines`, `duolog consume`
writes it and `duolog produce` reads it. This example is one record, wrapped onto two lines:

    {"topic": "t", "partition": 0, "offset": 7, "timestamp": 1700000000000, "key": "a",
     "value_base64": "AP8=", "headers": [{"name": "trace", "value": null}]}

A key or value that is not text is in a field with the suffix `_base64`. On input, a key or value
can also be a JSON object or list; the record then gets its JSON text.
"""

import base64
import json
import re
from collections.abc import Iterable, Sequence
from itertools import chain, islice, repeat
from typing import Any, Final

from duolog_protocol.batches.record_decoding import Headers, Record

from .tables import RecordTable, header_columns, once_each

MAX_JSON_LINE_BYTES: Final = 16 << 20
_CONTROL_AS_INVALID: Final = bytes(
    0xFF if byte < 32 and byte not in b"\t\n\r\x1b" else byte for byte in range(256)
)
"""Turns the unusual control characters into a byte that UTF-8 does not have."""
_quoted: Final = json.encoder.encode_basestring
_quoted_ascii: Final = json.encoder.encode_basestring_ascii
"""Takes a fraction of the time for long texts."""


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
        table.from_headers(_headers) if any(table.stored_headers) else repeat(""),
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


def is_entry(line: bytes) -> bool:
    """Return whether a line begins as those of `line_of` do."""
    return (
        re.match(rb'{"topic":"[^"]*","partition":\d+,"offset":\d+,"timestamp":', line) is not None
    )


def _headers(headers: list[Headers]) -> Iterable[str]:
    names, values = header_columns(headers)
    starts = once_each(lambda name: f'{{"name":{_quoted(name)},', names)
    objects = map("".join, zip(starts, *_fields("value", values), repeat("}")))
    return map(",".join, map(islice, repeat(objects), map(len, headers)))


def _fields(name: str, column: Sequence[bytes | None]) -> list[Iterable[str]]:
    """Return columns of pieces which form `_field` of each key or value."""
    texts: Any = as_texts(column)
    if texts is None:
        return [map(_field, repeat(name), column)]
    quoted = _quoted_ascii if all(map(str.isascii, filter(None, texts))) else _quoted
    if all(texts):
        return [repeat(f'"{name}":'), map(quoted, texts)]
    return [repeat(f'"{name}":'), ["null" if text is None else quoted(text) for text in texts]]


def _field(name: str, data: bytes | None) -> str:
    if data is None:
        return f'"{name}":null'
    if (text := as_text(data)) is None:
        return f'"{name}_base64":"{base64.b64encode(data).decode()}"'
    return f'"{name}":{_quoted(text)}'
