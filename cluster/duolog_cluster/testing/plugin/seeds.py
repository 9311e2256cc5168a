"""Repeats the tests for each seed of chaos mode: all tests with the first seed, then the next.

A seed selects the faults that are injected. A repetition is a copy of the test's pytest item. Only
reports show the seed, as in `test_x[chaos2]`. The test itself sees its usual name and id, because
some suites derive the names of topics from them.
"""

import inspect
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from typing import Any

import pytest

from .marks import marked


def add_repetitions(items: list[pytest.Item], seeds: range) -> None:
    """Add a copy of each test for each seed after the first one."""
    tests = [each for each in items if isinstance(each, pytest.Function)]
    tests = [each for each in tests if not _has_own_seed(each)]
    items += [_repetition(each, seed) for seed in seeds[1:] for each in tests]


def _has_own_seed(item: pytest.Item) -> bool:
    try:
        return marked(item).get("chaos") is not None
    except pytest.UsageError:  # the fixture reports it
        return True


def _repetition(original: pytest.Function, seed: int) -> pytest.Function:
    item = copy(original)
    own = vars(item)
    own |= {"duolog_seed": seed, "duolog_original": original, "_request": False}
    for name in ("own_markers", "user_properties", "_report_sections"):
        own[name] = list(own[name])
    if inspect.ismethod(own.get("_obj")):  # pytest then creates a new instance of the class
        own.pop("_obj")
        own.pop("_instance", None)
    name, at, group = original.nodeid.rpartition("@")  # pytest-xdist appends the name of a group
    if not at or "]" in group or "::" in group:
        name, at, group = original.nodeid, "", ""
    name = f"{name[:-1]}-chaos{seed}]" if name.endswith("]") else f"{name}[chaos{seed}]"
    _set_id(item, f"{name}{at}{group}")
    return item


def _set_id(item: Any, text: str) -> None:
    if hasattr(item, "_id"):  # from pytest 9.2 on
        item._id = type(item._id).parse(text)
    else:
        item._nodeid = text


def later_seed(item: pytest.Item | None) -> int | None:
    """Return the seed of a repetition; None for the first run of a test."""
    return getattr(item, "duolog_seed", None)


def original_of(item: pytest.Item) -> pytest.Item:
    """Return the item of a test's first run."""
    return getattr(item, "duolog_original", item)


@contextmanager
def with_usual_id(item: pytest.Item) -> Iterator[None]:
    """Hide the seed in the id of a repetition during a block."""
    shown = item.nodeid
    if later_seed(item) is None:
        yield
        return
    _set_id(item, original_of(item).nodeid)
    try:
        yield
    finally:
        _set_id(item, shown)


def drop_repetitions(session: pytest.Session, wanted: set[pytest.Item]) -> None:
    """Keep the repetitions of the `wanted` tests only. Call this before the first repetition."""
    session.items[:] = [
        x for x in session.items if later_seed(x) is None or original_of(x) in wanted
    ]
    session.testscollected = len(session.items)
