"""A parsed JSON Schema of draft 4 to 2020-12.

A `$ref` to another document can only name a schema that is stored in the registry and listed among
this schema's references. No URL is ever fetched.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, Self
from urllib.parse import urljoin

import jsonschema
from jsonschema_specifications import REGISTRY as META_SCHEMAS
from referencing import Resource
from referencing.exceptions import Unresolvable
from referencing.jsonschema import specification_with

from ..schemas import Schema
from .json_compatibility import JsonComparison
from .json_keywords import Number, draft_of
from .json_text import compact, load


class JsonSchema:
    """A JSON Schema."""

    def __init__(self, schema: Schema) -> None:
        self._written = document = load(schema.text)
        draft = draft_of(document)
        error = jsonschema.exceptions.best_match(draft(draft.META_SCHEMA).iter_errors(document))
        if error is not None:
            raise ValueError(f"{error.json_path}: {error.message}")
        root, registry = _registry(schema)
        self._schema, self._document = schema, root.contents
        self.violations: list[str] = []
        self._targets = _targets(root, registry.resolver(root.id() or ""), self.violations)

    @cached_property
    def _validator(self) -> Any:
        root, registry = _registry(self._schema, Number)
        return draft_of(root.contents)(root.contents, registry=registry)

    def text(self, normalize: bool) -> str:
        """Return the text to store."""
        return compact(self._written, sort=normalize)

    def identity(self, normalize: bool) -> str:
        """Return a text that is equal for all spellings of this schema."""
        return self.text(normalize)

    def formatted(self, style: str) -> str | None:
        """Return None: a JSON Schema has only one style."""
        return None

    def problems_reading(self, writer: Self) -> list[str]:
        """Return the reasons for which this schema refuses data of `writer`."""
        comparison = JsonComparison(self._targets | writer._targets)
        return comparison.problems(self._document, writer._document, "#")

    def decode(self, data: bytes) -> str:
        """Return a record as JSON."""
        return data.decode()

    def encode(self, text: str, message: str) -> bytes:
        """Validate a record and return its bytes."""
        errors = self._validator.iter_errors(load(text, Number))
        if (error := jsonschema.exceptions.best_match(errors)) is not None:
            raise ValueError(_explanation(error))
        return text.encode()


def _explanation(error: Any) -> str:
    """Return the place of an error and its reason; for alternatives, the reason of each."""
    if not error.context:
        return f"{error.json_path}: {error.message}"
    return "; or ".join(dict.fromkeys(map(_explanation, error.context)))


def _registry(schema: Schema, parse_float: Any = None) -> tuple[Resource[Any], Any]:
    """Return a schema, and a registry that has its references and fetches nothing."""
    root = _resource(load(schema.text, parse_float))
    base = root.id() or ""
    imports = {name: _resource(load(text, parse_float)) for name, text in schema.imports}
    known = [(base, root)]
    for name, resource in imports.items():
        known += [(name, resource), (urljoin(base, name), resource)]
    # In a reference, the name of a further reference is relative to the first one.
    nested = [
        (urljoin(urljoin(address, resource.id() or ""), name), imports[name])
        for address, resource in known[1:]
        for name in sorted({*_documents_named_in(resource.contents)} & imports.keys())
    ]
    return root, META_SCHEMAS.with_resources(nested + known).crawl()


def _documents_named_in(node: Any) -> Iterator[str]:
    if isinstance(node, dict) and isinstance(node.get("$ref"), str):
        yield node["$ref"].partition("#")[0]
    for each in _children(node):
        yield from _documents_named_in(each)


def _children(node: Any) -> Iterable[Any]:
    return node.values() if isinstance(node, dict) else node if isinstance(node, list) else ()


def _put_lists_first(node: Any) -> None:
    """`referencing` fails on a list of names that follows a schema in `dependencies`."""
    if isinstance(node, dict) and isinstance(needs := node.get("dependencies"), dict):
        node["dependencies"] = {n: v for n, v in needs.items() if isinstance(v, list)} | needs
    for each in _children(node):
        _put_lists_first(each)


def _resource(document: Any) -> Resource[Any]:
    _put_lists_first(document)
    return specification_with(draft_of(document).META_SCHEMA["$schema"]).create_resource(document)


def _targets(root: Resource[Any], resolver: Any, violations: list[str]) -> dict[int, Any]:
    """Return the target of each `$ref`, by the `id` of the object that contains it.

    A missing target in `dependencies` does not raise, because release 0.3.0 stored such schemas.
    """
    found: dict[int, Any] = {}
    seen: set[int] = set()
    draft = specification_with(draft_of(root.contents).META_SCHEMA["$schema"])
    waiting = [(root, resolver, False)]
    while waiting:
        resource, resolver, is_dependency = waiting.pop()
        node = resource.contents
        if not isinstance(node, dict) or id(node) in seen:
            continue
        seen.add(id(node))
        if "$ref" in node:
            try:
                target = resolver.lookup(node["$ref"])
            except Unresolvable:
                violations.append(
                    f"$ref {node['$ref']!r} was not found; register its schema and list it in "
                    "`references`"
                )
                if not is_dependency:
                    raise ValueError(violations[-1]) from None
                found[id(node)] = True
            else:
                found[id(node)] = target.contents
                referred = Resource.from_contents(target.contents, draft)
                waiting.append((referred, target.resolver, is_dependency))
        inner = [
            (x, is_dependency) for x in resource.subresources() if isinstance(x.contents, dict)
        ]
        if isinstance(needs := node.get("dependencies"), dict):
            inner += [
                (draft.create_resource(v), True) for v in needs.values() if isinstance(v, dict)
            ]
        waiting += [(each, resolver.in_subresource(each), below) for each, below in inner]
    return found
