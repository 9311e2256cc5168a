"""Derives the schema of a message in duolog's native protocol from its class's type annotations.

An `int` has up to 64 bits, a `str` up to 32 KiB, and a `tuple` is a list. A field can set other
limits with `Annotated`: a `FieldType` limits a simple value, and a `ListLimit` limits a list.
"""

from functools import cached_property
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Union, cast, get_args, get_origin, get_type_hints

from .apis import Api
from .codec import BOOL, FLOAT, INT64, FieldType, array, data, long_list, since, string, structure
from .native.schema import Schema
from .tuples import NamedTuple

MAX_TEXT_BYTES: Final = 32 * 1024
MAX_DATA_BYTES: Final = 16 * 1024 * 1024
MAX_LIST_BYTES: Final = 64 * 1024 * 1024
MAX_LIST_ENTRIES: Final = 1_000_000
INLINE_COUNT: Final = 16
"""Maximum number of elements of a list that is encoded in the header."""
_NUMBERS: Final = {bool: BOOL, int: INT64, float: FLOAT}


class ListLimit(NamedTuple):
    """The limits of a list."""

    max_count: int = MAX_LIST_ENTRIES
    inline_count: int = INLINE_COUNT
    """A longer list is an attachment. With 0, every list is one, and is decoded to a `list`."""


class Since(NamedTuple):
    """First native version that has a field. Earlier versions decode to the field's default."""

    version: int


class DerivedApi[Q: NamedTuple, R: NamedTuple](Api[Q, R]):
    """An API whose schemas are derived on first use, so that a process starts sooner.

    A field that has a default and no `Since` belongs to version `defaults_since`, by default to
    `max_version`. All of duolog's own APIs pass 0, so that a new version changes no earlier one.
    """

    def __init__(
        self,
        key: int,
        name: str,
        request: type[Q],
        response: type[R],
        *,
        max_version: int = 0,
        defaults_since: int | None = None,
    ) -> None:
        unset: Any = None
        super().__init__(key, name, unset, unset, max_version=max_version)
        del self.request, self.response
        self.classes = request, response
        self._defaults_since = max_version if defaults_since is None else defaults_since

    @cached_property
    def request(self) -> Schema[Q]:  # type: ignore[override]
        """The schema of requests."""
        return schema_of(self.classes[0], self._defaults_since)

    @cached_property
    def response(self) -> Schema[R]:  # type: ignore[override]
        """The schema of responses."""
        return schema_of(self.classes[1], self._defaults_since)


def schema_of(cls: type[Any], defaults_since: int = 0) -> Schema[Any]:
    """Return the schema of a NamedTuple class. Raises TypeError for an unsupported annotation."""
    fields: list[FieldType] = []
    for name, annotation in get_type_hints(cls, include_extras=True).items():
        field = _field(annotation)
        if name in cls._field_defaults:
            first = _note(annotation, Since) or Since(defaults_since)
            field = since(first.version, field, cls._field_defaults[name])
        elif _note(annotation, Since):
            raise TypeError(f"{cls.__name__}.{name} has `Since`, so it needs a default")
        if fields and field.since < fields[-1].since:
            raise TypeError(
                f"{cls.__name__}.{name} follows a field of version {fields[-1].since}; "
                "annotate it with `Since` and the API's new version"
            )
        fields.append(field)
    return Schema(cls, *fields)


def _note[M: tuple[Any, ...]](annotation: Any, kind: type[M]) -> M | None:
    for note in getattr(annotation, "__metadata__", ()):
        # `typing` caches equal annotations. After this module is imported a second time, a note can
        # therefore belong to the first copy of its class.
        if isinstance(note, kind) or type(note).__name__ == kind.__name__:
            return cast(M, note)
    return None


def _field(annotation: Any, *, nullable: bool = False) -> FieldType:
    if (given := _note(annotation, FieldType)) is not None:
        assert not nullable, f"{annotation}: the FieldType must allow null"
        return given
    limit = _note(annotation, ListLimit) or ListLimit()
    if get_origin(annotation) is Annotated:
        annotation = get_args(annotation)[0]
    if get_origin(annotation) in (UnionType, Union):
        annotation, other = get_args(annotation)
        if other is not NoneType:
            raise TypeError(f"{annotation} | {other} is not supported in a message")
        if get_origin(annotation) is not tuple:
            return _field(annotation, nullable=True)
        nullable = True
    if annotation in _NUMBERS and not nullable:
        return _NUMBERS[annotation]
    if annotation is str:
        return string(MAX_TEXT_BYTES, nullable=nullable)
    if annotation is bytes:
        return data(MAX_DATA_BYTES, nullable=nullable)
    if get_origin(annotation) in (tuple, list):
        of = _field(get_args(annotation)[0])
        if limit.max_count == limit.inline_count:
            return array(of, limit.max_count, nullable=nullable)
        return long_list(
            of, limit.max_count, MAX_LIST_BYTES, inline_count=limit.inline_count, nullable=nullable
        )
    if isinstance(annotation, type) and hasattr(annotation, "_fields"):
        hints = get_type_hints(annotation, include_extras=True)
        if any(_note(each, Since) for each in hints.values()):
            raise TypeError(
                f"{annotation.__name__} is nested, so its fields cannot have `Since`; "
                "add a list to the message itself, as FetchRequest.topic_ids does"
            )
        return structure(annotation, *map(_field, hints.values()), nullable=nullable)
    raise TypeError(f"{annotation} is not supported in a message")
