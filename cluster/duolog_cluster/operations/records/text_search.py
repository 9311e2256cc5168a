"""Decides whether a record contains the text that a user searches for.

`Search` has the rules, which apply to the texts that the tools show. `Sieve` excludes most records
beforehand by their bytes, a whole group at once.
"""

import json
import re
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, compress, count
from typing import Final

from duolog_protocol.batches.record_decoding import Headers

from .tables import RecordTable, header_columns
from .texts import INTEGERS, Found, Shown

_MIN_RAW_LENGTH: Final = 3
"""A shorter text would match the bytes of decoded numbers by chance."""
_PUNCTUATION: Final = re.compile(r" ?([{}\[\],:]) ?")
_WORDS: Final = re.compile(r"[^\s{}\[\],:]+")
_ESCAPES: Final = re.compile(r"""(?:\\(?:u[0-9a-fA-F]{4}|["\\/bfnrt]))+""")
_MAX_ESCAPE_DEPTH: Final = 2
_ASCII: Final = bytes(range(128))
_CODE_UNITS: Final = re.compile(rb"\\u([0-9a-f]{4})")
_MAY_FORM_ESCAPES: Final = re.compile(r"[\\uU0-9a-fA-F\ud800-\udfff]")
"""Characters that an escape can contribute to another escape, or to a pair of surrogates."""
_MSGPACK_STARTS: Final = frozenset(bytes([x]) for x in (*range(0x80, 0xA0), *range(0xDC, 0xE0)))
"""The first bytes of maps and arrays."""


class Search:
    """Ignores case, and the differences in white space between a record and the page."""

    def __init__(self, text: str) -> None:
        self._text = text.casefold()
        self._spaced = re.sub(r"\s+", " ", self._text)
        self._compact = _compact(self._text)
        self._word = max(_WORDS.findall(self._text), key=len, default="")
        self.sieve = Sieve.of(self._word)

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


class Sieve:
    """Finds the records whose text can contain a word, if their style is auto or text."""

    def __init__(self, word: str) -> None:
        self._word = word
        self._encoded = word.encode()
        self._letters = frozenset(word)
        self._is_number = re.fullmatch("-?[0-9]+", word) is not None

    @classmethod
    def of(cls, word: str) -> Sieve | None:
        """Return the sieve for a folded word; None if bytes say too little about it."""
        word = max(word.split("="), key=len)  # a header's name and value are apart
        if re.search(r"^[0-9a-f]{0,2}$|^-$|[\ufffd\ud800-\udfff]", word):  # as in hex digits
            return None
        return cls(word)

    def places(self, table: RecordTable) -> set[int]:
        """Return the places of the records that may match, apart from their schemas."""
        places = self.among(table.keys) | self.among(table.values)
        if not any(table.stored_headers):
            return places

        # Encoded headers contain their names and values, and can be sifted like one text.
        encoded = table.encoded_headers()
        is_stored_as_shown = not (self._is_number or self._word in "null")
        if encoded and is_stored_as_shown and b"".join(encoded).isascii():
            return places | self.among(encoded)
        return places.union(compress(count(), table.from_headers(self._may_be_in_headers)))

    def _may_be_in_headers(self, headers: list[Headers]) -> list[bool]:
        names, values = header_columns(headers)
        hits = self.among(values, null=b"null")
        if wanted := {name for name in set(names) if self._word in name.casefold()}:
            hits.update(compress(count(), map(wanted.__contains__, names)))

        ends, answers = list(accumulate(map(len, headers))), [False] * len(headers)
        for at in hits:
            answers[bisect_right(ends, at)] = True
        return answers

    def among(self, column: Sequence[bytes | None], null: bytes = b"") -> set[int]:
        """Return the places of the keys or values that may match. `null` stands for None."""
        parts: Sequence[bytes] = column  # type: ignore[assignment]
        try:
            data = b"".join(parts)
        except TypeError:
            parts = [null if part is None else part for part in column]
            data = b"".join(parts)

        places: set[int] = set()
        if self._is_number and not INTEGERS.keys().isdisjoint(map(len, parts)):
            places.update(at for at, part in enumerate(parts) if self._is_in_integer(part))
        if not data.isascii():
            places.update(at for at, part in enumerate(parts) if part[:1] in _MSGPACK_STARTS)
            if self._needs_folding(data.translate(None, _ASCII).decode(errors="ignore")):
                parts = [part.decode(errors="replace").casefold().encode() for part in parts]
                data = b"".join(parts)

        data = data.lower()
        for needle in self._needles(data):
            places.update(_parts_with(needle, data, parts))
        return places

    def _is_in_integer(self, part: bytes) -> bool:
        return len(part) in INTEGERS and self._word in str(int.from_bytes(part, signed=True))

    def _needs_folding(self, characters: str) -> bool:
        """Return whether one of the characters can become part of the word, as ß becomes ss."""
        return not self._letters.isdisjoint(characters.casefold())

    def _needles(self, data: bytes) -> list[bytes]:
        """Return the word, and the beginning of the escapes of JSON that can hide part of it."""
        if b"\\" not in data:
            return [self._encoded]
        if not self._letters.isdisjoint('"\\/\b'):
            return [self._encoded, b"\\"]
        escaped = "".join([chr(int(digits, 16)) for digits in set(_CODE_UNITS.findall(data))])
        if self._needs_folding(escaped) or _MAY_FORM_ESCAPES.search(escaped):
            return [self._encoded, b"\\u"]
        return [self._encoded]


def _parts_with(needle: bytes, data: bytes, parts: Sequence[bytes]) -> Iterator[int]:
    """Yield the place of each of the joined parts in which a needle begins."""
    position = data.find(needle)
    ends = list(accumulate(map(len, parts))) if position >= 0 else []
    while position >= 0:
        at = bisect_right(ends, position)
        yield at
        position = data.find(needle, ends[at])
