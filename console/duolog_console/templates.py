"""Generates a sample record in JSON from a schema, which a user of the console then fills in.

In a recursive type, the recursion ends with null or an empty list. This runs in the console's child
process.
"""

import base64
import json
import math
import uuid
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple
from urllib.parse import urljoin

from duolog_registry.schemas import Schema

_MAX_DEPTH: Final = 8
_MAX_MESSAGES: Final = 100
_AVRO: Final = {
    "boolean": False,
    "string": "",
    "bytes": "",
    "int": 0,
    "long": 0,
    "float": 0,
    "double": 0,
}
_JSON: Final = {"boolean": False, "null": None}
_WELL_KNOWN: Final = {"Duration": "0s", "StringValue": "", "BoolValue": False, "Struct": {}} | {
    f"{kind}Value": 0 for kind in ("Int32", "Int64", "UInt32", "UInt64", "Float", "Double")
}


class Template(NamedTuple):
    """A record of one type."""

    text: str
    message: str = ""
    """The full name of the type, for Protobuf."""
    prefix: bytes = b""
    """The bytes that follow the schema's id in a record of this type."""


def templates_of(kind: str, text: str, imports: tuple[tuple[str, str], ...]) -> list[Template]:
    """Return one template, or for Protobuf one for each message type."""
    schema = Schema(kind, text, imports)
    if kind == "PROTOBUF":
        return _protobuf_templates(schema)
    if kind == "JSON":
        return [Template(_text(_json_root(schema)))]
    from duolog_registry.formats.avro_schema import AvroSchema

    return [Template(_text(_avro(json.loads(AvroSchema(schema).formatted("resolved") or text))))]


def _text(value: Any) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False)


def _example(name: str) -> str | None:
    """Return text for a logical type of Avro or a format of JSON Schema."""
    now = datetime.now(UTC).replace(microsecond=0)
    local = now.replace(tzinfo=None)
    moment = now.isoformat().replace("+00:00", "Z")
    return {
        "date": now.date().isoformat(),
        "date-time": moment,
        "timestamp-millis": moment,
        "timestamp-micros": moment,
        "local-timestamp-millis": local.isoformat(),
        "local-timestamp-micros": local.isoformat(),
        "time-millis": local.time().isoformat(),
        "time-micros": local.time().isoformat(),
        "decimal": "0",
        "uuid": str(uuid.uuid4()),
        "email": "name@example.com",
        "uri": "https://example.com",
    }.get(name)


def _avro(document: Any) -> Any:
    named: dict[str, tuple[Any, str]] = {}

    def full(name: str, space: str) -> str:
        return name if "." in name or not space else f"{space}.{name}"

    def name_of(node: Any, space: str) -> str:
        return full(node["name"], node.get("namespace", space) or "")

    def collect(node: Any, space: str) -> None:
        if isinstance(node, list):
            for each in node:
                collect(each, space)
        elif isinstance(node, dict):
            if node.get("type") in ("record", "error", "enum", "fixed") and "name" in node:
                named[name_of(node, space)] = node, space
                space = name_of(node, space).rpartition(".")[0]
            inner = [each["type"] for each in node.get("fields", ())]
            collect([node.get("type"), node.get("items"), node.get("values"), *inner], space)

    def value(node: Any, space: str, path: tuple[str, ...]) -> Any:
        if isinstance(node, list):
            return next((v for each in node if (v := value(each, space, path)) is not None), None)
        if isinstance(node, str):
            target = None if node in _AVRO else named.get(full(node, space)) or named.get(node)
            return value(*target, path) if target else _AVRO.get(node)
        match node["type"]:
            case "record" | "error":
                name = name_of(node, space)
                if name in path:
                    return None
                space, path = name.rpartition(".")[0], (*path, name)
                return {each["name"]: field(each, space, path) for each in node["fields"]}
            case "enum":
                return node["symbols"][0]
            case "array":
                item = value(node["items"], space, path) if len(path) < _MAX_DEPTH else None
                return [] if item is None else [item]
            case "map":
                return {}
            case "fixed" if node.get("logicalType") != "decimal":
                return "0" * node["size"]
        return _example(str(node.get("logicalType"))) or value(node["type"], space, path)

    def field(each: Any, space: str, path: tuple[str, ...]) -> Any:
        if each.get("default") is not None and "logicalType" not in str(each["type"]):
            return each["default"]
        return value(each["type"], space, path)

    collect(document, "")
    return value(document, "", ())


def _json_root(schema: Schema) -> Any:
    from referencing import Registry, Resource
    from referencing.jsonschema import DRAFT7

    def resource(text: str) -> Any:
        return Resource.from_contents(json.loads(text), DRAFT7)

    root = resource(schema.text)
    base = root.id() or ""
    known = [(base, root)]
    for name, text in schema.imports:
        known += [(name, resource(text)), (urljoin(base, name), resource(text))]
    registry: Registry[Any] = Registry().with_resources(known)
    return _json(root.contents, registry.crawl().resolver(base), ())


def _json(node: Any, resolver: Any, path: tuple[int, ...]) -> Any:
    if not isinstance(node, dict) or id(node) in path or len(path) > 3 * _MAX_DEPTH:
        return None
    path = (*path, id(node))
    given = [node[name] for name in ("const", "default") if node.get(name) is not None]
    for values in (given, node.get("enum"), node.get("examples")):
        if values and isinstance(values, list):
            return values[0]
    parts = [_json(each, resolver, path) for each in node.get("allOf", ())]
    if "$ref" in node:
        target = resolver.lookup(node["$ref"])
        parts.append(_json(target.contents, target.resolver, path))
    choices = (_json(each, resolver, path) for each in node.get("oneOf") or node.get("anyOf", ()))
    parts += [next((each for each in choices if each is not None), None)]
    parts = [each for each in (*parts, _json_type(node, resolver, path)) if each is not None]
    if parts and all(isinstance(each, dict) for each in parts):
        return {name: value for each in parts for name, value in each.items()}
    return parts[0] if parts else None


def _json_type(node: dict[str, Any], resolver: Any, path: tuple[int, ...]) -> Any:
    kinds = node.get("type", "object" if "properties" in node else "null")
    match kinds if isinstance(kinds, str) else min(kinds, key=lambda each: each == "null"):
        case "object":
            found = {n: _json(s, resolver, path) for n, s in node.get("properties", {}).items()}
            return {
                n: v for n, v in found.items() if v is not None or n in node.get("required", ())
            }
        case "array":
            item = _json(node.get("items"), resolver, path)
            return [] if item is None else [item] * min(max(node.get("minItems", 1), 1), 100)
        case "string":
            return _example(node.get("format", "")) or "x" * min(node.get("minLength", 0), 1000)
        case "integer" | "number":
            above = node.get("exclusiveMinimum")
            if type(above) in (int, float):
                return math.floor(node["exclusiveMinimum"]) + 1
            return node.get("minimum", min(node.get("maximum", 0), 0)) + bool(above)
        case other:
            return _JSON.get(other)


def _protobuf_templates(schema: Schema) -> list[Template]:
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

    from duolog_registry.formats.protobuf_schema import ProtobufSchema

    def file_of(text: str, imports: tuple[tuple[str, str], ...]) -> Any:
        serialized = ProtobufSchema(Schema(schema.type, text, imports)).formatted("serialized")
        return FileDescriptorProto.FromString(base64.b64decode(serialized or ""))

    types: dict[str, Any] = {}

    def walk(scope: str, messages: Any, enums: Any, at: tuple[int, ...]) -> Iterator[Any]:
        types.update({f"{scope}.{each.name}": each.value[0].name for each in enums})
        for index, each in enumerate(messages):
            name = f"{scope}.{each.name}"
            types[name] = each
            if not each.options.map_entry:
                yield name, (*at, index)
            yield from walk(name, each.nested_type, each.enum_type, (*at, index))

    files = [file_of(text, schema.imports[:n]) for n, (_, text) in enumerate(schema.imports)]
    for file in (*files, file_of(schema.text, schema.imports)):
        scope = f".{file.package}".rstrip(".")
        own = list(walk(scope, file.message_type, file.enum_type, ()))
    return [
        Template(_text(_message(name, types, ())), name[1:], _indexes(at))
        for name, at in own[:_MAX_MESSAGES]
    ]


def _message(name: str, types: dict[str, Any], path: tuple[str, ...]) -> Any:
    if name == ".google.protobuf.Timestamp":
        return _example("date-time")
    if name not in types or name.startswith(".google.protobuf."):
        return _WELL_KNOWN.get(name.removeprefix(".google.protobuf."))
    if isinstance(types[name], str):
        return types[name]
    if name in path or len(path) >= _MAX_DEPTH:
        return None
    found: dict[str, Any] = {}
    chosen = set()
    for each in types[name].field:
        if each.HasField("oneof_index"):
            if each.oneof_index in chosen:
                continue
            chosen.add(each.oneof_index)
        value = {each.TYPE_BOOL: False, each.TYPE_STRING: "", each.TYPE_BYTES: ""}.get(each.type, 0)
        if each.type_name:
            value = _message(each.type_name, types, (*path, name))
        inner = types.get(each.type_name, "")
        if not isinstance(inner, str) and inner.options.map_entry:
            found[each.name] = {}
        elif each.label == each.LABEL_REPEATED:
            found[each.name] = [] if value is None else [value]
        else:
            found[each.name] = value
    return found


def _indexes(at: tuple[int, ...]) -> bytes:
    """Zigzag varints; `_MAX_MESSAGES` keeps them below three bytes."""
    numbers = [0] if at == (0,) else [len(at), *at]
    return b"".join(bytes([2 * n] if n < 64 else [2 * n & 127 | 128, n >> 6]) for n in numbers)
