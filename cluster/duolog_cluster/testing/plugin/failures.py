"""Describes the exception of a test that failed in chaos mode: its type, and whose code raised it.

The module `chaos.verdicts` needs this to decide whether the tested program has a bug. Each stack
frame is attributed to a client library, to a tool (the standard library, pytest and the like), to
the test, or else to the tested program.

The test's code consists of the test function, its class with the base classes, and modules with
names such as `conftest`, `tests.helpers` or `shop.testing`. Other functions in the test's own
module count as the tested program, because a small program can be in the same file as its test.
"""

from __future__ import annotations

import gc
import inspect
import re
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import PurePath
from traceback import StackSummary, walk_tb
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any, Final

from ..chaos.verdicts import Failure
from .hangs import Hang

_CLIENTS: Final = {
    **{name: name for name in ("aiokafka", "kazoo", "aiozk", "pykafka", "duolog")},
    **dict.fromkeys(("confluent_kafka", "cimpl"), "confluent-kafka"),
    **dict.fromkeys(("duolog_protocol", "duolog_runtime"), "duolog"),
    "kafka": "kafka-python",
}
_TOOLS: Final = {
    *("_pytest", "pluggy", "testtools", "fixtures", "mock", "hamcrest", "hypothesis", "twisted"),
    *("anyio", "trio", "async_timeout", "gevent", "eventlet", "tenacity", "duolog_cluster"),
    *sys.stdlib_module_names,
}
_OF_TESTS: Final = re.compile(r"(^|[._/])(tests?|testing|test_?utils?|conftest|fixtures)($|[._/])")
_DOES: Final = {
    "waits": re.compile(r"sleep|wait|poll|time_?out|until|eventually|deadline|^consume$|^getmany$"),
    "produces": re.compile(r"Producer$|^flush$|^send_and_wait$"),
    "expects errors": re.compile(r"^raises$|^assertRaises"),
    "runs": re.compile(
        r"Thread|Executor|Popen|Process$|TaskGroup|_task$|^gather$|start_worker|^running$"
    ),
    "consumes": re.compile(r"Consumer$|^poll$|^getone$|^getmany$|^consume$"),
}
"""The names by which the code of a test shows what it does."""
_TEST, _PROGRAM, _TOOL = "the test", "the program", "a tool"
_MAX_CAUSES: Final = 10
_MAX_OBJECTS: Final = 100_000
_COLLECTIONS: Final = (list, tuple, set, dict, deque)
_OF_CLEANUP: Final = re.compile(r"Stopped|Closed|Cancelled")
"""The errors of a program whose clients the test has just closed."""

Frames = Sequence[tuple[FrameType, int]]
"""With their line numbers, the outermost first."""


def describe_failure(error: BaseException, item: Any) -> Failure:
    """Return the description of an exception that has ended a test."""
    code = _TestCode(item)
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    form, frames = _form_of(error), list(walk_tb(error.__traceback__))
    if isinstance(error, Hang):
        if waiting := code.waiting_task(error.tasks):  # the traceback has only the event loop
            frames = waiting
            lines = StackSummary.extract(x for x in waiting if code.owner(x[0]) != _TOOL).format()
            error.add_note("".join(["The test waits here:\n", *lines]).rstrip())
    elif form == "timeout" and (cause := error.__cause__ or error.__context__) is not None:
        frames += walk_tb(cause.__traceback__)  # a cancelled coroutine
    elif form == "exception":
        frames = code.with_causes(error, frames)
    owners = [code.owner(frame) for frame, _ in frames]
    at = max((at for at, each in enumerate(owners) if each in (_TEST, _PROGRAM)), default=-1)
    below = [(x, owners[n]) for n, (x, _) in enumerate(frames) if n > at and owners[n] != _TOOL]
    package = type(error).__module__.partition(".")[0]
    is_of_cluster = any(_package(frame) == "duolog_cluster" for frame, _ in frames[at + 1 :])
    if is_of_cluster and form == "exception":  # one of the cluster's waits has ended
        form, below, package = "assertion", [], "builtins"
    is_in_program = at >= 0 and owners[at] == _PROGRAM
    if form == "assertion" and (below or (is_in_program and not code.has(frames[at][0]))):
        form = "exception"
    return Failure(
        form=form,
        error=type(error).__name__,
        place=f"{PurePath(frames[at][0].f_code.co_filename).name}:{frames[at][1]}"
        if frames
        else "",
        is_in_program=is_in_program,
        client=below[0][1] if below else _CLIENTS.get(package, ""),
        client_calls=tuple(frame.f_code.co_name for frame, _ in below),
        is_programs_error=is_in_program and not _is_library(package),
        test_does=code.actions(
            [x for (x, _), who in zip(frames, owners, strict=True) if who == _TEST]
        ),
    )


def describe_end(error: BaseException, item: Any) -> Failure | None:
    """Describe the exception that has ended a thread or a task; None unless it is the program's."""
    found = describe_failure(error, item)
    if found.form != "exception" or not found.is_in_program or _OF_CLEANUP.search(found.error):
        return None
    return found._replace(test_does=found.test_does | {"runs"})


def errors_of_tasks(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions of the ended tasks and futures that a failed test can reach."""
    modules = map(sys.modules.get, ("asyncio", "concurrent.futures"))
    futures = tuple(each.Future for each in modules if each is not None)
    frames = [x for x, _ in walk_tb(error.__traceback__) if not _is_library(_package(x))]
    for each in _reachable([value for frame in frames for value in frame.f_locals.values()]):
        has_ended = issubclass(type(each), futures) and each.done() and not each.cancelled()
        if has_ended and (found := each.exception()) not in (None, error):
            yield found


def _reachable(values: Sequence[object]) -> list[Any]:
    """Return the values, and what collections and the program's objects hold; the nearest first."""
    found, known = list(values), set(map(id, values))
    for each in found:
        if len(found) >= _MAX_OBJECTS:
            break
        package = str(type(each).__module__).partition(".")[0]
        if issubclass(type(each), _COLLECTIONS) or not _is_library(package):
            for held in gc.get_referents(each):  # unlike getattr, this runs no code of the program
                if gc.is_tracked(held) and id(held) not in known:
                    known.add(id(held))
                    found.append(held)
    return found


def _is_library(package: str) -> bool:
    return package in _TOOLS or package in _CLIENTS


def _form_of(error: BaseException) -> str:
    names = " ".join(each.__name__ for each in type(error).__mro__)
    if isinstance(error, Hang) or ("Failed " in names and str(error).startswith("Timeout")):
        return "hang"  # the latter comes from pytest-timeout
    if re.search(r"Timeout|TimedOut|\bEmpty\b", names):
        return "timeout"
    return "assertion" if re.search(r"AssertionError|\bFailed\b", names) else "exception"


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


class _TestCode:
    """The function of a test, and the rules that tell its code from the program's."""

    def __init__(self, item: Any) -> None:
        function = inspect.unwrap(getattr(item, "function", None) or _package)
        self._code: CodeType | None = getattr(function, "__code__", None)
        self._root = f"{item.config.rootpath}/"
        self._globals: dict[str, Any] = getattr(function, "__globals__", {})
        self._classes: Sequence[type] = getattr(getattr(item, "cls", None), "__mro__", ())

    def has(self, frame: FrameType) -> bool:
        """Return whether a frame is in the test's module."""
        return self._code is not None and frame.f_code.co_filename == self._code.co_filename

    def owner(self, frame: FrameType) -> str:
        """Return the test, the program, a tool, or the name of a client library."""
        return self._owner(frame.f_code, str(frame.f_globals.get("__name__", "")))

    def _owner(self, code: CodeType, name: str) -> str:
        package, path = name.partition(".")[0], code.co_filename
        if self._code is not None and path == self._code.co_filename:
            own = [self._code.co_qualname, *(each.__qualname__ for each in self._classes)]
            outermost = code.co_qualname.partition(".")[0]
            return _TEST if outermost in [each.partition(".")[0] for each in own] else _PROGRAM
        if package in _TOOLS or package.startswith("pytest"):
            return _TOOL
        is_local = path.startswith(self._root) and "-packages/" not in path
        if _OF_TESTS.search(name) or (is_local and _OF_TESTS.search(path[len(self._root) :])):
            return _TEST
        return _CLIENTS.get(package, _PROGRAM)

    def waiting_task(self, tasks: Sequence[Frames]) -> list[tuple[FrameType, int]]:
        """Return the stack of the asyncio task that runs the test; empty if there is none."""
        own = [each for each in tasks if any(self.has(frame) for frame, _ in each)]
        best = max(
            own, key=lambda x: (any(f.f_code is self._code for f, _ in x), len(x)), default=()
        )
        return list(best)

    def with_causes(self, error: BaseException, frames: Frames) -> list[tuple[FrameType, int]]:
        """Add the frames of a cause in the program, if other code has wrapped that exception."""
        found = list(frames)
        for _ in range(_MAX_CAUSES):
            if error.__cause__ is None or _PROGRAM in [self.owner(x) for x, _ in found]:
                break
            error = error.__cause__
            found += walk_tb(error.__traceback__)
        return found

    def actions(self, frames: Sequence[FrameType]) -> frozenset[str]:
        """Return what the function of the test does, or its helpers on the stack."""
        codes = [frame.f_code for frame in frames] + ([self._code] if self._code else [])
        names = {name for each in codes for name in _names_in(each)}
        found = {word for word, rule in _DOES.items() if any(map(rule.search, names))}
        # A helper that has returned can explain a short wait. Its clients excuse no loss.
        if any(_DOES["waits"].search(x) for each in self._helpers(names) for x in _names_in(each)):
            found.add("waits")
        return frozenset(found)

    def _helpers(self, names: set[str]) -> Iterator[CodeType]:
        """Yield the test's own functions and methods that have one of these names."""
        modules = [x for x in map(self._globals.get, names) if isinstance(x, ModuleType)]
        for space in (self._globals, *map(vars, (*self._classes, *modules))):
            for each in map(space.get, names):
                function = each.__func__ if isinstance(each, classmethod | staticmethod) else each
                if (
                    isinstance(function, FunctionType)
                    and self._owner(function.__code__, function.__module__ or "") == _TEST
                ):
                    yield function.__code__


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)
        else:  # keyword arguments and settings, such as "message.timeout.ms"
            texts = [x for x in (each if isinstance(each, tuple) else [each]) if isinstance(x, str)]
            yield from (x for x in texts if "timeout" in x and " " not in x)
