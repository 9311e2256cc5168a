"""Turns the input of `duolog produce` into records, in chunks. It sends nothing."""

from __future__ import annotations

import os
import re
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog import Error

from ...operations.record_lines import Entry, entry_of, is_entry
from ..common.text_input import Line, read_lines, read_pieces

if TYPE_CHECKING:
    from duolog_registry.serde import Serde

RAISE_LIMIT: Final = "; use --max-bytes to raise the limit"
_DECODED: Final = re.compile(rb'"(key|value)_decoded"\s*:')

Chunk = list[tuple[Line, Entry]]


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

    async def chunks(
        self, files: Sequence[str], on_read: Callable[[int], None]
    ) -> AsyncIterator[Chunk]:
        """Yield the records as they arrive. Raises Error after those before a wrong line."""
        form = self._form
        if form.delimiter is None:
            source = read_lines(files, on_read, form.max_bytes, RAISE_LIMIT)
        else:
            source = read_pieces(files, form.delimiter, on_read, form.max_bytes, RAISE_LIMIT)

        async for lines in source:
            chunk: Chunk = []
            for line in lines:
                try:
                    entry = self._json_entry(line) if form.is_json else await self._entry(line)
                except Error as error:
                    yield chunk
                    raise Error(f"{line.place}: {error}") from error
                if entry is not None:
                    chunk.append((line, entry))
                    self._count += 1
            yield chunk

    async def _entry(self, line: Line) -> Entry | None:
        form = self._form
        if form.entry_of_line is not None:
            return form.entry_of_line(line)

        key, value = _split(line.data, form.separator)
        key = form.key if key is None else key
        if key is None and form.separator:
            self._without_key_count += 1
        if form.delimiter is None:
            if self._first_binary is None and not _is_text(line.data):
                self._first_binary = line
            if not self._count:
                self._first_line = line.data

        if self._serde is None:
            is_null = form.has_tombstones and not value
            return Entry(key, None if is_null else value, form.headers, form.partition, None)
        if key is None and not value.strip():
            return None  # an empty line is no JSON
        return await self._encoded(self._serde, key, value)

    async def _encoded(self, serde: Serde, key: bytes | None, value: bytes) -> Entry:
        form = self._form
        if not _is_text(value) or (key and form.key_subject and not _is_text(key)):
            raise Error("the line is not UTF-8, so it cannot be parsed as JSON")
        if key is not None and form.key_subject:
            key = await serde.encode(form.key_subject, key.decode())
        encoded = None
        if value:
            encoded = await serde.encode(form.value_subject, value.decode(), form.message)
        return Entry(key, encoded, form.headers, form.partition, None)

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


def _split(line: bytes, separator: bytes) -> tuple[bytes | None, bytes]:
    if not separator:
        return None, line
    key, found, value = line.partition(separator)
    return (key, value) if found else (None, line)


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
