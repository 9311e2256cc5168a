"""Avro: Apache's library parses and compares schemas, and fastavro reads and writes data."""

from __future__ import annotations

import contextlib
import io
import json
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from functools import cached_property
from typing import Any, Final, Self

import avro.name
import avro.schema
import fastavro
from avro.compatibility import ReaderWriterCompatibilityChecker, SchemaCompatibilityType

from ..schemas import Schema
from .json_text import compact, load

_FROM_TEXT: Final[dict[str, Callable[[str], object]]] = {
    "decimal": Decimal,
    "date": date.fromisoformat,
    "time": time.fromisoformat,
    "timestamp": datetime.fromisoformat,
    "local": datetime.fromisoformat,
}
"""By the first word of a logical type."""


class _Record(avro.schema.RecordSchema):
    """The library builds this dictionary for each field that it compares, in quadratic time."""

    @cached_property
    def fields_dict(self) -> dict[str, Any]:
        return {each.name: each for each in self.fields}


class _Default(str):
    """A default from the schema. That of a decimal contains bytes instead of digits."""


class Parsed:
    """An Avro schema."""

    def __init__(self, schema: Schema) -> None:
        names = avro.name.Names()
        for _, text in schema.imports:
            avro.schema.make_avsc_object(_plain(load(text)), names)
        self._document = _plain(load(schema.text))
        self._schema = avro.schema.make_avsc_object(self._document, names)
        for each in names.names.values():
            if isinstance(each, avro.schema.RecordSchema):
                each.__class__ = _Record
            # The library compares only full names, but an alias is relative to the namespace.
            if each.namespace and isinstance(aliases := each.get_prop("aliases"), list):
                full = [name if "." in name else f"{each.namespace}.{name}" for name in aliases]
                each.set_prop("aliases", [name.removeprefix(".") for name in full])

    def text(self, normalize: bool) -> str:
        """Return the text to store."""
        return compact(self._document)

    def identity(self, normalize: bool) -> str:
        """Return a text that is equal for all spellings of this schema."""
        return compact(_with_full_names(self._schema.to_json()), sort=True)

    def formatted(self, style: str) -> str | None:
        """Return the schema with its references inlined, for the style `resolved`."""
        return compact(self._schema.to_json()) if style == "resolved" else None

    def problems_reading(self, writer: Self) -> list[str]:
        """Return the reasons for which this schema cannot read the data of `writer`."""
        checker = ReaderWriterCompatibilityChecker()  # type: ignore[no-untyped-call]
        result = checker.get_compatibility(self._schema, writer._schema)
        if result.compatibility is not SchemaCompatibilityType.incompatible:
            return []
        kinds = ", ".join(sorted({each.name.upper() for each in result.incompatibilities}))
        places = ", ".join(sorted(result.locations))
        return [f"{kinds} at {places}: {'; '.join(sorted(result.messages))}"]

    @cached_property
    def _codec(self) -> Any:
        document: Any = self._schema.to_json()
        return fastavro.parse_schema(document, _ignore_default_error=True)

    def decode(self, data: bytes) -> str:
        """Return a record as JSON."""
        stream = io.BytesIO(data)
        value = fastavro.schemaless_reader(stream, self._codec, None)
        if stream.tell() < len(data):  # a binary number can look like the id of a schema
            raise ValueError(f"the schema describes only {stream.tell()} of {len(data)} bytes")
        return json.dumps(value, ensure_ascii=False, default=_as_text)

    def encode(self, text: str, message: str) -> bytes:
        """Return the bytes of a record that is given as JSON."""
        out, datum = io.BytesIO(), _datum(self._schema, load(text, Decimal), "the value")
        fastavro.schemaless_writer(out, self._codec, datum)
        return out.getvalue()


def _plain(node: Any) -> Any:
    """Replace `{"type": NAME}` by the name, as Java's library does."""
    if isinstance(node, list):
        return list(map(_plain, node))
    if not isinstance(node, dict):
        return node
    if node.keys() == {"type"} and isinstance(node["type"], str):
        return node["type"]
    inner = ("type", "fields", "items", "values")
    return {name: _plain(value) if name in inner else value for name, value in node.items()}


def _with_full_names(node: Any) -> Any:
    if isinstance(node, list):
        return list(map(_with_full_names, node))
    if not isinstance(node, dict):
        return node
    found = {name: _with_full_names(value) for name, value in node.items()}
    if "name" in found and (space := found.pop("namespace", None)):
        found["name"] = f"{space}.{str(found['name']).rpartition('.')[2]}"
    return found


def _as_text(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode("latin-1")
    return value.isoformat() if isinstance(value, date | time) else str(value)


def _datum(schema: Any, value: Any, place: str) -> Any:
    """Convert JSON to the values of fastavro. Raises ValueError that names the field."""
    kind = schema.type
    if kind == "union":
        return _branch(schema, value, place)
    if kind in ("record", "error") and isinstance(value, dict):
        if unknown := value.keys() - schema.fields_dict.keys():
            raise ValueError(f"{schema.name} has no field {min(unknown)!r}")
        value = {
            f.name: _Default(f.default) for f in schema.fields if type(f.default) is str
        } | value
        return {
            each.name: _datum(each.type, value.get(each.name, each.default), f"field {each.name!r}")
            for each in schema.fields
        }
    if kind == "array" and isinstance(value, list):
        return [_datum(schema.items, each, place) for each in value]
    if kind == "map" and isinstance(value, dict):
        return {name: _datum(schema.values, each, place) for name, each in value.items()}
    convert = _FROM_TEXT.get(str(schema.get_prop("logicalType")).partition("-")[0])
    if isinstance(value, _Default):
        value, convert = str(value), None
    elif isinstance(value, Decimal) and convert is not Decimal:
        value = float(value)
    with contextlib.suppress(ValueError, ArithmeticError):
        if convert is Decimal or (convert and isinstance(value, str) and kind != "string"):
            return convert(str(value))
    if kind in ("bytes", "fixed") and isinstance(value, str) and convert is None:
        value = value.encode("latin-1")
    if kind in ("record", "error", "array", "map") or not fastavro.validate(
        value, schema.to_json(), raise_errors=False
    ):
        shown = "missing or null" if value is None else repr(value)[:80]
        raise ValueError(f"{place} must have the type {kind}, but is {shown}")
    return value


def _branch(union: Any, value: Any, place: str) -> Any:
    """Accept a plain value, and Avro's JSON encoding `{"TYPE": value}`."""
    names = [getattr(each, "fullname", each.type) for each in union.schemas]
    exact_first = sorted(union.schemas, key=lambda s: (s.type == "float", s.type == "double"))
    candidates = [(each, value) for each in exact_first]
    if isinstance(value, dict) and len(value) == 1 and (name := next(iter(value))) in names:
        candidates.append((union.schemas[names.index(name)], value[name]))
    for schema, inner in candidates:
        with contextlib.suppress(ValueError):
            return getattr(schema, "fullname", schema.type), _datum(schema, inner, place)
    raise ValueError(f"{place} matches none of the types {', '.join(names)}")
