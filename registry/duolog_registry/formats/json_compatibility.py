"""Decides whether a reader's JSON Schema accepts all data of a writer's.

The comparison is structural, with the conventions of Confluent's strict policy: a keyword such as
`properties` implies its type, a property with a default counts as present for `required`, and
`format` is ignored.
"""

from collections.abc import Iterator
from fractions import Fraction
from itertools import islice
from typing import Any, Final, NamedTuple

from ..schemas import Json
from .json_keywords import matches
from .json_text import compact

_KEYWORDS: Final = {
    "array": (
        "items",
        "prefixItems",
        "additionalItems",
        "unevaluatedItems",
        "uniqueItems",
        "contains",
        "minItems",
        "maxItems",
        "minContains",
        "maxContains",
    ),
    "object": (
        "properties",
        "patternProperties",
        "additionalProperties",
        "unevaluatedProperties",
        "required",
        "dependencies",
        "dependentRequired",
        "dependentSchemas",
        "propertyNames",
        "minProperties",
        "maxProperties",
    ),
    "number": ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"),
    "string": ("minLength", "maxLength", "pattern"),
}
_CHOICES: Final = ("anyOf", "oneOf")
_MAX_PROBLEMS: Final = 20


class _Rule(NamedTuple):
    """One constraint: a type with its keywords, `enum`, `not`, or a combination of schemas."""

    kind: str
    body: Any


_ANYTHING: Final = _Rule("any value", None)
_NOTHING: Final = _Rule("no value", None)


class JsonComparison:
    """Compares two documents. `targets` has the target of each `$ref` in them."""

    def __init__(self, targets: dict[int, Any]) -> None:
        self._targets = targets
        self._rules: dict[int, _Rule] = {}
        self._accepted: dict[tuple[int, int], None] = {}
        """Pairs that are compatible, or assumed to be while they are being compared."""
        self._refused: dict[tuple[int, int], list[str]] = {}

    def problems(self, reader: Any, writer: Any, at: str) -> list[str]:
        """Return the reasons for which `reader` refuses data of `writer`."""
        reader, writer = self._rule(reader), self._rule(writer)
        pair = (id(reader), id(writer))
        if reader is _ANYTHING or writer is _NOTHING or pair in self._accepted:
            return []
        if pair not in self._refused:
            accepted_count = len(self._accepted)
            self._accepted[pair] = None
            found = list(islice(self._compare(reader, writer, at), _MAX_PROBLEMS))
            if not found:
                return []
            while len(self._accepted) > accepted_count:  # they may rest on the wrong assumption
                self._accepted.popitem()
            self._refused[pair] = found
        return self._refused[pair]

    def _rule(self, node: Any) -> _Rule:
        if isinstance(node, _Rule):
            return node
        if not isinstance(node, dict):
            return _NOTHING if node is False else _ANYTHING
        if id(node) not in self._rules:
            self._rules[id(node)] = _ANYTHING  # the meaning of a `$ref` to itself
            parts = list(self._parts(node)) or [_ANYTHING]
            self._rules[id(node)] = parts[0] if len(parts) == 1 else _Rule("allOf", parts)
        return self._rules[id(node)]

    def _parts(self, node: Json) -> Iterator[_Rule]:
        if id(node) in self._targets:
            yield self._rule(self._targets[id(node)])
        kinds = node.get("type") or [
            kind for kind, words in _KEYWORDS.items() if node.keys() & words
        ]
        typed = [_Rule(each, node) for each in ([kinds] if isinstance(kinds, str) else kinds)]
        yield from [_Rule("anyOf", typed)] if len(typed) > 1 else typed
        if "const" in node or "enum" in node:
            values = [node["const"]] if "const" in node else node["enum"]
            yield _Rule("enum", {compact(each, sort=True) for each in values})
        if "not" in node:
            yield _Rule("not", node["not"])
        if "if" in node:
            yield _Rule("if", node)
        for word in ("allOf", *_CHOICES):
            if members := node.get(word):
                yield self._rule(members[0]) if len(members) == 1 else _Rule(word, members)

    def _compare(self, reader: _Rule, writer: _Rule, at: str) -> Iterator[str]:
        if writer.kind == "anyOf" and reader.kind == "oneOf":
            if all(self.problems(each, writer, at) for each in reader.body):
                yield f"{at}: the reader has oneOf in place of anyOf"
        elif reader.kind == "allOf":
            for each in reader.body:
                yield from self.problems(each, writer, at)
        elif writer.kind in _CHOICES:
            for each in writer.body:
                yield from self.problems(reader, each, at)
        elif reader.kind in _CHOICES or writer.kind == "allOf":
            pairs = [(each, writer) for each in reader.body] if reader.kind in _CHOICES else []
            if writer.kind == "allOf":
                pairs += [(reader, each) for each in writer.body]
            if all(self.problems(*pair, at) for pair in pairs):
                alike = [(r, w) for r, w in pairs if self._rule(r).kind == self._rule(w).kind]
                yield from self.problems(*(alike or pairs)[0], at)
        elif reader.kind == writer.kind or (reader.kind, writer.kind) == ("number", "integer"):
            yield from self._same_kind(reader.kind, reader.body, writer.body, at)
        else:
            yield f"{at}: the reader expects {reader.kind}, the writer allows {writer.kind}"

    def _same_kind(self, kind: str, reader: Any, writer: Any, at: str) -> Iterator[str]:
        if kind == "enum" and writer - reader:
            yield f"{at}: the reader does not allow the value {min(writer - reader)}"
        elif kind == "not" and self.problems(writer, reader, at):
            yield f"{at}/not: the reader excludes more values"
        elif kind == "object":
            yield from self._object(reader, writer, at)
        elif kind == "array":
            (read, read_rest), (written, written_rest) = _items(reader), _items(writer)
            for index in range(max(len(read), len(written)) + 1):
                yield from self.problems(
                    read[index] if index < len(read) else read_rest,
                    written[index] if index < len(written) else written_rest,
                    f"{at}/items/{index}" if read or written else f"{at}/items",
                )
        for word in _KEYWORDS.get("number" if kind == "integer" else kind, ()):
            if word in reader and _is_stricter(word, reader[word], writer.get(word)):
                yield f"{at}/{word}: {compact(reader[word])} is stricter than the writer's schema"

    def _has_default(self, node: Any) -> bool:
        seen = set()
        while isinstance(node, dict) and "default" not in node and id(node) not in seen:
            seen.add(id(node))
            node = self._targets.get(id(node))
        return isinstance(node, dict) and "default" in node

    def _object(self, reader: Json, writer: Json, at: str) -> Iterator[str]:
        read, written = reader.get("properties", {}), writer.get("properties", {})
        for name in read | written:
            place, allowed = f"{at}/properties/{name}", _property(writer, name)
            found = self.problems(_property(reader, name), allowed, place)
            if found and name not in written and allowed is True:
                yield (
                    f"{place}: the property is added to an open content model; without "
                    '"additionalProperties": false, the writer may have stored any value in it'
                )
            else:
                yield from found
        for name in sorted({*reader.get("required", ())} - {*writer.get("required", ())}):
            if name in read and not self._has_default(read[name]):
                yield f"{at}/required: only the reader requires {name!r}, which has no default"
        yield from self.problems(_others(reader), _others(writer), f"{at}/additionalProperties")
        promised = _dependencies(writer)
        for (name, is_list), needed in _dependencies(reader).items():
            place = f"{at}/dependencies/{name}"
            if not is_list:
                yield from self.problems(needed, promised.get((name, False), True), place)
            elif missing := {*needed} - {*promised.get((name, True), ())}:
                yield f"{place}: only the reader requires {min(missing)!r}"


def _is_stricter(word: str, read: Any, written: Any) -> bool:
    if read is False or read == written:
        return False
    if word.startswith(("min", "exclusiveMin")):
        return written is None or read is True or read > written
    if word.startswith(("max", "exclusiveMax")):
        return written is None or read is True or read < written
    if word == "multipleOf":
        return written is None or Fraction(str(written)) % Fraction(str(read)) != 0
    return word in ("pattern", "uniqueItems")


def _items(array: Json) -> tuple[list[Any], Any]:
    """Return the schemas of the first items, and that of all further items."""
    rest = array.get("additionalItems", array.get("unevaluatedItems", True))
    items = array.get("items", rest)
    return (items, rest) if isinstance(items, list) else (array.get("prefixItems", []), items)


def _property(parent: Json, name: str) -> Any:
    if name in parent.get("properties", ()):
        return parent["properties"][name]
    patterns = parent.get("patternProperties", {})
    return next((patterns[each] for each in patterns if matches(each, name)), _others(parent))


def _others(parent: Json) -> Any:
    return parent.get("additionalProperties", parent.get("unevaluatedProperties", True))


def _dependencies(parent: Json) -> dict[tuple[str, bool], Any]:
    return {
        (name, isinstance(needed, list)): needed
        for word in ("dependencies", "dependentRequired", "dependentSchemas")
        for name, needed in parent.get(word, {}).items()
    }
