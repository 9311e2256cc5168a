"""Names the failure of a test in a way that survives moved lines and another formatting."""

import ast
import linecache
import sys
from collections.abc import Iterable, Iterator
from traceback import walk_tb
from types import FrameType
from typing import Any, NamedTuple

from . import PACKAGES

Stack = list[tuple[FrameType, int]]
"""Frames with their line numbers, from the outermost."""


class Failure(NamedTuple):
    """One exception of a run."""

    phase: str
    exception: str = ""
    statement: str = ""


class SuiteCode:
    """Tells the code of a test and of its project from that of libraries."""

    def __init__(self, item: Any) -> None:
        self._root = item.config.rootpath
        self._module = getattr(getattr(item, "module", None), "__name__", "")
        self.test_name = getattr(item, "originalname", item.name)

    def is_of_test(self, frame: FrameType) -> bool:
        """Return whether a frame is of the test's module, or of an inherited test."""
        module = frame.f_globals.get("__name__")
        return bool(module == self._module or frame.f_code.co_name == self.test_name)

    def is_of_project(self, frame: FrameType) -> bool:
        """Return whether a frame is of the project, also in a copy that tox has installed."""
        if self.is_of_test(frame):
            return True
        if "-packages/" in (path := frame.f_globals.get("__file__") or ""):
            path = path.rpartition("-packages/")[2]
            return any((self._root / each / path).exists() for each in ("", "src"))
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        return bool(path) and package not in {*sys.stdlib_module_names, *PACKAGES, "__main__"}

    def failures(self, phase: str, error: BaseException, outer: Stack) -> Iterator[Failure]:
        """Yield the failure of an exception, or those of a group."""
        stack = [*outer, *walk_tb(error.__traceback__)]
        if isinstance(error, BaseExceptionGroup):
            for each in error.exceptions:
                yield from self.failures(phase, each, stack)
        else:
            is_hang = any(x.f_globals.get("__name__") == "pytest_timeout" for x, _ in stack[-1:])
            yield Failure(phase, type(error).__qualname__, self.statement(stack, is_hang=is_hang))
            if isinstance(error.__context__, AssertionError):  # a failed cleanup has replaced it
                yield from self.failures(phase, error.__context__, outer)

    def statement(self, stack: Stack, *, is_hang: bool) -> str:
        """Return the running statements of the test's module, and the project's innermost one."""
        own = [x for x in stack if self.is_of_project(x[0])]
        texts: list[str] = []
        for at, (frame, line) in enumerate(own, 1):
            nodes = _statements(frame)
            around = [x for x in nodes if x.lineno <= (line or 0) <= (x.end_lineno or 0)]
            loops = [x for x in around if isinstance(x, ast.While | ast.For | ast.AsyncFor)]
            if is_hang and loops:  # a timeout hits any statement of a loop
                return " -> ".join([*texts, _text(loops[0], nodes)])
            if around and (at == len(own) or self.is_of_test(frame)):
                texts.append(_text(around[-1], nodes))
        return " -> ".join(texts)


def _statements(frame: FrameType) -> list[ast.stmt]:
    """Return the statements from the first line of a frame's function on, outer ones first."""
    code = frame.f_code
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(code.co_filename))))
    except SyntaxError, ValueError:  # a template, or Cython
        return []
    return [x for x in nodes if isinstance(x, ast.stmt) and x.lineno >= code.co_firstlineno]


def _text(node: ast.stmt, nodes: Iterable[ast.stmt]) -> str:
    """Return a statement without its body. Equal statements of a function get numbers."""
    earlier = [each for each in nodes if each.lineno < node.lineno]
    # Versions of Python choose different quotes.
    text, *others = (ast.unparse(x).partition("\n")[0].replace('"', "'") for x in (node, *earlier))
    return f"{text} #{others.count(text) + 1}" if text in others else text
