"""The baseline: a TOML file with the failures under chaos that a team has accepted.

Writing only adds lines, so that the team's reasons and comments stay as they are.
"""

# pluggy reads the signatures of hooks, and pytest 6.2 lacks types such as `pytest.Config`.
from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from ..chaos.evidence import Harm
from ..chaos.kinds import KINDS
from .failures import Failure

_HEAD: Final = """\
# Failures that `pytest --duolog-chaos` reports as xfail. Write a reason for each entry,
# or fix its cause and delete it.
"""
_KEYS: Final = ("test", "fault", "effect", "reason")


class AcceptedFailure(NamedTuple):
    """An entry of the baseline, or of the mark's `chaos_accept`."""

    test: str
    kinds: frozenset[str]
    harm: Harm
    reason: str = ""
    failure: Failure | None = None
    """None accepts any failure, as the mark and the entries of 0.7.0 do."""

    @property
    def fault(self) -> str:
        """The kinds, as the file has them."""
        return ", ".join(sorted(self.kinds))

    def __str__(self) -> str:
        named = self.failure._asdict() if self.failure else {}
        head = _lines(test=self.test, fault=self.fault, **named)
        return f"[[accept]]\n{head}{_lines(effect=self.harm.name.lower(), reason=self.reason)}"


def _lines(**values: str) -> str:
    lines = (f"{key} = {json.dumps(value, ensure_ascii=False)}\n" for key, value in values.items())
    return "".join(lines).replace("\x7f", "\\u007f")  # TOML forbids this character, unlike JSON


def matching(
    entries: Iterable[AcceptedFailure], kinds: frozenset[str], harm: Harm, failure: Failure | None
) -> AcceptedFailure | None:
    """Return the entry of a test that accepts a failure with these kinds of faults and harm.

    A loss must be accepted for each fault of the run, because any of them can be its cause.
    """
    covering = [each for each in entries if each.kinds <= kinds and harm <= each.harm]
    accepting = [each for each in covering if each.failure in (None, failure)]
    accepted_kinds = {kind for each in accepting for kind in each.kinds}
    if harm is Harm.LOSS and kinds != accepted_kinds:
        return None
    return next(iter(accepting), None)


def parse_baseline(text: str) -> list[AcceptedFailure]:
    """Return the entries of a file. Raises ValueError."""
    document = tomllib.loads(text)
    tables = document.pop("accept", [])
    are_tables = isinstance(tables, list) and all(isinstance(each, dict) for each in tables)
    if document or not are_tables:
        raise ValueError(f"found {next(iter(document), tables)!r}; begin an entry with [[accept]]")
    return [_entry({"reason": ""} | each) for each in tables]


def _entry(table: dict[str, Any]) -> AcceptedFailure:
    keys = (*_KEYS, *Failure._fields) if table.keys() & Failure._fields else _KEYS
    if table.keys() != {*keys} or not all(isinstance(each, str) for each in table.values()):
        raise ValueError(f"an entry must have the strings {', '.join(keys)}: {table}")
    test, fault, effect, reason = (table[each].strip() for each in _KEYS)
    kinds = frozenset(fault.lower().replace(",", " ").split())
    if not kinds or kinds - KINDS.keys():
        raise ValueError(f"{test} has the fault {fault!r}; use one of {', '.join(KINDS)}")
    if (harm := Harm.__members__.get(effect.upper())) is None:
        known = ", ".join(Harm.__members__).lower()
        raise ValueError(f"{test} has the effect {effect!r}; use one of {known}")
    if harm is Harm.LOSS and not reason:
        raise ValueError(f"{test} accepts a loss; add a reason for it")
    failure = Failure(*(table[x].strip() for x in Failure._fields)) if "phase" in table else None
    if failure and failure.phase not in ("call", "teardown"):
        raise ValueError(f"{test} has the phase {failure.phase!r}; use call or teardown")
    return AcceptedFailure(test, kinds, harm, reason, failure)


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
    def pytest_make_collect_report(self, collector: Any) -> Generator[None, Any]:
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
        """Take the new entries of a report."""
        self._new.update(new := parse_baseline(getattr(report, "duolog_entry", "")))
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
                self.summary.append(f"new entries in {self._path}: {self._write()}")
            except (OSError, ValueError, pytest.UsageError) as error:
                self.summary.append(f"ERROR: the baseline was not written: {error}")
                session.exitstatus = pytest.ExitCode.USAGE_ERROR
        if count := sum(each.failure is None for each in self.entries):
            advice = "--duolog-chaos-write-baseline completes those that match a run"
            self.summary.append(f"entries that accept any failure of their test: {count}; {advice}")

    def _write(self) -> int:
        entries = self._read()
        known_count = len(entries)
        text = self._path.read_bytes().decode() if self._path.exists() else ""
        newline = "\r\n" if "\r\n" in text else "\n"
        parts = re.split(r"""(?m)^(?=[ \t]*["']?effect["']?[ \t]*=)""", text or _HEAD)
        for new in sorted(self._new, key=lambda x: (x.test, len(x.kinds), -x.harm, str(x))):
            own = [each for each in entries if each.test == new.test and each.failure]
            if new.failure and (old := new._replace(failure=None)) in entries:
                parts[entries.index(old)] += _lines(**new.failure._asdict()).replace("\n", newline)
                entries[entries.index(old)] = new
            elif not matching(own, new.kinds, new.harm, new.failure):
                entries.append(new)
                parts.append(f"\n{new}".replace("\n", newline))
        if parse_baseline((text := "".join(parts)).removeprefix("\ufeff")) != entries:
            raise ValueError("a line of a reason begins with `effect =`; reword it")
        (draft := Path(f"{self._path.resolve()}.new")).write_bytes(text.encode())
        draft.replace(self._path.resolve())
        self.entries = entries
        return len(entries) - known_count
