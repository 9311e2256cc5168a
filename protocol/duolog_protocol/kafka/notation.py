"""Parser for the notation that describes Kafka's messages in the declarations of APIs.

A text in this notation lists the fields of a message as Kafka sends them. It also maps them to the
Python class that holds the message (the message class). This is the grammar, with a comment after
each `;`:

    message = field *("," field)
    field   = name type ["?"] ["@" versions] ["#" tag] ["=" default]
    type    = b h i l          ; integers of 8, 16, 32, 64 bits
            | d z              ; floating-point number of 64 bits, boolean
            | s y r            ; string, bytes, record batches
            | u                ; topic id; the message has it as text
            | t                ; topic id; the message has the name of the topic instead
            | "[" type "]"     ; list of simple values
            | "[" message "]"  ; list of structures
            | "(" message ")"  ; structure with a class of its own
            | "{" message "}"  ; structure in a tagged field
            | "<" message ">"  ; list with exactly one element, encoded without its length
            | "-"              ; list that is always empty
            | "true"           ; no bytes: true in these versions
            | ""               ; no bytes: always the default

`?` allows null. `#` gives the number of a tagged field. `versions` is `3`, `3-5` or `3+`. `default`
is a Python literal: the value in versions without the field. In a request, a field that the message
class does not have is skipped.

A list that starts with `*` is merged into the list around it. For `partitions [topic s, *[partition
i, offset l]]`, the message class has one flat list, whose elements have the fields topic, partition
and offset. `*partition [i]` does the same for a list of simple values.
"""

import re
from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin

from ..tuples import NamedTuple

LAST_VERSION: Final = 1 << 15
LIST: Final = "[]"
STRUCTURE: Final = "{}"
NESTED: Final = "()"
INLINE: Final = "<>"
EMPTY_LIST: Final = "-"
TRUE: Final = "true"
ABSENT: Final = ""

_LETTERS: Final = {int: "l", float: "d", bool: "z", str: "s", bytes: "y"}
_CLOSING: Final = {"[": "]", "{": "}", "<": ">", "(": ")"}
_NAME: Final = re.compile(r"\s*(?P<flat>\*)?(?P<name>[a-z_0-9]*)\s*")
_SIMPLE_TYPE: Final = re.compile(r"(true|[bhildzsyrut-])(?=[\]}>),?@#=\s]|$)")
_SUFFIX: Final = re.compile(
    r"(?P<null>\?)?(?:@(?P<first>\d+)(?:(?P<open>\+)|-(?P<last>\d+))?)?(?:#(?P<tag>\d+))?"
    r"(?:=(?P<default>\([\d,]*\)|[^,\]}>)\s]+))?\s*"
)


class Field(NamedTuple):
    """One field of a message, a structure or a list element."""

    name: str
    kind: str
    """A letter of the notation, or one of the constants above."""
    item: str
    """Letter of the simple values in a `LIST` or `INLINE`; empty for structures."""
    fields: tuple[Field, ...]
    is_flat: bool
    """Whether the list starts with `*`: its elements become elements of the outer list."""
    is_nullable: bool
    first_version: int
    last_version: int
    tag: int | None
    default: str
    """A Python literal, or empty."""


def layout_of(cls: type[Any]) -> str:
    """Return the description of a message class of a `DeclaredApi`."""
    return ", ".join([f"{name} {_type_of(each)}" for name, each in cls.__annotations__.items()])


def _type_of(annotation: Any) -> str:
    if annotation in _LETTERS:
        return _LETTERS[annotation]
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        notes = "".join([each for each in arguments[1:] if isinstance(each, str)])
        return notes if notes[:1].isalpha() else _type_of(arguments[0]) + notes
    if origin in (UnionType, Union):
        return f"{_type_of(arguments[0])}?"
    if hasattr(annotation, "_fields"):
        return f"({layout_of(annotation)})"
    if origin is not tuple:
        raise TypeError(f"{annotation} is not supported in a message")
    return f"[{(layout_of if hasattr(arguments[0], '_fields') else _type_of)(arguments[0])}]"


def parse(text: str) -> tuple[Field, ...]:
    """Parse the description of a message."""
    if not text:
        return ()
    fields, position = _fields(text, 0, "")
    assert position == len(text), text[position:]
    return fields


def _fields(text: str, position: int, closing: str) -> tuple[tuple[Field, ...], int]:
    """Parse the fields up to the `closing` bracket. Returns them and the position after it."""
    found: list[Field] = []
    while True:
        field, position = _field(text, position)
        found.append(field)
        end = text[position : position + 1]
        if end == closing:
            return tuple(found), position + len(end)
        assert end == ",", f"{text[:position]!r} is followed by {end!r}"
        position += 1


def _field(text: str, position: int) -> tuple[Field, int]:
    named = _NAME.match(text, position)
    assert named is not None
    position = named.end()
    opening = text[position : position + 1]
    kind, item = ABSENT, ""
    fields: tuple[Field, ...] = ()
    if opening in _CLOSING:
        closing = _CLOSING[opening]
        kind = opening + closing
        simple = _SIMPLE_TYPE.match(text, position + 1)
        if simple is not None and text[simple.end()] == closing:
            item, position = simple[0], simple.end() + 1
        else:
            fields, position = _fields(text, position + 1, closing)
    elif (simple := _SIMPLE_TYPE.match(text, position)) is not None:
        kind, position = simple[0], simple.end()
    suffix = _SUFFIX.match(text, position)
    assert suffix is not None
    first, last = int(suffix["first"] or 0), LAST_VERSION
    if suffix["first"] and not suffix["open"]:
        last = int(suffix["last"] or first)
    return Field(
        name=named["name"],
        kind=kind,
        item=item,
        fields=fields,
        is_flat=bool(named["flat"]),
        is_nullable=bool(suffix["null"]),
        first_version=first,
        last_version=last,
        tag=int(suffix["tag"]) if suffix["tag"] else None,
        default=suffix["default"] or "",
    ), suffix.end()


def in_version(fields: tuple[Field, ...], version: int) -> list[Field]:
    """Return the fields that exist in a version."""
    return [field for field in fields if field.first_version <= version <= field.last_version]
