"""Turns the input of `duolog produce` into records, in chunks. It sends nothing."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from itertools import repeat
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog import Error
from duolog_protocol.batches.record_decoding import tuples_of

from ...operations.record_lines import Entry, entry_of, is_entry
from ..common.text_input import Line, read_lines, read_pieces

if TYPE_CHECKING:
    from duolog_registry.serde import Serde

RAISE_LIMIT: Final = "; use --max-bytes to raise the limit"
_DECODED: Final = re.compile(rb'"(key|value)_decoded"\s*:')


class Chunk(NamedTuple):
    """Records, and the line of each."""

    lines: Sequence[Line]
    entries: Sequence[Entry]


class InputFormat(NamedTuple):
    """The options of the command that say what a line means."""

    max_bytes: int
    delimiter: bytes | None = None
    """None for lines, and empty for whole files."""
    is_json: bool = False
    separator: bytes = b""
    key: bytes | None = None
    has_tombstones: bool = False
    headers: Sequence[tuple[str, bytes | None]] = ()
    partition: int | None = None
    ignored: Sequence[str] = ()
    key_subject: str | None = None
    value_subject: str = ""
    message: str = ""
    entry_of_line: Callable[[Line], Entry] | None = None
    """Replaces the options above, for Kafka's script."""


class InputReader:
    """Reads the input once, and notes what the user may not expect in it."""

    def __init__(self, form: InputFormat, serde: Serde | None) -> None:
        self._form = form
        self._serde = serde
        self._count = self._without_key_count = 0
        self._first_binary: Line | None = None
        """The first line that is not UTF-8."""
        self._first_line = b""
        self._has_decoded = False

    async def chunks(self, files: Sequence[str]) -> AsyncIterator[Chunk]:
        """Yield the records as they arrive. Raises Error after those before a wrong line."""
        form = self._form
        if form.delimiter is None:
            source = read_lines(files, form.max_bytes, RAISE_LIMIT)
        else:
            source = read_pieces(files, form.delimiter, form.max_bytes, RAISE_LIMIT)

        async for lines in source:
            results: Sequence[Entry | Error | None]
            if parse := self._json_entry if form.is_json else form.entry_of_line:
                results = [_attempt(parse, line) for line in lines]
            elif self._serde is not None:
                results = await self._encoded(self._serde, self._plain_entries(lines))
            else:
                yield Chunk(lines, self._plain_entries(lines))
                continue

            kept: list[Line] = []
            entries: list[Entry] = []
            for line, result in zip(lines, results, strict=True):
                if isinstance(result, Error):
                    yield Chunk(kept, entries)
                    raise Error(f"{line.place}: {result}") from result
                if result is not None:
                    kept.append(line)
                    entries.append(result)
            yield Chunk(kept, entries)

    def _plain_entries(self, lines: list[Line]) -> list[Entry]:
        form = self._form
        values = [line.data for line in lines]
        if form.delimiter is None:
            self._look_for_mistakes(lines, values)
        self._count += len(lines)

        keys = [form.key] * len(values)
        if form.separator:
            parts = [value.partition(form.separator) for value in values]
            keys = [head if has_key else form.key for head, has_key, _ in parts]
            values = [tail if has_key else head for head, has_key, tail in parts]
            self._without_key_count += keys.count(None)

        stored = [value or None for value in values] if form.has_tombstones else values
        rest = map(repeat, (form.headers, form.partition, None))
        return tuples_of(Entry, keys, stored, *rest)

    def _look_for_mistakes(self, lines: list[Line], values: list[bytes]) -> None:
        if not self._count:
            self._first_line = values[0]
        if self._first_binary is None and not _is_text(b"\n".join(values)):
            self._first_binary = next(line for line in lines if not _is_text(line.data))

    async def _encoded(self, serde: Serde, entries: list[Entry]) -> list[Entry | Error | None]:
        """Replace the JSON of keys and values. An empty line is no JSON, and gives None."""
        form = self._form
        blanks = [entry.key is None and not (entry.value or b"").strip() for entry in entries]
        texts = [entry.value or None for entry in entries]
        texts = [None if is_blank else text for is_blank, text in zip(blanks, texts, strict=True)]
        values = await _encoded_parts(serde, form.value_subject, texts, form.message)

        plain_keys = [entry.key for entry in entries]
        keys: Sequence[bytes | Error | None] = plain_keys
        if form.key_subject:
            keys = await _encoded_parts(serde, form.key_subject, plain_keys)

        results: list[Entry | Error | None] = []
        for is_blank, key, value in zip(blanks, keys, values, strict=True):
            if isinstance(key, Error):
                results.append(key)
            elif isinstance(value, Error):
                results.append(value)
            else:
                entry = Entry(key, value, form.headers, form.partition, None)
                results.append(None if is_blank else entry)
        return results

    def _json_entry(self, line: Line) -> Entry | None:
        """Return the record of a line of --json-lines; None for an empty line. Raises Error."""
        form = self._form
        if not _is_text(line.data):
            raise Error("the line is not UTF-8: convert the file, for example with iconv")
        if not (text := line.data.decode().strip()):
            return None

        key, value, headers, partition, timestamp_ms = entry_of(text)
        self._has_decoded |= bool(_DECODED.search(line.data))
        if form.partition is not None or "partition" in form.ignored:
            partition = form.partition
        return Entry(
            key=form.key if key is None else key,
            value=None if form.has_tombstones and not value else value,
            headers=[*headers, *form.headers],
            partition=partition,
            timestamp_ms=None if "timestamp" in form.ignored else timestamp_ms,
        )

    def notes(self) -> Iterator[str]:
        """Yield what the user may not expect in the stored records."""
        if self._without_key_count:
            separator = self._form.separator.decode(errors="backslashreplace")
            yield (
                f"{self._without_key_count} of {self._count} lines do not contain the key "
                f"separator {separator!r}: their records have no key"
            )
        if self._has_decoded:
            yield "key_decoded and value_decoded were ignored; send an edited value with --encode"
        if is_entry(self._first_line):
            yield "each line was sent as a value; --json-lines reads exported records instead"
        if self._first_line.strip() in (b"{", b"["):
            yield (
                "each line was sent as a record; use --whole-files to send each file as a single "
                "record"
            )
        if self._first_binary is not None:
            yield f"{self._first_binary.place} is not UTF-8: such lines are sent unchanged"


def _attempt(parse: Callable[[Line], Entry | None], line: Line) -> Entry | Error | None:
    try:
        return parse(line)
    except Error as error:
        return error


async def _encoded_parts(
    serde: Serde, subject: str, parts: list[bytes | None], message: str = ""
) -> list[bytes | Error | None]:
    """Encode keys or values with one call. None stays None."""
    results: list[bytes | Error | None] = [None] * len(parts)
    texts: dict[int, str] = {}
    for at, part in enumerate(parts):
        if part is not None and _is_text(part):
            texts[at] = part.decode()
        elif part is not None:
            results[at] = Error("the line is not UTF-8, so it cannot be parsed as JSON")

    encoded = await serde.encode_each(subject, list(texts.values()), message) if texts else []
    for at, result in zip(texts, encoded, strict=True):
        results[at] = result
    return results


def _is_text(line: bytes) -> bool:
    try:
        return line.isascii() or bool(line.decode())
    except UnicodeDecodeError:
        return False


def header_of(text: str) -> tuple[str, bytes | None] | None:
    """Parse NAME=VALUE or NAME; None if the name is empty or not UTF-8."""
    name, equals, value = text.partition("=")
    if not name or not _is_text(os.fsencode(name)):
        return None
    return name, os.fsencode(value) if equals else None
