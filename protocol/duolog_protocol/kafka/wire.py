"""Helpers of the generated encoders and decoders: varints, tagged fields, topic ids, errors."""

import struct
from binascii import a2b_base64, b2a_base64
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from operator import itemgetter
from typing import Any, Final

from ..errors import DecodeError

MAX_LIST_ELEMENTS: Final = 200_000
"""Default limit of the elements in all lists of one request. They need at most 90 MB of memory."""
MAX_TAGGED_FIELDS: Final = 10_000
ZERO_ID: Final = bytes(16)
UNKNOWN_ID_MARK: Final = ":"
"""First character of the placeholder name for an unknown topic id. It is invalid in topic names."""
_first: Final = itemgetter(0)


class Problems:
    """Creates the errors of one API in one version."""

    __slots__ = ("_kind", "_max_elements", "_prefix")

    def __init__(
        self,
        name: str,
        version: int,
        max_elements: int = MAX_LIST_ELEMENTS,
        *,
        is_response: bool = False,
    ) -> None:
        self._max_elements = max_elements
        self._kind = "response" if is_response else "request"
        self._prefix = f"{name} {self._kind}, version {version}: "

    def invalid(self, field: str, problem: str) -> DecodeError:
        """Return the error for a field with an invalid value."""
        return DecodeError(f"{self._prefix}{field} {problem}")

    def cut(
        self, position: int, end: int, before: str, fields: Sequence[tuple[str, int]]
    ) -> DecodeError:
        """Return the error for a request that ends too early.

        It ends within the field `before` if `position` is beyond `end`, else within one of
        `fields`.
        """
        if position > end:
            return self.invalid(before, f"extends beyond the end of the {self._kind}")
        for field, size_bytes in fields:
            position += size_bytes
            if position > end:
                return self.invalid(field, f"is cut off: the {self._kind} ends there")
        raise AssertionError("the request is long enough")

    def length(self, field: str, length: int) -> DecodeError:
        """Return the error for a negative length, or for a null value that is not allowed."""
        return self.invalid(field, "is null" if length == -1 else f"has the length {length}")

    def count(self, field: str, count: int, left_bytes: int) -> DecodeError:
        """Return the error for a list with too many elements."""
        if count < 0:
            return self.length(field, count)
        if self._kind == "response":
            return self.invalid(field, f"has {count} elements in {left_bytes} bytes")
        return self.invalid(
            field,
            f"has {count} elements: {left_bytes} bytes of the request remain, and all its lists "
            f"together may have {self._max_elements} elements (max_request_elements)",
        )


def read_varint(buffer: bytes | bytearray, position: int, end: int, first: int) -> tuple[int, int]:
    """Read the rest of an unsigned varint after its first byte. Returns value and end position.

    The position is `end` + 1 if the value is incomplete or has more than 32 bits.
    """
    value = first & 0x7F
    for shift in (7, 14, 21, 28):
        if position >= end:
            break
        byte = buffer[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    return 0, end + 1


def read_tags(
    buffer: bytes | bytearray, position: int, end: int, count: int
) -> tuple[dict[int, int], int]:
    """Return the position of each tagged field's value, by tag, and the position after all fields.

    The position is greater than `end` if the fields are invalid.
    """
    found: dict[int, int] = {}
    if count > 0x7F:
        count, position = read_varint(buffer, position, end, count)
    if count > MAX_TAGGED_FIELDS:
        return found, end + 1
    for _ in range(count):
        numbers = []
        for _ in range(2):
            if position >= end:
                return found, end + 1
            number = buffer[position]
            position += 1
            if number > 0x7F:
                number, position = read_varint(buffer, position, end, number)
            numbers.append(number)
        tag, size_bytes = numbers
        found[tag] = position
        position += size_bytes
    return found, position


class Lengths(dict[int, bytes]):
    """Encoded unsigned varints: `LENGTHS[n]`. Those of up to two bytes are stored."""

    def __missing__(self, value: int) -> bytes:
        """Encode a value that is not stored."""
        if value < 1 << 14:
            return self.setdefault(value, bytes((value & 0x7F | 0x80, value >> 7)))
        if value < 1 << 21:
            return bytes((value & 0x7F | 0x80, value >> 7 & 0x7F | 0x80, value >> 14))
        return bytes((value & 0x7F | 0x80,)) + self[value >> 7]


LENGTHS: Final = Lengths({value: bytes([value]) for value in range(0x80)})


def tagged(*fields: tuple[int, bytes | None]) -> bytes:
    """Encode the tagged fields of a structure, given in the order of tags. Omits None values."""
    present = [
        LENGTHS[tag] + LENGTHS[len(value)] + value for tag, value in fields if value is not None
    ]
    return LENGTHS[len(present)] + b"".join(present)


def pack_integers(letter: str, values: Sequence[int]) -> bytes:
    """Encode the elements of a list of integers."""
    return struct.pack(f">{len(values)}{letter}", *values)


def by_topic(entries: Sequence[Any]) -> Collection[Sequence[Any]]:
    """Group entries by their first field. Topics keep the order of their first entries."""
    if len(entries) == 1 or len({*map(_first, entries)}) == 1:
        return (entries,)
    groups: dict[str, list[Any]] = {}
    for entry in entries:
        topic = entry[0]
        if topic in groups:
            groups[topic].append(entry)
        else:
            groups[topic] = [entry]
    return groups.values()


@lru_cache(4096)
def topic_id_text(raw: bytes) -> str:
    """Return a topic id as 22 characters; empty for the zero id, which means none."""
    if raw == ZERO_ID:
        return ""
    text = b2a_base64(raw, newline=False)[:22].decode()
    return text.replace("+", "-").replace("/", "_")


@lru_cache(4096)
def topic_id_bytes(text: str) -> bytes:
    """Return the 16 bytes of a topic id."""
    if not text:
        return ZERO_ID
    raw = a2b_base64(text.replace("-", "+").replace("_", "/") + "==")
    if len(raw) != len(ZERO_ID):
        raise ValueError(f"topic id {text!r} has {len(raw)} bytes, not {len(ZERO_ID)}")
    return raw


class RequestTopics(dict[str, bytes]):
    """The topics that a request identifies by id: name -> id, for its response.

    An unknown id gets a placeholder name that is invalid for topics, so that handlers treat it as
    an unknown topic.
    """

    __slots__ = ("_find_id", "_resolve", "has_unknown")

    def __init__(
        self,
        resolve: Callable[[str], str | None],
        find_id: Callable[[str], str | None] | None = None,
    ) -> None:
        """`resolve` returns the name for an id, `find_id` the id for a name; None if unknown."""
        self._resolve = resolve
        self._find_id = find_id
        self.has_unknown = False

    def name(self, topic_id: bytes) -> str:
        """Return the name of a topic, given its id as bytes."""
        text = topic_id_text(topic_id)
        name = self._resolve(text)
        if name is None:
            self.has_unknown = True
            name = UNKNOWN_ID_MARK + text
        self[name] = topic_id
        return name

    def include(self, name: str) -> bool:
        """Add a topic that only the response has. Returns false if the topic does not exist."""
        if name not in self and self._find_id is not None and (text := self._find_id(name)):
            self[name] = topic_id_bytes(text)
        return name in self

    def name_of(self, text: str) -> str:
        """Return the name of a topic, given its id as text."""
        return self.name(topic_id_bytes(text))
