"""Reads the arguments for a test's cluster from its `@pytest.mark.duolog` marks."""

import sys
from collections.abc import Iterable, Mapping
from types import FunctionType, ModuleType
from typing import Any, Final

import pytest

_FAKE_FILES: Final = {"fs", "fs_class", "fs_module", "fs_session"}


def marked(node: Any) -> dict[str, Any]:
    """Combine the marks of a test, its class and its module. The nearest one has priority."""
    found: dict[str, Any] = {}
    for mark in reversed(list(node.iter_markers("duolog"))):
        if mark.args:
            text = f"the mark duolog takes only named arguments, not {mark.args[0]!r}"
            raise pytest.UsageError(text)
        for name, value in mark.kwargs.items():
            found[name] = _combined(name, found[name], value) if name in found else value
    return found


def check_accepted(item: Any) -> None:
    """Raise UsageError unless `chaos_accept` maps kinds of faults to reasons."""
    for mark in item.iter_markers("duolog"):
        if (given := mark.kwargs.get("chaos_accept")) is None:
            continue
        from ..chaos.kinds import KINDS

        pairs = given.items() if isinstance(given, Mapping) else [(None, None)]
        if not all(kind in (*KINDS, "crash") and x and isinstance(x, str) for kind, x in pairs):
            raise pytest.UsageError(
                "chaos_accept must map kinds of faults to reasons, such as "
                f"{{'eviction': 'a refused commit ends the worker'}}, not {given!r}"
            )


def _combined(name: str, outer: Any, inner: Any) -> Any:
    if name == "topics" and isinstance(outer, Mapping) != isinstance(inner, Mapping):
        from ...launch.arguments import checked_topics

        return {
            each.name: {"partitions": each.num_partitions, "replicas": each.replication_factor}
            | dict(each.topic_configs or {})
            for each in (*checked_topics(outer), *checked_topics(inner))
        }
    if name == "broker_settings":  # two marks can spell one setting differently
        from ...launch.arguments import broker_fields

        return broker_fields(outer or {}) | broker_fields(inner or {})
    if name == "users":
        outer, inner = (
            x if isinstance(x, Mapping) else {user: f"{user}-secret" for user in _listed(x)}
            for x in (outer, inner)
        )
    if isinstance(outer, Mapping) and isinstance(inner, Mapping):
        return {**outer, **inner}
    if isinstance(outer, list | tuple) and isinstance(inner, list | tuple):
        return [*outer, *inner]
    return inner


def _listed(names: Iterable[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def uses_fake_files(item: Any) -> bool:
    """Return whether a test has a fixture of pyfakefs, or its module has imported from it."""
    if "pyfakefs" not in sys.modules:
        return False
    if _FAKE_FILES.intersection(getattr(item, "fixturenames", ())):
        return True
    if not isinstance(item, pytest.Function):  # `module` could import a file
        return False
    values = list(getattr(item.module, "__dict__", {}).values())
    return any(_origin_of(each).startswith("pyfakefs") for each in values)


def _origin_of(value: object) -> str:
    """Return the name of a module, or the module of a class or function; otherwise nothing.

    A lazy object runs the user's code for `isinstance` and for any attribute, so this uses neither.
    """
    kind = type(value)
    name = None
    if issubclass(kind, ModuleType):
        name = vars(ModuleType)["__dict__"].__get__(value).get("__name__")
    elif issubclass(kind, type):
        name = vars(type)["__dict__"].__get__(value).get("__module__")
    elif kind is FunctionType:
        name = value.__module__
    return name if type(name) is str else ""
