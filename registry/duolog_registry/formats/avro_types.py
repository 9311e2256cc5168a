"""Parses Avro schemas into a graph of types, and finds the same mistakes as Avro 1.12 for Java.

If a mistake leaves the schema without a clear meaning, the parser raises ValueError. It accepts any
other mistake, and only adds it to its list `violations`. The registry refuses a new schema with
such violations. It tolerates them in schemas that are already stored or are imported, because those
must stay readable.
"""

import contextlib
import re
from dataclasses import dataclass, field
from typing import Any, Final

from ..schemas import Json
from .json_text import shown

PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
INTEGER_BITS: Final = {"int": 32, "long": 64}
_NAMED: Final = ("record", "error", "enum", "fixed")
_INNER: Final = {"array": "items", "map": "values"}
_OWN_KEYS: Final = ("type", "name", "namespace", "fields", "items", "values")
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_ORDERS: Final = ("ascending", "descending", "ignore")
_FLOAT: Final = re.compile(r"\s*[+-]?(NaN|Infinity|(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?[fFdD]?)\s*")


@dataclass(eq=False)
class Type:
    """One type. All uses of a name share one object."""

    kind: str
    """A primitive type, record, enum, fixed, array, map or union; empty until it is defined."""
    name: str = ""
    """The full name of a record, enum or fixed."""
    node: Json = field(default_factory=dict)
    """The definition as it was written."""
    inner: list[Type] = field(default_factory=list)
    """The branches of a union, or the one type of the items of an array or map."""
    fields: dict[str, Field] = field(default_factory=dict)

    @property
    def label(self) -> str:
        """Return the name of this type as a branch of a union."""
        return self.name or self.kind


@dataclass(eq=False)
class Field:
    """A field of a record."""

    type: Type
    node: Json


class Parser:
    """Keeps the named types of the documents that it has parsed."""

    def __init__(self) -> None:
        self._names: dict[str, Type] = {}
        self._fields: list[Field] = []
        self._open: list[str] = []
        """The records whose definitions have begun and not ended."""
        self.violations: list[str] = []
        """The reasons for which Java's strict parser refuses the last document."""
        self.is_portable = True
        """False if the last document has a form that only Java's parser reads."""

    @property
    def names(self) -> set[str]:
        """Return the full names of all types so far."""
        return set(self._names)

    def parse(self, document: Any) -> Type:
        """Return the type that a document describes. Raises ValueError."""
        self.violations, self._fields, self.is_portable = [], [], True
        root = self._type(document, "")
        for name, each in self._names.items():
            if not each.kind:
                raise ValueError(
                    f"the type {name!r} is not defined; define it, or register its schema and "
                    "list it in `references`"
                )
        for member in self._fields:
            if "default" in member.node and not _has_valid_default(member):
                self.violations.append(
                    f"the default {shown(member.node['default'])} of field "
                    f"{member.node['name']!r} does not have the type {_labels(member.type)}"
                )
        return root

    def _type(self, node: Any, space: str) -> Type:
        if isinstance(node, list):
            branches = [self._type(each, space) for each in node]
            labels = [each.label for each in branches]
            if len(set(labels)) < len(labels) or any(each.kind == "union" for each in branches):
                raise ValueError(f"the union {shown(labels)} repeats a type or contains a union")
            return Type("union", inner=branches)
        kind = node.get("type") if isinstance(node, dict) else node
        if not isinstance(kind, str):
            raise ValueError(f"{shown(node)} needs a `type` that is a string")
        if kind in PRIMITIVES:
            return Type(kind, node=node if isinstance(node, dict) else {})
        if isinstance(node, dict) and kind in _INNER:
            return Type(kind, "", node, [self._type(_needed(node, _INNER[kind], object), space)])
        if isinstance(node, dict) and kind in _NAMED:
            return self._definition(node, space)
        name = full_name(kind, space)
        if name not in self._names and kind in self._names:
            name = kind  # a type without a namespace
            if name in self._open:
                self.violations.append(
                    f"{name!r} needs a namespace, because a type in {space} uses it"
                )
        if name not in self._names or isinstance(node, dict):
            self.is_portable = False
        return self._names.setdefault(name, Type("", name))

    def _definition(self, node: Json, space: str) -> Type:
        own_space = node.get("namespace")
        name = full_name(
            _needed(node, "name", str), own_space if isinstance(own_space, str) else space
        )
        if name in PRIMITIVES:
            raise ValueError(f"{name!r} is a primitive type and cannot be defined")
        for part in name.split("."):
            self._check_name(part, f"the name {name!r}")
        for alias in self._aliases(node):
            for part in alias.removeprefix(".").split("."):
                self._check_name(part, f"the alias {alias!r}")
        known = self._names.setdefault(name, Type("", name))
        new = Type("", name) if known.kind else known
        self.is_portable &= new is known
        new.kind, new.node = "record" if node["type"] == "error" else node["type"], node
        if new.kind == "record":
            self._open.append(name)
            for each in _needed(node, "fields", list):
                self._add_field(new, each)
            self._open.pop()
        elif new.kind == "enum":
            self._check_enum(name, node)
        elif _needed(node, "size", int) < 0 or type(node["size"]) is bool:
            raise ValueError(f"the size of {name} must be a non-negative number")
        if new is not known and _essence(new) != _essence(known):
            raise ValueError(f"the type {name!r} has two different definitions")
        return known

    def _add_field(self, record: Type, node: Any) -> None:
        name = _needed(node, "name", str)
        if name in record.fields:
            raise ValueError(f"{record.name} has two fields with the name {name!r}")
        self._check_name(name, f"the field {name!r}")
        self._aliases(node)
        if str(node.get("order", "ignore")).lower() not in _ORDERS:
            self.violations.append(
                f"the order of field {name!r} is not one of {', '.join(_ORDERS)}"
            )
        kind = self._type(_needed(node, "type", object), record.name.rpartition(".")[0])
        record.fields[name] = Field(kind, node)
        self._fields.append(record.fields[name])

    def _check_enum(self, name: str, node: Json) -> None:
        symbols = _needed(node, "symbols", list)
        if not all(isinstance(each, str) for each in symbols) or len({*symbols}) < len(symbols):
            raise ValueError(f"the symbols of {name} must be distinct strings")
        for each in symbols:
            self._check_name(each, f"the symbol {each!r}")
        if isinstance(node.get("default"), str) and node["default"] not in symbols:
            self.violations.append(
                f"the default {node['default']!r} of {name} is not one of its symbols"
            )

    def _aliases(self, node: Json) -> list[str]:
        if aliases_of(node) != node.get("aliases", []):
            self.violations.append(f"the aliases of {node['name']!r} must be a list of strings")
        return aliases_of(node)

    def _check_name(self, name: str, place: str) -> None:
        if not _NAME.fullmatch(name):
            self.violations.append(
                f"{place} may contain only A-Z, a-z, 0-9 and _, and must not start with a digit"
            )


def full_name(name: str, space: str) -> str:
    """Return a name with its namespace."""
    return name.removeprefix(".") if "." in name or not space else f"{space}.{name}"


def aliases_of(node: Json) -> list[str]:
    """Return the aliases of a definition or field."""
    given = node.get("aliases")
    return [each for each in given if isinstance(each, str)] if isinstance(given, list) else []


def default_of(member: Field) -> Any:
    """Return the default of a field, or None. Java also reads a float from a string."""
    value = member.node.get("default")
    if member.type.kind in ("float", "double") and isinstance(value, str):
        with contextlib.suppress(ValueError):
            if match := _FLOAT.fullmatch(value):
                return float(match[0].strip().rstrip("fFdD"))
    return value


def inlined(kind: Type, space: str = "", seen: set[str] | None = None) -> Any:
    """Return a document that defines each name at its first use, in one spelling."""
    seen = set() if seen is None else seen
    if kind.kind == "union":
        return [inlined(each, space, seen) for each in kind.inner]
    if kind.name in seen:
        return kind.name
    found: Json = {"type": kind.node.get("type", kind.kind)}
    if kind.name:
        seen.add(kind.name)
        own_space, _, found["name"] = kind.name.rpartition(".")
        found |= {"namespace": own_space} if own_space or space else {}
        space = own_space
    found |= _without(kind.node, *_OWN_KEYS)
    if kind.kind == "record":
        fields = kind.fields.values()
        found["fields"] = [each.node | {"type": inlined(each.type, space, seen)} for each in fields]
    elif kind.inner:
        found[_INNER[kind.kind]] = inlined(kind.inner[0], space, seen)
    return found if len(found) > 1 else kind.kind


def _essence(kind: Type, *, is_use: bool = False) -> Any:
    """Return all that must agree in two definitions of one name."""
    if is_use and kind.name:
        return kind.name
    fields = [
        (
            _without(each.node, "type", "doc", "aliases", "order"),
            str(each.node.get("order", "ascending")).lower(),
            _essence(each.type, is_use=True),
        )
        for each in kind.fields.values()
    ]
    inner = [_essence(each, is_use=True) for each in kind.inner]
    ignored = (*_OWN_KEYS, "doc", "aliases", "default" if kind.kind == "enum" else "")
    return kind.kind, _without(kind.node, *ignored), fields, inner


def _without(node: Json, *keys: str) -> Json:
    return {key: value for key, value in node.items() if key not in keys}


def _has_valid_default(member: Field) -> bool:
    try:
        return _is_default(member.type, default_of(member))
    except RecursionError:  # the default is a record that needs this default again
        return False


def _is_default(kind: Type, value: Any) -> bool:
    match kind.kind:
        case "union":
            return any(_is_default(each, value) for each in kind.inner)
        case "record":
            return isinstance(value, dict) and all(
                (name in value or "default" in each.node)
                and _is_default(each.type, value.get(name, default_of(each)))
                for name, each in kind.fields.items()
            )
        case "array" | "map":
            if type(value) is not (list if kind.kind == "array" else dict):
                return False
            items = value.values() if isinstance(value, dict) else value
            return all(_is_default(kind.inner[0], each) for each in items)
        case "int" | "long":
            return is_integer(kind.kind, value)
        case "float" | "double":
            return type(value) in (int, float)
        case "boolean":
            return type(value) is bool
    return value is None if kind.kind == "null" else isinstance(value, str)


def is_integer(kind: str, value: Any) -> bool:
    """Return whether a value is in the range of `int` or `long`."""
    end = 1 << INTEGER_BITS[kind] - 1
    return type(value) is int and -end <= value < end


def _needed(node: Any, key: str, wanted: type) -> Any:
    if not isinstance(node, dict) or node.get(key) is None or not isinstance(node[key], wanted):
        form = {str: " as a string", list: " as a list", int: " as an integer"}.get(wanted, "")
        raise ValueError(f"{shown(node)} needs `{key}`{form}")
    return node[key]


def _labels(kind: Type) -> str:
    return " or ".join(each.label for each in kind.inner) if kind.kind == "union" else kind.label
