"""Converts records to the text that the tools show, and selects those that a user wants.

The user's search and filter are applied to that text. The search also examines binary data itself.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncGenerator, Sequence
from typing import Any, Final, NamedTuple, Protocol

from duolog import AuthorizationError
from duolog_protocol.batches.record_decoding import Record
from duolog_registry.serde import Decoded, Framed, Serde, framed

from ..record_lines import as_text
from .texts import Shown, shown_of

OFFSETS_TOPIC: Final = "__consumer_offsets"
_GROUP: Final = 1000
"""Number of records that are decoded and filtered together."""
_Decodings = dict[Framed | None, Decoded]
_FILTER_SECONDS: Final = 2
_MIN_RAW_LENGTH: Final = 3
"""A shorter text would match the bytes of decoded numbers by chance."""
_PUNCTUATION: Final = re.compile(r" ?([{}\[\],:]) ?")
_WORDS: Final = re.compile(r"[^\s{}\[\],:]+")
_ESCAPES: Final = re.compile(r"""(?:\\(?:u[0-9a-fA-F]{4}|["\\/bfnrt]))+""")
_MAX_ESCAPE_DEPTH: Final = 2
_NO_SCHEMAS: Final = "Decoding by schema needs READ on the topic _schemas."
_WRONG_TYPES: Final = (
    "An expression evaluates to null where a field is missing or has the wrong type."
)


class Evaluator(Protocol):
    """Runs the functions of the module `expressions`."""

    async def run(self, job: str, *arguments: Any, what: str, cpu_seconds: float = 5) -> Any:
        """Return the result of the function `job`. An error calls the job `what`."""


class TimeRange(NamedTuple):
    """The timestamps of the wanted records. `until_ms` is exclusive."""

    since_ms: int | None = None
    until_ms: int | None = None

    def includes(self, timestamp_ms: int) -> bool:
        """Return whether a record is wanted. One without a timestamp always is."""
        is_too_old = self.since_ms is not None and 0 <= timestamp_ms < self.since_ms
        return not is_too_old and (self.until_ms is None or timestamp_ms < self.until_ms)


ALL_TIMES: Final = TimeRange()


class View(NamedTuple):
    """The records that a user wants, and their presentation."""

    key_style: str = "auto"
    value_style: str = "auto"
    search: str = ""
    condition: str = ""
    """The filter, in JMESPath."""
    columns: Sequence[str] = ()
    max_column_length: int = 0
    needs_texts: bool = True
    """Whether the caller reads more of `Found` than the record and its transaction."""
    times: TimeRange = ALL_TIMES


class Found(NamedTuple):
    """A record with its texts."""

    record: Record
    transaction: str
    key: Shown | None
    value: Shown | None
    headers: list[tuple[str, Shown | None]]
    columns: Sequence[str | None] = ()
    numeric_columns: Sequence[int] = ()
    """The places of the columns whose text is a number of JSON, and not a string."""


class Search:
    """Ignores case, and the differences in white space between a record and the page."""

    def __init__(self, text: str) -> None:
        self._text = text.casefold()
        self._spaced = re.sub(r"\s+", " ", self._text)
        self._compact = _compact(self._text)
        self._word = max(_WORDS.findall(self._text), key=len, default="")

    def is_in(self, text: str) -> bool:
        """Return whether a text matches."""
        if "\\" in text and text.lstrip()[:1] in ("{", "[", '"'):
            text = "\n".join(_unescaped_forms(text))
        text = text.casefold()
        if self._word not in text:
            return False
        if self._text in text or self._spaced in " ".join(text.split()):
            return True
        is_json = text.lstrip()[:1] in ("{", "[")
        return is_json and self._compact != "" and self._compact in _compact(text)

    def may_match(self, record: Record) -> bool:
        """Exclude most records of plain text at a fraction of the cost of `matches`."""
        parts = [record.key or b"", record.value or b""]
        for name, value in record.headers:
            shown = b"null" if value is None else value
            parts.append(b"%b=%b" % (name.encode(errors="surrogatepass"), shown))
        text = as_text(b" ".join(parts))  # a schema's id isn't text, wherever it is
        return text is None or "\\" in text or self._word in text.casefold()

    def matches(self, found: Found) -> bool:
        """Return whether the key, the value or a header matches. A header is `NAME=VALUE`."""
        if any(part and self.is_in(part.text) for part in (found.value, found.key)):
            return True
        if any(self._is_in_header(name, value) for name, value in found.headers):
            return True

        record = found.record
        if self._is_in_bytes(record.value, found.value) or self._is_in_bytes(record.key, found.key):
            return True
        headers = zip(record.headers, found.headers, strict=True)
        return any(self._is_in_bytes(data, shown) for (_, data), (_, shown) in headers)

    def _is_in_bytes(self, data: bytes | None, shown: Shown | None) -> bool:
        """Find UTF-8 inside binary data, such as Protobuf without a known schema."""
        if data is None or shown is None or shown.format == "text":
            return False
        if shown.format != "hex" and len(self._text) < _MIN_RAW_LENGTH:
            return False
        return self._text in data.decode(errors="surrogateescape").casefold()

    def _is_in_header(self, name: str, value: Shown | None) -> bool:
        if value is None:
            return self.is_in(f"{name}=null")
        return self.is_in(f"{name}={value.text}") or self.is_in(value.text)


def _unescaped_forms(text: str) -> list[str]:
    """Return JSON as it is, and without its escapes. A string can itself contain JSON."""
    forms = [text]
    while len(forms) <= _MAX_ESCAPE_DEPTH and "\\" in forms[-1]:
        forms.append(_ESCAPES.sub(lambda run: json.loads(f'"{run[0]}"'), forms[-1]))
    return forms


def _compact(text: str) -> str:
    return _PUNCTUATION.sub(r"\1", " ".join(text.split()))


def _key_of(record: Record) -> Framed | None:
    return framed(record.key, record.headers, is_key=True)


def _value_of(record: Record) -> Framed | None:
    return framed(record.value, record.headers)


class Selection:
    """Applies a view."""

    def __init__(self, serde: Serde | None, child: Evaluator | None, view: View) -> None:
        self._serde, self._child, self.view = serde, child, view
        self._search = Search(view.search) if view.search else None
        self._needs_texts = bool(view.needs_texts or view.search or view.condition)
        self.is_selective = bool(view.search or view.condition) or view.times != ALL_TIMES
        self.notes: dict[str, None] = {}
        """Remarks for the user, each once."""

    @classmethod
    def of_everything(cls) -> Selection:
        """Return a selection of all records, without their texts."""
        return cls(None, None, View(needs_texts=False))

    async def of(self, records: Sequence[tuple[Record, str]]) -> AsyncGenerator[list[Found]]:
        """Yield the matches among records with the states of their transactions, in groups."""
        if (times := self.view.times) != ALL_TIMES:
            records = [each for each in records if times.includes(each[0].timestamp)]
        for start in range(0, len(records), _GROUP):
            group = records[start : start + _GROUP]
            if not self._needs_texts:
                yield [Found(record, state, None, None, []) for record, state in group]
                continue
            found = await asyncio.to_thread(self._searched, group, await self._decoded(group))
            if found and (self.view.condition or self.view.columns):
                found = await self._evaluated(found)
            yield found

    async def _decoded(self, records: Sequence[tuple[Record, str]]) -> _Decodings:
        if not self._serde or _NO_SCHEMAS in self.notes or records[0][0].topic == OFFSETS_TOPIC:
            return {}
        keys = [_key_of(each) for each, _ in records if self.view.key_style == "auto"]
        values = [_value_of(each) for each, _ in records if self.view.value_style == "auto"]
        try:
            return await self._serde.decode(keys + values)
        except AuthorizationError:
            self.notes[_NO_SCHEMAS] = None
            return {}

    def _searched(self, records: Sequence[tuple[Record, str]], decoded: _Decodings) -> list[Found]:
        if self._search and {self.view.key_style, self.view.value_style} <= {"auto", "text"}:
            records = [each for each in records if self._search.may_match(each[0])]
        found = (self._found(record, state, decoded) for record, state in records)
        return list(filter(self._search.matches, found) if self._search else found)

    def _found(self, record: Record, state: str, decoded: _Decodings) -> Found:
        key_style, value_style = self.view.key_style, self.view.value_style
        decoded_key = decoded.get(_key_of(record)) if decoded else None
        decoded_value = decoded.get(_value_of(record)) if decoded else None
        key = shown_of(record.key, key_style, decoded_key, is_key=True)
        value = shown_of(record.value, value_style, decoded_value)
        if record.topic == OFFSETS_TOPIC:
            from ..offsets_topic import texts_of

            key_text, value_text = texts_of(record.key, record.value)
            key = Shown("group", key_text) if key_text and key_style == "auto" else key
            value = Shown("group", value_text) if value_text and value_style == "auto" else value
        headers = [(name, shown_of(data, "auto")) for name, data in record.headers]
        return Found(record, state, key, value, headers)

    async def _evaluated(self, found: list[Found]) -> list[Found]:
        assert self._child is not None, "an expression needs an evaluator"
        view = self.view
        documents = [_document(each) for each in found]
        results, has_wrong_types = await self._child.run(
            "evaluate",
            view.condition,
            view.columns,
            documents,
            view.max_column_length,
            what="The filter" if view.condition else "A column",
            cpu_seconds=_FILTER_SECONDS,
        )
        if has_wrong_types:
            self.notes[_WRONG_TYPES] = None
        return [
            each._replace(columns=row[0], numeric_columns=row[1])
            for each, row in zip(found, results, strict=True)
            if row is not None
        ]


def _document(found: Found) -> tuple[Any, ...]:
    """Return the fields of a record that an expression can read, as `evaluate` takes them."""
    record = found.record
    key, value = _format_and_text(found.key), _format_and_text(found.value)
    headers = [(name, _format_and_text(part)) for name, part in found.headers]
    return key, value, headers, record.partition, record.offset, record.timestamp


def _format_and_text(shown: Shown | None) -> tuple[str, str] | None:
    return None if shown is None else (shown.format, shown.text)
