"""Schemas of native messages, derived from the annotations of their classes.

An `int` has up to 64 bits, a `str` up to 32 KiB, and a `tuple` is a list. Messages with attachments
that must not be copied, such as record batches, declare their schema explicitly.
"""

from __future__ import annotations

from types import NoneType, UnionType
from typing import Any, Final, TypeVar, Union, get_args, get_origin, get_type_hints

from .apis import Api
from .codec import (
    BOOL,
    FLOAT,
    INT64,
    FieldType,
    Schema,
    data,
    long_list,
    since,
    string,
    structure,
)

M = TypeVar("M", bound=tuple[Any, ...])

MAX_TEXT_BYTES: Final = 32 * 1024
MAX_DATA_BYTES: Final = 16 * 1024 * 1024
MAX_LIST_BYTES: Final = 64 * 1024 * 1024
MAX_LIST_ENTRIES: Final = 1_000_000
INLINE_COUNT: Final = 16
"""Maximum number of elements of a list that is encoded in the header."""


class DerivedApi(Api[Any, Any]):
    """An API whose schemas are derived on first use, so that a process starts sooner.

    With `max_version` 1, version 0 lacks the fields that have a default.
    """

    __slots__ = ("classes",)

    def __init__(
        self, key: int, name: str, request: type[Any], response: type[Any], *, max_version: int = 0
    ) -> None:
        unset: Any = None
        super().__init__(key, name, unset, unset, max_version=max_version)
        del self.request, self.response
        self.classes = request, response

    def __getattr__(self, name: str) -> Any:
        """Fill the empty slots `request` and `response`."""
        if name not in ("request", "response"):
            raise AttributeError(name)
        self.request, self.response = (schema_of(x, self.max_version) for x in self.classes)
        return getattr(self, name)


def schema_of(cls: type[Any], defaults_since: int = 0) -> Schema[Any]:
    """Return the schema of a NamedTuple class. Raises TypeError for an unsupported annotation."""
    fields = dict(zip(cls._fields, _fields(cls), strict=True))
    for name, default in cls._field_defaults.items():
        fields[name] = since(defaults_since, fields[name], default)
    return Schema(cls, *fields.values())


def _fields(cls: type[Any]) -> list[FieldType]:
    return [_field(each) for each in get_type_hints(cls).values()]


def _field(annotation: Any) -> FieldType:
    nullable = False
    if get_origin(annotation) in (UnionType, Union):
        annotation, other = get_args(annotation)
        if other is not NoneType:
            raise TypeError(f"{annotation} | {other} is not supported in a message")
        nullable = True
    if annotation is bool and not nullable:
        return BOOL
    if annotation is int and not nullable:
        return INT64
    if annotation is float and not nullable:
        return FLOAT
    if annotation is str:
        return string(MAX_TEXT_BYTES, nullable=nullable)
    if annotation is bytes:
        return data(MAX_DATA_BYTES, nullable=nullable)
    if get_origin(annotation) is tuple:
        of = _field(get_args(annotation)[0])
        return long_list(
            *(of, MAX_LIST_ENTRIES, MAX_LIST_BYTES), inline_count=INLINE_COUNT, nullable=nullable
        )
    if isinstance(annotation, type) and hasattr(annotation, "_fields"):
        return structure(annotation, *_fields(annotation), nullable=nullable)
    raise TypeError(f"{annotation} is not supported in a message")
