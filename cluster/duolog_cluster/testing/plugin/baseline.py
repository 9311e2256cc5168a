"""The baseline: a TOML file with the failures under chaos that a team has accepted.

New entries are appended, so that the team's reasons and comments stay as they are.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from ..chaos.evidence import Harm
from ..chaos.kinds import KINDS

_HEAD: Final = """\
# Failures that `pytest --duolog-chaos` reports as xfail. Write a reason for each entry,
# or mend its cause and delete it.
"""
_KEYS: Final = ("test", "fault", "effect", "reason")


class AcceptedFailure(NamedTuple):
    """An entry of the baseline, or of the mark's `chaos_accept`."""

    test: str
    kinds: frozenset[str]
    harm: Harm
    reason: str = ""

    @property
    def fault(self) -> str:
        """The kinds, as the file has them."""
        return ", ".join(sorted(self.kinds))

    def __str__(self) -> str:
        values = self.test, self.fault, self.harm.name.lower(), self.reason
        lines = [f"{key} = {_quoted(value)}\n" for key, value in zip(_KEYS, values, strict=True)]
        return "".join(["[[accept]]\n", *lines])


def _quoted(text: str) -> str:
    escaped = text.replace("\\", "\\\\").replace('"', '\\"')
    return '"' + re.sub(r"[\x00-\x1f\x7f]", lambda x: f"\\u{ord(x[0]):04x}", escaped) + '"'


def matching(
    entries: Iterable[AcceptedFailure], kinds: frozenset[str], harm: Harm
) -> AcceptedFailure | None:
    """Return the entry of a test that accepts a run with these kinds of faults and this harm.

    A loss must be accepted for each fault of the run, because any of them can be its cause.
    """
    found = [each for each in entries if each.kinds <= kinds and harm <= each.harm]
    if harm is Harm.LOSS and kinds != {kind for each in found for kind in each.kinds}:
        return None
    return next(iter(found), None)


def parse_baseline(text: str) -> list[AcceptedFailure]:
    """Return the entries of a file. Raises ValueError."""
    document = tomllib.loads(text)
    tables = document.pop("accept", [])
    if document or not isinstance(tables, list) or not all(isinstance(x, dict) for x in tables):
        raise ValueError(f"found {next(iter(document), tables)!r}; begin an entry with [[accept]]")
    return [_entry({"reason": ""} | each) for each in tables]


def _entry(table: dict[str, Any]) -> AcceptedFailure:
    if table.keys() != {*_KEYS} or not all(isinstance(each, str) for each in table.values()):
        raise ValueError(f"an entry must have the strings {', '.join(_KEYS)}: {table}")
    test, fault, effect, reason = (table[each].strip() for each in _KEYS)
    kinds = frozenset(fault.lower().replace(",", " ").split())
    if not kinds or kinds - KINDS.keys():
        raise ValueError(f"{test} has the fault {fault!r}; use one of {', '.join(KINDS)}")
    if (harm := Harm.__members__.get(effect.upper())) is None:
        known = ", ".join(Harm.__members__).lower()
        raise ValueError(f"{test} has the effect {effect!r}; use one of {known}")
    if harm is Harm.LOSS and not reason:
        raise ValueError(f"{test} accepts a loss; write its reason")
    return AcceptedFailure(test, kinds, harm, reason)


class Baseline:
    """A plugin that reads and extends the file. Under pytest-xdist, the main process writes."""

    def __init__(self, path: Path, root: Path, *, is_written: bool) -> None:
        """`root` is the directory to which the ids of tests refer. Raises UsageError."""
        self._path = path
        self.is_written = is_written
        self.entries = self._read()
        self._tests = {each.test for each in self.entries}
        self._gone = {x for x in self._tests if not (root / x.partition("::")[0]).exists()}
        self._new: set[AcceptedFailure] = set()
        self.summary: list[str] = []

    def _read(self) -> list[AcceptedFailure]:
        try:
            if self.is_written and self._path.parent.is_dir() and not self._path.exists():
                return []
            text = self._path.read_text("utf-8-sig")
            if "\0" in text:
                raise UnicodeError
            entries = parse_baseline(text)
            if re.search(r"^\s*accept\s*=\s*\[", text, re.MULTILINE):  # TOML cannot extend that
                raise ValueError("found `accept =`; begin an entry with [[accept]]")
        except (OSError, ValueError) as error:
            cause = "save it with the encoding UTF-8" if isinstance(error, UnicodeError) else error
            raise pytest.UsageError(f"cannot use the baseline {self._path}: {cause}") from None
        return entries

    @pytest.hookimpl(hookwrapper=True)
    def pytest_make_collect_report(self, collector: Any) -> Generator[None, Any, None]:
        """Find the tests that a module or a class no longer has, before any is deselected."""
        outcome = yield
        if outcome.excinfo or getattr(collector.config.option, "lf", False):
            return
        if (report := outcome.get_result()).passed:
            present = tuple(f"{each.nodeid}::" for each in report.result)
            own = [each for each in self._tests if each.startswith(f"{collector.nodeid}::")]
            self._gone.update(each for each in own if not f"{each}::".startswith(present))

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        """Keep the id of a test, before a seed or a group of pytest-xdist is appended."""
        vars(item)["duolog_test"] = item.nodeid

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Take the new entry of a report."""
        new = parse_baseline(getattr(report, "duolog_entry", ""))
        self._new.update(new)
        self.entries += new

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Take the result of a worker's collection."""
        self._gone.update(getattr(node, "workeroutput", {}).get("duolog_gone", ()))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Write the new entries, also after an interruption."""
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput["duolog_gone"] = sorted(self._gone)
            return
        for each in sorted(self._gone):
            self.summary.append(f"{each} no longer exists: delete it from {self._path.name}")
        if self.is_written:
            try:
                self.summary.append(f"new entries in {self._path}: {self._append()}")
            except (OSError, pytest.UsageError) as error:
                self.summary.append(f"ERROR: the baseline was not written: {error}")
                session.exitstatus = pytest.ExitCode.USAGE_ERROR

    def _append(self) -> int:
        entries = self._read()
        known_count = len(entries)
        for new in sorted(self._new, key=lambda x: (x.test, len(x.kinds), x.fault, -x.harm)):
            if not matching([x for x in entries if x.test == new.test], new.kinds, new.harm):
                entries.append(new)
        former = self._path.read_bytes() if self._path.exists() else b""
        texts = ["" if former else _HEAD, *map(str, entries[known_count:])]
        newline = "\r\n" if b"\r\n" in former else "\n"
        with self._path.open("a", encoding="utf-8", newline=newline) as file:
            file.write("\n".join(texts))
        return len(entries) - known_count
