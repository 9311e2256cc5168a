"""A schema together with the schemas that it refers to, and the limits of their size."""

import json
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from .errors import Code, RegistryError

TYPES: Final = ("AVRO", "JSON", "PROTOBUF")
MAX_SCHEMA_BYTES: Final = 900_000
"""Leaves room for the rest of the record in Kafka's default `max.message.bytes`."""
MAX_TOTAL_BYTES: Final = 8_000_000
MAX_REFERENCES: Final = 500

_SENT_FIELDS: Final = ("schema", "schemaType", "references", "metadata", "ruleSet")
_ASSIGNED_FIELDS: Final = ("subject", "version", "id", "guid", "ts", "deleted")
"""A registry adds these to a schema. They mean nothing to another subject or registry."""
_KEYWORDS: Final = frozenset({"type", "$schema", "properties"})

Json = dict[str, Any]


class Schema(NamedTuple):
    """All text that a parser needs."""

    type: str
    text: str
    imports: tuple[tuple[str, str], ...] = ()
    """Name and text of each direct and indirect reference, after those that it needs."""


async def resolve(entry: Json, version_of: Callable[[str, int], Awaitable[Json]]) -> Schema:
    """Collect the references of a schema in the form of the REST API. Raises RegistryError."""
    imports: dict[str, str] = {}
    seen: set[str] = set()

    async def visit(parent: Json) -> None:
        for each in parent.get("references") or ():
            if each["name"] not in seen:
                seen.add(each["name"])
                if len(seen) > MAX_REFERENCES:
                    text = f"The schema has more than {MAX_REFERENCES} references"
                    raise RegistryError(Code.TOO_LARGE, text)
                child = await version_of(each["subject"], each["version"])
                await visit(child)
                imports[each["name"]] = child["schema"]

    await visit(entry)
    if sum(map(len, imports.values())) > MAX_TOTAL_BYTES:
        text = f"The schema's references exceed {MAX_TOTAL_BYTES} bytes in total"
        raise RegistryError(Code.TOO_LARGE, text)
    return Schema(type_of(entry), entry["schema"], tuple(imports.items()))


def request_in(text: str) -> Json | None:
    """Return the request for a text in the REST API's form `{"schema": ...}`; None for a schema."""
    try:
        document = json.loads(text)
    except ValueError, RecursionError:
        return None

    # No type of schema has this keyword, but a schema may have properties of its own.
    if not isinstance(document, dict) or "schema" not in document or _KEYWORDS & document.keys():
        return None
    if unknown := document.keys() - {*_SENT_FIELDS, *_ASSIGNED_FIELDS}:
        problem = f"the field {min(unknown)[:80]!r} is not one of {', '.join(_SENT_FIELDS)}"
        raise RegistryError(Code.INVALID_SCHEMA, problem)
    if not isinstance(document["schema"], str):
        problem = 'the field "schema" must be a string, which contains the text of the schema'
        raise RegistryError(Code.INVALID_SCHEMA, problem)
    return {name: document[name] for name in _SENT_FIELDS if document.get(name) is not None}


def is_base64(text: str) -> bool:
    """Return whether a Protobuf schema is a descriptor instead of source."""
    return len(text) % 4 == 0 and re.fullmatch(r"[A-Za-z0-9+/]+=*", text) is not None


def type_of(entry: Json) -> str:
    """Return the type of a schema; Confluent's formats omit it for Avro."""
    return entry.get("schemaType") or "AVRO"
